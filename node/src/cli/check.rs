//! `headwater check`: publishes to a cluster, reads back what was acknowledged, and leaves nothing behind.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use async_nats::{Client, ConnectOptions, ServerAddr};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures::{StreamExt as _, TryStreamExt as _};
use headwater_admin_client::without_login;
use headwater_credentials::auth_file::{self, Password, Proof};
use headwater_credentials::tls_files;
use headwater_protocol::count::counted;
use serde_json::{Value, json};

use super::advice;
use super::home;

/// The timeout of the connection and of each request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A user who may not ask for the version gets no reply at all, so this timeout is short.
const VERSION_TIMEOUT: Duration = Duration::from_secs(2);
/// The stream's `max_age`, which empties a stream that an interrupted check leaves behind.
const MAX_AGE: Duration = Duration::from_secs(600);
/// The most publishes that await their acknowledgment at once.
const IN_FLIGHT: usize = 1000;

/// Arguments of `headwater check`.
#[derive(clap::Args)]
#[command(after_help = "Creates a temporary stream, headwater_check_…, and deletes it afterwards.\n\n\
Exit code: 0 if every message was acknowledged and read back unchanged; 1 otherwise.")]
pub(crate) struct CheckArgs {
    /// Replica count of the temporary stream
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=5))]
    replicas: u8,
    /// Number of messages to publish
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    msgs: u32,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    /// Comma-separated NATS server URLs
    #[arg(
        long,
        env = "HEADWATER_SERVER",
        hide_env_values = true,
        value_name = "URLS",
        default_value = "nats://127.0.0.1:4222",
        value_delimiter = ','
    )]
    #[arg(help_heading = "Connection")]
    server: Vec<String>,
    /// Credentials in the format of the node's --auth-file; uses its token or first user that has a plain password
    /// and no permissions
    #[arg(long, value_name = "FILE", value_parser = home::path(), help_heading = "Connection")]
    auth_file: Option<PathBuf>,
    /// Connect with TLS, using ca.crt from this directory, and tls.crt and tls.key for mutual TLS
    #[arg(long, value_name = "DIR", value_parser = home::path(), help_heading = "Connection")]
    tls_dir: Option<PathBuf>,
    /// Begin with the TLS handshake, for nodes with --tls-handshake-first
    #[arg(long, help_heading = "Connection")]
    tls_first: bool,
}

pub(crate) async fn run(args: CheckArgs) -> anyhow::Result<ExitCode> {
    for (number, url) in (1..).zip(&args.server) {
        // A malformed URL is not quoted, because its password cannot be located.
        ensure!(
            url.parse::<ServerAddr>().is_ok(),
            "--server: URL {number} is invalid; use nats://HOST:PORT, and percent-encode , / ? and # in a password"
        );
    }
    let urls = args.server.iter().map(|url| without_login(url)).collect::<Vec<_>>().join(", ");
    let client = options(&args)?.connect(&args.server).await;
    let client =
        client.map_err(|error| anyhow!("cannot connect to {urls}: {error}; {}", advice::for_client(&error)))?;
    let server = client.server_info();
    let is_headwater = server.go == "rust";
    let version = if is_headwater { headwater_version(&client).await } else { None };
    if !args.json {
        println!(
            "connected to {} ({})",
            server.server_name,
            product(is_headwater, version.as_deref(), &server.version)
        );
    }

    let name = format!("headwater_check_{:08x}", rand::random::<u32>());
    let max_age = u64::try_from(MAX_AGE.as_nanos())?;
    let config = json!({"name": name, "subjects": [name], "num_replicas": args.replicas, "max_age": max_age});
    let created = ask(&client, format!("$JS.API.STREAM.CREATE.{name}"), config.to_string()).await;
    created
        .with_context(|| format!("cannot create a stream with {} (--replicas)", counted(args.replicas, "replica")))?;
    let outcome = round_trip(&client, &name, args.msgs).await;
    let deleted = ask(&client, format!("$JS.API.STREAM.DELETE.{name}"), String::new()).await;
    let took = outcome?;
    deleted.with_context(|| format!("cannot delete the stream {name}"))?;
    let (took, replicas) = (took.as_millis(), args.replicas);
    if args.json {
        let result = json!({
            "server": server.server_name, "version": server.version, "headwater_version": version,
            "messages": args.msgs, "replicas": replicas, "elapsed_ms": took,
        });
        println!("{result}");
    } else {
        println!("{} acknowledged and read back in {took} ms, replicas: {replicas}", counted(args.msgs, "message"));
    }
    Ok(ExitCode::SUCCESS)
}

