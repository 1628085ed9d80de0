//! Client authentication: the users of `--auth-file`, and the check of a CONNECT against them.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, LazyLock};

use headwater_core::account::permissions::{Access, Permissions, Rules};
use headwater_core::account::responses::ResponseLimit;
use headwater_core::ids::Account;
use headwater_credentials::auth_file::{self, AccountLimits, ConnectionType, Lists, Password, Proof};
use headwater_credentials::client_certificate::{self, Name};
use headwater_credentials::nkey;
use headwater_host::watched_files::Unusable;
use headwater_protocol::connect::ConnectOptions;
use parking_lot::Mutex;
use ring::hmac;
use tokio::sync::Semaphore;

/// How a client has connected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum PortKind {
    #[default]
    Standard,
    WebSocket {
        no_auth_user: Option<String>,
    },
}

/// The credentials that a client presented. It has no `Debug`, because even its user name may be a misplaced secret.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Login {
    user: String,
    password: String,
    token: String,
    nkey: String,
    /// The client has proved that it owns `nkey`.
    is_signed: bool,
    /// The names in its verified certificate.
    certificate: Vec<Name>,
    shortened_subjects: Vec<Name>,
    port: PortKind,
}

impl Login {
    pub(crate) fn new(options: ConnectOptions, nonce: &str, certificate: Option<&[u8]>, port: PortKind) -> Login {
        Login {
            port,
            is_signed: !nonce.is_empty() && nkey::has_signed(&options.nkey, nonce, &options.sig),
            certificate: certificate.map(client_certificate::names).unwrap_or_default(),
            shortened_subjects: certificate.map(client_certificate::shortened_subjects).unwrap_or_default(),
            user: options.user,
            password: options.pass,
            token: options.auth_token,
            nkey: options.nkey,
        }
    }
}

/// Why a client may not connect.
#[derive(Debug)]
pub(crate) enum Refusal {
    WrongCredentials,
    /// This user may not use the port.
    ConnectionType(String),
}

/// An authenticated client's user, account and permissions.
#[derive(Debug)]
pub struct Identity {
    /// A name or a public nkey. Empty for the token.
    pub user: String,
    pub account: Account,
    /// The permissions as the file lists them.
    pub listed: Option<auth_file::Permissions>,
    pub(crate) permissions: Option<Arc<Permissions>>,
    pub(crate) limits: AccountLimits,
    /// `None` allows every type.
    connection_types: Option<Vec<ConnectionType>>,
}

impl Identity {
    fn may_use(&self, port: &PortKind) -> bool {
        let used = if *port == PortKind::Standard { ConnectionType::Standard } else { ConnectionType::WebSocket };
        self.connection_types.as_ref().is_none_or(|types| types.contains(&used))
    }
}

fn compile(listed: &auth_file::Permissions) -> Arc<Permissions> {
    let access =
        |Lists { allow, deny }: &Lists| Access { allow: allow.as_deref().map(Rules::new), deny: Rules::new(deny) };
    let responses = listed.responses.map(|limit| ResponseLimit {
        messages: limit.max,
        expires_ms: u64::try_from(limit.expires.as_millis()).unwrap_or(u64::MAX),
    });
    Arc::new(Permissions { publish: access(&listed.publish), subscribe: access(&listed.subscribe), responses })
}

/// The HMAC key for comparing secrets. It is random and never leaves the process.
static KEY: LazyLock<hmac::Key> = LazyLock::new(|| hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>()));

/// A password or token as the file has it.
enum Secret {
    /// The secret's HMAC under [`KEY`], so that it is compared in constant time whatever its length.
    Plain(hmac::Tag),
    /// A bcrypt hash.
    Hashed(String),
}

/// A parsed auth file: the accepted credentials, and the identity that each grants.
#[derive(derive_more::Debug)]
// Prints no field, because they hold secrets.
#[debug("Credentials {{ .. }}")]
pub struct Credentials {
    revision: Option<u64>,
    token: Option<(Secret, Arc<Identity>)>,
    passwords: HashMap<String, (Secret, Arc<Identity>)>,
    nkeys: HashMap<String, Arc<Identity>>,
    certificates: HashMap<Name, Arc<Identity>>,
    maps_shortened_subjects: bool,
    anonymous: Option<Arc<Identity>>,
    users: HashMap<String, Arc<Identity>>,
    accounts: BTreeMap<String, AccountLimits>,
    /// For each bcrypt hash, the HMAC of the password that matched it, so that bcrypt runs once per password.
    known: Mutex<HashMap<String, hmac::Tag>>,
    /// Allows one bcrypt check at a time, because each takes a core for 100 ms or more.
    checking: Semaphore,
}

