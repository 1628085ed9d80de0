//! `headwater check`: publishes to a cluster, reads back what was confirmed, and leaves nothing behind.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use async_nats::ConnectOptions;
use async_nats::jetstream::{self, stream};
use serde::Deserialize;

/// How long a connection, and any answer, may take.
const PATIENCE: Duration = Duration::from_secs(10);
/// What an interrupted check leaves behind is empty after this long.
const MESSAGES_LIVE: Duration = Duration::from_secs(600);

/// Arguments of `headwater check`.
#[derive(clap::Args)]
#[command(after_help = "Creates a temporary stream, headwater_check_…, and deletes it afterwards.\n\n\
Exit code: 0 if every message was acknowledged and read back unchanged; 1 otherwise.")]
pub(crate) struct CheckArgs {
    /// Comma-separated NATS server URLs
    #[arg(
        long,
        env = "HEADWATER_SERVER",
        value_name = "URLS",
        default_value = "nats://127.0.0.1:4222",
        value_delimiter = ','
    )]
    server: Vec<String>,
    /// Replica count of the temporary stream
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=5))]
    replicas: u8,
    /// Number of messages to publish
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    msgs: u32,
    /// Credentials in the format of the node's --auth-file; uses its token or first user whose secret is not hashed
    #[arg(long, value_name = "FILE")]
    auth_file: Option<PathBuf>,
    /// Connect with TLS, using ca.crt from this directory, and tls.crt and tls.key for mutual TLS
    #[arg(long, value_name = "DIR")]
    tls_dir: Option<PathBuf>,
}

pub(crate) async fn run(args: CheckArgs) -> anyhow::Result<ExitCode> {
    let urls = args.server.join(", ");
    let client = options(&args)?.connect(&args.server).await.with_context(|| format!("cannot connect to {urls}"))?;
    let server = client.server_info();
    println!("connected to {} ({})", server.server_name, server.version);

    let mut context = jetstream::new(client);
    context.set_timeout(PATIENCE);
    let name = format!("headwater_check_{:08x}", rand::random::<u32>());
    let config = stream::Config {
        name: name.clone(),
        subjects: vec![name.clone()],
        num_replicas: args.replicas.into(),
        max_age: MESSAGES_LIVE,
        ..Default::default()
    };
    let made = context.create_stream(config).await;
    let stream = made.with_context(|| format!("cannot make a stream with {} replicas", args.replicas))?;
    let outcome = round_trip(&context, &stream, &name, args.msgs).await;
    let deleted = context.delete_stream(&name).await;
    let took = outcome?;
    deleted.with_context(|| format!("cannot delete the stream {name}"))?;
    let (took, replicas) = (took.as_millis(), args.replicas);
    println!("{} messages confirmed and read back in {took} ms, replicas: {replicas}", args.msgs);
    Ok(ExitCode::SUCCESS)
}

/// Publishes, then reads every message by the sequence under which it was confirmed.
async fn round_trip(
    context: &jetstream::Context,
    stream: &stream::Stream,
    subject: &str,
    msgs: u32,
) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    let text = |number: u32| format!("{subject} {number}");
    // All are on their way before the first confirmation is awaited.
    let mut sent = Vec::new();
    for number in 0..msgs {
        let publish = context.publish(subject.to_owned(), text(number).into()).await;
        sent.push((number, publish.with_context(|| format!("message {number}"))?));
    }
    let mut confirmed = Vec::new();
    for (number, ack) in sent {
        let ack = ack.await.with_context(|| format!("message {number} was not confirmed"))?;
        confirmed.push((number, ack.sequence));
    }
    for (number, sequence) in confirmed {
        let found = stream.get_raw_message(sequence).await;
        let found = found.with_context(|| format!("message {number}, confirmed as {sequence}, cannot be read"))?;
        ensure!(found.payload == text(number), "message {number}, confirmed as {sequence}, came back as another one");
    }
    Ok(begun.elapsed())
}

fn options(args: &CheckArgs) -> anyhow::Result<ConnectOptions> {
    let mut options = ConnectOptions::new().name("headwater check").connection_timeout(PATIENCE);
    if let Some(path) = &args.auth_file {
        let login =
            read(path).and_then(|text| login(&text)).with_context(|| format!("--auth-file {}", path.display()))?;
        options = match login {
            Login::Token(token) => options.token(token),
            Login::User(user, password) => options.user_and_password(user, password),
        };
    }
    if let Some(dir) = &args.tls_dir {
        let [ca, cert, key] = ["ca.crt", "tls.crt", "tls.key"].map(|name| dir.join(name));
        ensure!(ca.exists() || cert.exists(), "--tls-dir {}: neither ca.crt nor tls.crt is there", dir.display());
        // A certificate that signed itself is its own authority.
        options = options.require_tls(true).add_root_certificates(if ca.exists() { ca } else { cert.clone() });
        if cert.exists() && key.exists() {
            options = options.add_client_certificate(cert, key);
        }
    }
    Ok(options)
}

fn read(path: &Path) -> anyhow::Result<String> {
    Ok(headwater_admin_client::credential_file::decode(&std::fs::read(path)?)?)
}

/// What the nodes ask of a client.
#[derive(Debug, PartialEq, Eq)]
enum Login {
    Token(String),
    User(String, String),
}

/// The part of the nodes' file that a client can use.
#[derive(Deserialize)]
struct AuthFile {
    token: Option<String>,
    #[serde(default)]
    users: Vec<User>,
}

#[derive(Deserialize)]
struct User {
    user: String,
    password: String,
}

fn login(text: &str) -> anyhow::Result<Login> {
    // The parser's own message would quote the line, and with it a secret.
    let Ok(AuthFile { token, users }) = toml::from_str(text) else { bail!("not a file that nodes take") };
    let is_plain = |secret: &String| !secret.starts_with("$2");
    if let Some(token) = token.filter(is_plain) {
        return Ok(Login::Token(token));
    }
    let user = users.into_iter().find(|user| is_plain(&user.password));
    let user = user.context("holds hashes only; put a login into --server nats://USER:PASSWORD@HOST:4222 instead")?;
    Ok(Login::User(user.user, user.password))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASH: &str = "$2b$04$abcdefghijklmnopqrstuu";

    #[test]
    fn the_first_secret_that_is_no_hash_is_used() {
        let users =
            format!("[[users]]\nuser = \"ann\"\npassword = \"{HASH}\"\n[[users]]\nuser = \"bob\"\npassword = \"b\"\n");
        let bob = Login::User("bob".into(), "b".into());
        assert_eq!(login(&format!("token = \"t\"\n{users}")).unwrap(), Login::Token("t".into()));
        assert_eq!(login(&format!("token = \"{HASH}\"\n{users}")).unwrap(), bob);
        assert_eq!(login(&users).unwrap(), bob);
    }

    #[test]
    fn a_file_without_a_usable_secret_says_so_and_quotes_none() {
        let hashed = login(&format!("token = \"{HASH}\"")).unwrap_err().to_string();
        assert!(hashed.contains("hashes only") && !hashed.contains(HASH), "{hashed}");
        let broken = login("token = \"secret").unwrap_err().to_string();
        assert!(!broken.contains("secret"), "{broken}");
    }
}