/// The node's own version. INFO cannot carry it: its `version` is that of nats-server, by which SDKs enable features.
async fn headwater_version(client: &Client) -> Option<String> {
    let request = ask(client, "$SYS.REQ.USER.INFO".to_owned(), String::new());
    let answer = tokio::time::timeout(VERSION_TIMEOUT, request).await.ok()?.ok()?;
    answer["server"]["metadata"]["headwater.version"].as_str().map(str::to_owned)
}

fn product(is_headwater: bool, version: Option<&str>, info_version: &str) -> String {
    match (is_headwater, version) {
        (true, Some(version)) => format!("Headwater {version}"),
        (true, None) => "Headwater, version unknown".to_owned(),
        (false, _) => format!("nats-server {info_version}"),
    }
}

/// Publishes, then reads every message by the sequence under which it was acknowledged.
async fn round_trip(client: &Client, stream: &str, msgs: u32) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    let text = |number: u32| format!("{stream} {number}");
    let publish = async |number: u32| {
        let ack = ask(client, stream.to_owned(), text(number)).await;
        let sequence = ack.and_then(|ack| ack["seq"].as_u64().context("the answer has no sequence"));
        anyhow::Ok((number, sequence.with_context(|| format!("message {number} was not acknowledged"))?))
    };
    let acknowledged: Vec<_> = futures::stream::iter(0..msgs).map(publish).buffered(IN_FLIGHT).try_collect().await?;
    for (number, sequence) in acknowledged {
        let found = ask(client, format!("$JS.API.STREAM.MSG.GET.{stream}"), json!({"seq": sequence}).to_string()).await;
        let found = found.with_context(|| format!("message {number}, acknowledged as {sequence}, cannot be read"))?;
        ensure!(
            found["message"]["data"] == BASE64_STANDARD.encode(text(number)),
            "message {number}, acknowledged as {sequence}, was read back with another payload"
        );
    }
    Ok(begun.elapsed())
}

/// Sends an API request, and returns the answer unless it is an error.
async fn ask(client: &Client, subject: String, body: String) -> anyhow::Result<Value> {
    let reply = client.request(subject, body.into()).await?;
    let answer: Value = serde_json::from_slice(&reply.payload).context("the answer is not JSON")?;
    if let Some(error) = answer.get("error") {
        let description = error["description"].as_str().unwrap_or("an error");
        bail!("{description} (code {}, error code {})", error["code"], error["err_code"]);
    }
    Ok(answer)
}

fn options(args: &CheckArgs) -> anyhow::Result<ConnectOptions> {
    let mut options =
        ConnectOptions::new().name("headwater check").connection_timeout(TIMEOUT).request_timeout(Some(TIMEOUT));
    let login = match (args.server.iter().find_map(|url| login_in(url)), &args.auth_file) {
        (None, Some(path)) => {
            read(path).and_then(|text| login(&text)).with_context(|| format!("--auth-file {}", path.display()))?
        }
        (in_url, _) => in_url,
    };
    options = match login {
        Some(Login::Token(token)) => options.token(token),
        Some(Login::User(user, password)) => options.user_and_password(user, password),
        None => options,
    };
    if let Some(dir) = &args.tls_dir {
        let [ca, cert, key] = ["ca.crt", "tls.crt", "tls.key"].map(|name| dir.join(name));
        ensure!(ca.exists() || cert.exists(), "--tls-dir {}: neither ca.crt nor tls.crt is there", dir.display());
        // A self-signed certificate is its own CA.
        let paths = [&cert, &key, if ca.exists() { &ca } else { &cert }];
        let text = |path: &PathBuf| {
            if path.exists() { read(path).with_context(|| path.display().to_string()) } else { Ok(String::new()) }
        };
        let texts = paths.into_iter().map(text).collect::<anyhow::Result<Vec<_>>>()?;
        let config =
            tls_files::client_config(&texts).map_err(|(file, why)| anyhow!("{}: {why}", paths[file].display()))?;
        options = options.require_tls(true).tls_client_config(config);
    }
    Ok(if args.tls_first { options.tls_first() } else { options })
}

fn read(path: &Path) -> anyhow::Result<String> {
    Ok(headwater_admin_client::credential_file::decode(&headwater_admin_client::files::read(path)?)?)
}

/// A client's credentials.
#[derive(Debug, PartialEq, Eq)]
enum Login {
    Token(String),
    User(String, String),
}