impl Credentials {
    /// Reads an [auth file](auth_file).
    ///
    /// # Errors
    /// What is wrong, and where. No secret is quoted.
    pub fn parse(text: &str) -> Result<Credentials, Unusable> {
        let (file, types) = auth_file::parse_with_connection_types(text).map_err(|why| why.to_string())?;
        let secret = |password: Password| match password {
            Password::Plain(text) => Secret::Plain(hmac::sign(&KEY, text.as_bytes())),
            Password::Bcrypt(hash) => Secret::Hashed(hash),
        };
        let identity = |user: &str, account: &str, listed: Option<auth_file::Permissions>| {
            let (permissions, limits) = (listed.as_ref().map(compile), file.accounts[account]);
            let (account, connection_types) = (Account::new(account), types.get(user).cloned());
            Arc::new(Identity { user: user.to_owned(), account, listed, permissions, limits, connection_types })
        };
        let token = file.token.map(|token| (secret(token), identity("", auth_file::GLOBAL_ACCOUNT, None)));
        let (mut passwords, mut nkeys, mut certificates, mut anonymous) =
            (HashMap::new(), HashMap::new(), HashMap::new(), None);
        let mut users = HashMap::new();
        for user in file.users {
            let identity = identity(&user.name, &user.account, user.permissions);
            users.insert(user.name.clone(), Arc::clone(&identity));
            if file.no_auth_user.as_ref() == Some(&user.name) {
                anonymous = Some(Arc::clone(&identity));
            }
            match user.proof {
                Proof::Password(password) => drop(passwords.insert(user.name, (secret(password), identity))),
                Proof::None => drop(passwords.insert(user.name, (secret(Password::Plain(String::new())), identity))),
                Proof::Nkey => drop(nkeys.insert(user.name, identity)),
                Proof::Certificate(name) => drop(certificates.insert(name, identity)),
            }
        }
        let (accounts, known, checking) = (file.accounts, Mutex::default(), Semaphore::new(1));
        let revision = file.revision;
        Ok(Credentials {
            revision,
            token,
            passwords,
            nkeys,
            certificates,
            maps_shortened_subjects: false,
            anonymous,
            users,
            accounts,
            known,
            checking,
        })
    }

    /// Also maps a certificate by its [shortened subject](client_certificate::shortened_subjects), as nats-server does.
    #[must_use]
    pub fn with_shortened_subjects(self) -> Self {
        Self { maps_shortened_subjects: true, ..self }
    }

    /// The file's `revision`.
    pub fn revision(&self) -> Option<u64> {
        self.revision
    }

    /// Every account that the file names, and the global one.
    pub fn accounts(&self) -> &BTreeMap<String, AccountLimits> {
        &self.accounts
    }

    /// Whether a client without credentials is rejected.
    pub fn are_required(&self) -> bool {
        self.anonymous.is_none()
    }

    /// Whether a user has this name or public nkey.
    pub fn has_user(&self, name: &str) -> bool {
        self.users.contains_key(name)
    }

    /// The user that a client without credentials becomes on this port.
    pub(crate) fn anonymous_on(&self, port: &PortKind) -> Option<&Arc<Identity>> {
        self.no_auth_user(port).filter(|identity| identity.may_use(port))
    }

    fn no_auth_user(&self, port: &PortKind) -> Option<&Arc<Identity>> {
        match port {
            PortKind::WebSocket { no_auth_user: Some(name) } => self.users.get(name),
            _ => self.anonymous.as_ref(),
        }
    }

    /// Whether a user logs in with a client certificate.
    pub fn maps_certificates(&self) -> bool {
        !self.certificates.is_empty()
    }

    /// Copies the cached bcrypt results for hashes that are in both files, so that a reload does not check every client
    /// again.
    pub(crate) fn inherit_checks(&self, before: &Self) {
        let known = before.known.lock().clone();
        for (secret, _) in self.passwords.values().chain(&self.token) {
            if let Secret::Hashed(hash) = secret
                && let Some(tag) = known.get(hash)
            {
                self.known.lock().insert(hash.clone(), *tag);
            }
        }
    }

    pub(crate) fn has_nkeys(&self) -> bool {
        !self.nkeys.is_empty()
    }

