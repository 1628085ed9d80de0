//! Auth files, client certificates and system requests.

use headwater_core::account::permissions::{Access, Rules};
use headwater_credentials::auth_file::{self, Lists};
use headwater_credentials::client_certificate::{self, Name};
use headwater_credentials::{nkey, tls_files};

const AUTH_FILE: &str = r#"token = "t"
no_auth_user = "guest"
map_certificates = true
[accounts.SHOP]
max_storage = "1GiB"
max_connections = 5
[[users]]
user = "guest"
account = "SHOP"
permissions.publish.allow = ["a.>", "b.*"]
permissions.subscribe.deny = ["a.* q", "> *.prod"]
permissions.allow_responses = { max = 2, expires = "1m" }
[[users]]
user = "CN=app,O=Shop\\, Inc"
[[users]]
nkey = "UDXU4RCSJNZOIQHZNWXHXORDPRTGNJAHAHFRGZNEEJCPQTT2M7NLCNF4"
account = "$SYS"
"#;

const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----
MIIBjzCCAUGgAwIBAgIUVbOJ7y22I9LKO/8cIRI1GqMxdGAwBQYDK2VwMB0xDTAL
BgNVBAoMBFNob3AxDDAKBgNVBAMMA2FwcDAeFw0yNjEyMjcwMDM4MzNaFw0yNzAx
MjYwMDM4MzNaMB0xDTALBgNVBAoMBFNob3AxDDAKBgNVBAMMA2FwcDAqMAUGAytl
cAMhABnzzesrAj/FZ5k+9GA2dIb2HUSGWwZWG/3QHCe8Xgvjo4GSMIGPMB0GA1Ud
DgQWBBRtn9l6J/KgMI7+Yz4371lUMt5w7TAfBgNVHSMEGDAWgBRtn9l6J/KgMI7+
Yz4371lUMt5w7TAPBgNVHRMBAf8EBTADAQH/MDwGA1UdEQQ1MDOCD2FwcC5leGFt
cGxlLmNvbYENYUBleGFtcGxlLmNvbYYRc3BpZmZlOi8vc2hvcC9hcHAwBQYDK2Vw
A0EAdOmZHdjQ8JjCdjsS+le6Q68Fgd9sgqdjiJ27zowYdFe6Zntuo8ZTtmJjowhe
Kk3OgICY3dvjJAtcj8LS5GwNBQ==
-----END CERTIFICATE-----
";

pub(crate) fn auth_seeds() -> Vec<Vec<u8>> {
    auth_file::parse(AUTH_FILE).expect("the seed is valid");
    vec![AUTH_FILE.into()]
}

pub(crate) fn auth(bytes: &[u8]) {
    let Ok(file) = auth_file::parse(&String::from_utf8_lossy(bytes)) else { return };
    assert!(file.accounts.keys().all(|name| auth_file::is_account_name(name)));
    for user in file.users {
        assert!(file.accounts.contains_key(&user.account));
        for Lists { allow, deny } in user.permissions.into_iter().flat_map(|listed| [listed.publish, listed.subscribe])
        {
            let access = Access { allow: allow.as_deref().map(Rules::new), deny: Rules::new(&deny) };
            for mut words in deny.iter().map(|entry| entry.split(' ').map(str::as_bytes)) {
                assert!(!access.allows(words.next().expect("a filter"), words.next()), "a deny entry has no effect");
            }
        }
    }
}

pub(crate) fn login_seeds() -> Vec<Vec<u8>> {
    let der = tls_files::certificates(CERTIFICATE).expect("the seed is valid").remove(0).to_vec();
    let key = AUTH_FILE.split('"').find(|word| nkey::is_user_key(word)).expect("the seed has an nkey");
    vec![der, CERTIFICATE.into(), format!("{key} {}", "A".repeat(86)).into(), br"CN=a\,b+O=c".into()]
}

pub(crate) fn login(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    drop((client_certificate::names(bytes), tls_files::expiries(&text), Name::of_user(&text)));
    if let Some((key, signature)) = text.split_once(' ') {
        assert!(!nkey::has_signed(key, "nonce", signature) || nkey::is_user_key(key));
    }
}

pub(crate) fn system_seeds() -> Vec<Vec<u8>> {
    let seeds = [
        "$SYS.REQ.SERVER.PING.CONNZ\n{\"acc\":\"B\",\"user\":\"u&acc=B\",\"state\":2,\"subscriptions\":true}",
        "$SYS.REQ.ACCOUNT.PING.STATZ\n{\"accounts\":[\"B\"],\"include_unused\":true}",
        "$SYS.REQ.SERVER.ID.JSZ\n{\"account\":\"B\",\"leader_only\":true,\"tags\":[\"a\"]}",
    ];
    seeds.map(Vec::from).into()
}