/// The first login of the file that may create a stream. `None` if the file admits a client without a password.
fn login(text: &str) -> anyhow::Result<Option<Login>> {
    let file = auth_file::parse(text)?;
    if let Some(Password::Plain(token)) = file.token {
        return Ok(Some(Login::Token(token)));
    }
    let mut users = file.users;
    users.retain(|user| user.permissions.is_none() && !file.accounts[&user.account].lacks_jetstream);
    let usable = users.into_iter().find_map(|user| match user.proof {
        Proof::Password(Password::Plain(password)) => Some(Some(Login::User(user.name, password))),
        Proof::None if file.no_auth_user.as_ref() != Some(&user.name) => {
            Some(Some(Login::User(user.name, String::new())))
        }
        Proof::None | Proof::Certificate(_) => Some(None),
        Proof::Password(Password::Bcrypt(_)) | Proof::Nkey => None,
    });
    usable.context(
        "has only hashes, nkeys and restricted users; put a login into --server nats://USER:PASSWORD@HOST:4222 instead",
    )
}

/// The token, or the user and password, before a URL's host.
fn login_in(url: &str) -> Option<Login> {
    let (before, _) = url.rsplit_once('@')?;
    let login = before.split_once("://").map_or(before, |(_, login)| login);
    let decode = |text| percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned();
    Some(match login.split_once(':') {
        Some((user, password)) => Login::User(decode(user), decode(password)),
        None => Login::Token(decode(login)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASH: &str = "$2b$04$EGdrhbKUv8Oc9vGiXX0HQOxSg445d458Muh7DAHskb6QbtCvdxcie";

    #[test]
    fn the_first_secret_that_is_not_a_hash_is_used() {
        let users =
            format!("[[users]]\nuser = \"ann\"\npassword = \"{HASH}\"\n[[users]]\nuser = \"bob\"\npassword = \"b\"\n");
        let bob = Some(Login::User("bob".into(), "b".into()));
        assert_eq!(login(&format!("token = \"t\"\n{users}")).unwrap(), Some(Login::Token("t".into())));
        assert_eq!(login(&format!("token = \"{HASH}\"\n{users}")).unwrap(), bob);
        assert_eq!(login(&users).unwrap(), bob);
    }

    #[test]
    fn users_that_cannot_create_a_stream_are_skipped() {
        let user = |name: &str, more: &str| format!("[[users]]\nuser = \"{name}\"\npassword = \"p\"\n{more}\n");
        let others = user("sys", "account = \"$SYS\"") + &user("app", "permissions.publish.allow = [\"a\"]");
        assert_eq!(login(&(others.clone() + &user("ops", ""))).unwrap(), Some(Login::User("ops".into(), "p".into())));
        assert_eq!(login(&format!("no_auth_user = \"guest\"\n{others}[[users]]\nuser = \"guest\"")).unwrap(), None);
    }

    #[test]
    fn a_user_without_a_password_logs_in_by_name() {
        let named = Some(Login::User("ann".into(), String::new()));
        assert_eq!(login("[[users]]\nuser = \"ann\"\nno_password = true").unwrap(), named);
    }

    #[test]
    fn the_protocol_version_is_never_shown_as_headwaters() {
        assert_eq!(product(true, Some("1.2.3"), "2.14.5"), "Headwater 1.2.3");
        assert_eq!(product(true, None, "2.14.5"), "Headwater, version unknown");
        assert_eq!(product(false, None, "2.14.5"), "nats-server 2.14.5");
    }

    #[test]
    fn a_url_may_carry_the_login() {
        let found = ["nats://ann:p%40s:s@host:1", "token@host:1", "tls://host:1"].map(login_in);
        assert_eq!(found, [Some(Login::User("ann".into(), "p@s:s".into())), Some(Login::Token("token".into())), None]);
    }

    #[test]
    fn urls_are_shown_without_their_login() {
        let shown = ["nats://ann:p@ss@host:1", "token@host:1", "tls://host:1"].map(without_login);
        assert_eq!(shown, ["nats://host:1", "host:1", "tls://host:1"]);
    }

    #[test]
    fn a_file_without_a_usable_secret_says_so_and_quotes_none() {
        let hashed = login(&format!("token = \"{HASH}\"")).unwrap_err().to_string();
        assert!(hashed.contains("only hashes") && !hashed.contains(HASH), "{hashed}");
        let broken = login("token = \"secret").unwrap_err().to_string();
        assert!(!broken.contains("secret"), "{broken}");
    }
}