    /// The name that a login claims, if the file has it. Any other name may be a secret in the wrong field.
    pub(crate) fn known_name<'a>(&self, login: &'a Login) -> Option<&'a str> {
        [&login.nkey, &login.user]
            .into_iter()
            .find(|name| self.passwords.contains_key(*name) || self.nkeys.contains_key(*name))
            .map(String::as_str)
    }

    /// Authenticates a client. `None` if it may not connect.
    pub(crate) async fn admit(self: &Arc<Self>, login: &Login) -> Option<Arc<Identity>> {
        self.check(login).await.ok()
    }

    /// As [`Self::admit`], with the reason.
    pub(crate) async fn check(self: &Arc<Self>, login: &Login) -> Result<Arc<Identity>, Refusal> {
        let identity = self.identify(login).await.ok_or(Refusal::WrongCredentials)?;
        if identity.may_use(&login.port) { Ok(identity) } else { Err(Refusal::ConnectionType(identity.user.clone())) }
    }

    async fn identify(self: &Arc<Self>, login: &Login) -> Option<Arc<Identity>> {
        if self.has_nkeys() && !login.nkey.is_empty() {
            return self.nkeys.get(&login.nkey).filter(|_| login.is_signed).cloned();
        }
        let shortened = login.shortened_subjects.iter().filter(|_| self.maps_shortened_subjects);
        if let Some(identity) = login.certificate.iter().chain(shortened).find_map(|name| self.certificates.get(name)) {
            return Some(Arc::clone(identity));
        }
        if [&login.user, &login.password, &login.token, &login.nkey].iter().all(|given| given.is_empty()) {
            return self.no_auth_user(&login.port).cloned();
        }
        let ((wanted, identity), given) = if login.user.is_empty() {
            (self.token.as_ref()?, &login.token)
        } else {
            (self.passwords.get(&login.user)?, &login.password)
        };
        let is_right = match wanted {
            Secret::Plain(tag) => hmac::verify(&KEY, given.as_bytes(), tag.as_ref()).is_ok(),
            Secret::Hashed(hash) => self.admit_hashed(hash, given).await,
        };
        is_right.then(|| Arc::clone(identity))
    }

    async fn admit_hashed(self: &Arc<Self>, hash: &str, given: &str) -> bool {
        let known = || {
            self.known.lock().get(hash).is_some_and(|tag| hmac::verify(&KEY, given.as_bytes(), tag.as_ref()).is_ok())
        };
        if known() {
            return true;
        }
        let Ok(_permit) = self.checking.acquire().await else { return false };
        // Another client with the same password may have completed the check while this one waited.
        if known() {
            return true;
        }
        let owned = (given.to_owned(), hash.to_owned());
        let right = tokio::task::spawn_blocking(move || bcrypt::verify(owned.0, &owned.1)).await;
        let right = matches!(right, Ok(Ok(true)));
        if right {
            self.known.lock().insert(hash.to_owned(), hmac::sign(&KEY, given.as_bytes()));
        }
        right
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::client::tests::{Client, Server, serve};
    use crate::test_support::until;
    use crate::{ClientLimits, ServerInfo};
    use headwater_host::watched_files::{Watched, WatchedFile};

    fn login(user: &str, password: &str, token: &str) -> Login {
        Login { user: user.to_owned(), password: password.to_owned(), token: token.to_owned(), ..Login::default() }
    }

    #[tokio::test]
    async fn only_the_credentials_in_the_file_are_admitted() {
        let hash = bcrypt::hash("hashed pass", 4).unwrap();
        let text = format!(
            "token = \"t0ken\"\n[[users]]\nuser = \"ann\"\npassword = \"plain pass\"\n[[users]]\nuser = \"bob\"\npassword = \"{hash}\"\n"
        );
        let credentials = Arc::new(Credentials::parse(&text).unwrap());
        for (user, password, token, admitted) in [
            ("", "", "t0ken", true),
            ("", "", "t0ke", false),
            ("", "", "", false),
            ("ann", "plain pass", "", true),
            ("ann", "plain pass ", "", false),
            ("ann", "", "t0ken", false),
            ("bob", "hashed pass", "", true),
            ("bob", "hashed pass", "", true),
            ("bob", "hashed", "", false),
            ("bob", &hash, "", false),
            ("ann", "hashed pass", "", false),
            ("eve", "plain pass", "", false),
        ] {
            let got = credentials.admit(&login(user, password, token)).await.is_some();
            assert_eq!(got, admitted, "{user:?} {password:?} {token:?}");
        }
        let reloaded = Credentials::parse(&text).unwrap();
        reloaded.inherit_checks(&credentials);
        assert_eq!(reloaded.known.lock().keys().collect::<Vec<_>>(), [&hash]);
        let users_only = Arc::new(Credentials::parse("[[users]]\nuser = \"a\"\npassword = \"b\"").unwrap());
        assert!(users_only.admit(&Login::default()).await.is_none());
        let hashed = Arc::new(Credentials::parse(&format!("token = \"{hash}\"")).unwrap());
        assert!(hashed.admit(&login("", "", "hashed pass")).await.is_some());
        assert!(hashed.admit(&login("", "", &hash)).await.is_none());
    }

    const REFUSED: &str = "-ERR 'Authorization Violation'\r\n";

    #[expect(clippy::disallowed_methods, reason = "a setting, not a store")]
    fn server(path: &std::path::Path, text: &str, limits: ClientLimits) -> Server {
        std::fs::write(path, text).unwrap();
        let file = WatchedFile { flag: "--auth-file", path: path.to_owned() };
        let credentials = Watched::open(vec![file], |texts| Credentials::parse(&texts[0])).unwrap();
        tokio::spawn(credentials.clone().follow());
        let server =
            serve(ServerInfo { credentials: Some(credentials.clone()), limits, ..ServerInfo::new("SID", "one") });
        let broker = server.broker.clone();
        tokio::spawn(async move { broker.follow_credentials(&credentials).await });
        server
    }

    fn connect(credentials: &str) -> String {
        format!("CONNECT {{\"verbose\":false,{credentials}}}\r\n")
    }

    #[tokio::test]
    async fn nothing_is_done_for_a_client_before_it_has_logged_in() {
        let dir = tempfile::tempdir().unwrap();
        let server = server(&dir.path().join("auth"), "token = \"t0ken\"", ClientLimits::default());
        let (mut client, info) = Client::raw(&server).await;
        assert!(info.contains(r#""auth_required":true"#), "{info}");
        // In pieces, and with the first operations right behind it.
        let whole = connect(r#""auth_token":"t0ken""#) + "SUB a 1\r\nPUB a 2\r\nhi\r\n";
        for piece in [&whole[..9], &whole[9..]] {
            client.send(piece).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        client.expect("MSG a 1 2\r\nhi\r\n").await;
        for said in [
            connect(r#""auth_token":"wrong""#),
            connect(r#""user":"t0ken""#),
            connect(r#""pass":"t0ken""#),
            "CONNECT {}\r\n".to_owned(),
            "PING\r\n".to_owned(),
            "PUB a 5\r\n".to_owned(),
            "\r\n".to_owned(),
        ] {
            let (mut stranger, _) = Client::raw(&server).await;
            stranger.send(&said).await;
            stranger.send("PUB a 5\r\nnever\r\n").await;
            stranger.expect_end(REFUSED).await;
        }
        client.expect_nothing().await;
    }

    #[tokio::test]
    async fn a_client_that_says_nothing_is_closed() {
        let dir = tempfile::tempdir().unwrap();
        let limits = ClientLimits { login_deadline: Duration::from_millis(50), ..ClientLimits::default() };
        let server = server(&dir.path().join("auth"), "token = \"t0ken\"", limits);
        for said in ["", "CONNECT {\"auth_token\":\"t0ken\""] {
            let (mut client, _) = Client::raw(&server).await;
            client.send(said).await;
            client.expect_end("-ERR 'Authentication Timeout'\r\n").await;
        }
        until("gone", || server.broker.stats().connections == 0).await;
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "a setting, not a store")]
    async fn clients_whose_credentials_are_gone_are_closed_and_others_stay() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("auth");
        let user = |name: &str, password: &str| format!("[[users]]\nuser = \"{name}\"\npassword = \"{password}\"\n");
        let server = server(&path, &(user("ann", "one") + &user("bob", "two")), ClientLimits::default());
        let log_in = async |credentials: &str| {
            let (mut client, _) = Client::raw(&server).await;
            client.send(&connect(credentials)).await;
            client.expect_nothing().await;
            client
        };
        let mut ann = log_in(r#""user":"ann","pass":"one""#).await;
        let mut bob = log_in(r#""user":"bob","pass":"two""#).await;
        // Ann's password is the same but hashed, and Bob's has changed.
        let hash = bcrypt::hash("one", 4).unwrap();
        std::fs::write(&path, user("ann", &hash) + &user("bob", "three")).unwrap();
        bob.expect_end(REFUSED).await;
        ann.expect_nothing().await;
        log_in(r#""user":"bob","pass":"three""#).await;
    }
}
