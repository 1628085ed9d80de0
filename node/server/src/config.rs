//! Configuration of one node: flags, environment and file become one validated [`NodeConfig`].

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use headwater_core::format_level::FormatLevel;

use crate::admin::AdminTokens;
use crate::balance::settings::SpreadSettings;
use headwater_broker::client::credentials::Credentials;
use headwater_broker::client::tls::ClientTls;
use headwater_host::watched_files::{Watched, WatchedFile};
use headwater_raft::timing::ROUND_TRIP_MS;
use headwater_transport::ClusterSecret;

/// What `headwater node` takes. A flag wins over its environment variable, that over the file.
#[derive(Args, Clone, Debug, Default)]
pub struct NodeArgs {
    /// TOML configuration file; its keys are the flag names without the leading dashes
    #[arg(long, env = "HEADWATER_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Node name (required); must be unique in the cluster and stable across restarts
    #[arg(long, env = "HEADWATER_NAME", value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// Listen address for NATS clients [default: 127.0.0.1:4222]
    #[arg(long, env = "HEADWATER_LISTEN", value_name = "HOST:PORT")]
    pub(crate) listen: Option<String>,
    /// Listen address for the monitoring and admin HTTP API [default: 127.0.0.1:8222]
    #[arg(long, env = "HEADWATER_HTTP", value_name = "HOST:PORT")]
    pub(crate) http: Option<String>,
    /// Listen address for traffic between nodes [default: 127.0.0.1:6222]
    #[arg(long, env = "HEADWATER_CLUSTER_LISTEN", value_name = "HOST:PORT")]
    pub(crate) cluster_listen: Option<String>,
    /// Comma-separated NAME=HOST:PORT list of the nodes that bootstrap the cluster; must be identical on all of them at
    /// every start. A node that is not listed joins through any listed node that is still a member.
    /// Omit it for a single-node cluster
    #[arg(long, env = "HEADWATER_PEERS", value_name = "LIST")]
    pub(crate) peers: Option<String>,
    /// Data directory (required)
    #[arg(long, env = "HEADWATER_STORE_DIR", value_name = "DIR")]
    pub(crate) store_dir: Option<String>,
    /// Address advertised to clients [default: the listen address]
    #[arg(long, env = "HEADWATER_CLIENT_ADVERTISE", value_name = "HOST:PORT")]
    pub(crate) client_advertise: Option<String>,
    /// Address advertised to other nodes [default: this node's address in --peers, or --cluster-listen]
    #[arg(long, env = "HEADWATER_CLUSTER_ADVERTISE", value_name = "HOST:PORT")]
    pub(crate) cluster_advertise: Option<String>,
    /// File of bearer tokens for mutating admin requests, one per line; blank lines and # comments are skipped.
    /// Reloaded on change. Without it, such requests must come from this host, use a loopback name, and not come from a
    /// web page
    #[arg(long, env = "HEADWATER_ADMIN_TOKEN_FILE", value_name = "FILE")]
    pub(crate) admin_token_file: Option<String>,
    /// File of shared secrets that authenticate nodes to each other, one per line; blank lines and # comments are
    /// skipped. Two nodes connect only if they have a secret in common. Reloaded on change
    #[arg(long, env = "HEADWATER_CLUSTER_SECRET_FILE", value_name = "FILE")]
    pub(crate) cluster_secret_file: Option<String>,
    /// TOML file of client credentials: a `token`, or `users` with `user` and `password` (plain text or bcrypt).
    /// Reloaded on change. Without it, clients are not authenticated
    #[arg(long, env = "HEADWATER_AUTH_FILE", value_name = "FILE")]
    pub(crate) auth_file: Option<String>,
    /// PEM certificate chain for client connections; makes TLS mandatory for clients. Reloaded on change
    #[arg(long, env = "HEADWATER_TLS_CERT_FILE", value_name = "FILE")]
    pub(crate) tls_cert_file: Option<String>,
    /// PEM private key for --tls-cert-file. Reloaded on change
    #[arg(long, env = "HEADWATER_TLS_KEY_FILE", value_name = "FILE")]
    pub(crate) tls_key_file: Option<String>,
    /// PEM CA bundle; clients must present a certificate signed by one of these CAs. Reloaded on change
    #[arg(long, env = "HEADWATER_TLS_CA_FILE", value_name = "FILE")]
    pub(crate) tls_ca_file: Option<String>,
    /// File in which the node keeps the last valid content of its TLS, auth and admin token files, encrypted with the
    /// cluster secret. The node starts with that content if one of them is missing or invalid
    #[arg(long, env = "HEADWATER_SECRETS_BACKUP_FILE", value_name = "FILE")]
    pub(crate) secrets_backup_file: Option<String>,
    /// Maximum message payload in bytes, up to 32 MiB [default: 1048576]
    // A negative number is no flag, and its refusal comes with those of the others.
    #[arg(long, env = "HEADWATER_MAX_PAYLOAD", value_name = "BYTES", allow_negative_numbers = true)]
    pub(crate) max_payload: Option<String>,
    /// Reject new messages and streams when the store's file system has fewer free bytes than this; 0 disables the
    /// check [default: 167772160, or a quarter of the file system if that is less]
    #[arg(long, env = "HEADWATER_MIN_FREE_SPACE", value_name = "BYTES", allow_negative_numbers = true)]
    pub(crate) min_free_space: Option<String>,
    /// Reject new messages and streams when this node's file-backed replicas hold this many bytes of messages
    /// [default: no limit]
    #[arg(long, env = "HEADWATER_MAX_STORE_SIZE", value_name = "BYTES", allow_negative_numbers = true)]
    pub(crate) max_store_size: Option<String>,
    /// Bytes per second at which the scrubber checks stored messages for corruption; 0 disables scrubbing
    /// [default: 8388608]
    #[arg(long, env = "HEADWATER_SCRUB_RATE", value_name = "BYTES", allow_negative_numbers = true)]
    pub(crate) scrub_rate: Option<String>,
    /// Interval between the starts of two scrub passes, such as 12h [default: 24h]
    #[arg(long, env = "HEADWATER_SCRUB_EVERY", value_name = "TIME")]
    pub(crate) scrub_every: Option<String>,
    /// Longest network round trip between two nodes, from 200ms to 500ms. A higher value makes failover slower
    /// [default: 200ms]
    #[arg(long, env = "HEADWATER_MAX_ROUND_TRIP", value_name = "TIME")]
    pub(crate) max_round_trip: Option<String>,
    /// Highest disk and wire format level that this node uses. The cluster adopts a level once every node supports it;
    /// after that no node can be downgraded to a build or setting below it [default: the highest that this build
    /// supports]
    #[arg(long, env = "HEADWATER_FORMAT_LEVEL", value_name = "LEVEL", allow_negative_numbers = true)]
    pub(crate) format_level: Option<String>,
    /// Machine that this node runs on; replicas of a stream avoid sharing one
    #[arg(long, env = "HEADWATER_TOPOLOGY_HOST", value_name = "NAME")]
    pub(crate) topology_host: Option<String>,
    /// Availability zone that this node runs in; replicas of a stream avoid sharing one
    #[arg(long, env = "HEADWATER_TOPOLOGY_ZONE", value_name = "NAME")]
    pub(crate) topology_zone: Option<String>,
    /// Comma-separated tags that a stream's placement can require
    #[arg(long, env = "HEADWATER_TAGS", value_name = "LIST")]
    pub(crate) tags: Option<String>,
    /// What is rebalanced automatically: all (leaders and replicas), leaders or none; use the same value on every node
    /// [default: all]
    #[arg(long, env = "HEADWATER_BALANCE", value_name = "MODE")]
    pub(crate) balance: Option<String>,
}

/// One seed: a name and where to dial it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) name: String,
    pub(crate) addr: String,
}

/// Checked settings.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub(crate) name: String,
    pub(crate) listen: SocketAddr,
    pub(crate) http: SocketAddr,
    pub(crate) cluster_listen: SocketAddr,
    /// Empty for a cluster of one.
    pub(crate) peers: Vec<Peer>,
    pub(crate) store_dir: PathBuf,
    pub(crate) client_advertise: String,
    pub(crate) cluster_advertise: String,
    /// What changing admin calls must carry.
    pub(crate) admin_tokens: Option<Watched<AdminTokens>>,
    /// What the other nodes must know.
    pub(crate) cluster_secret: Option<Watched<ClusterSecret>>,
    /// What clients must give.
    pub(crate) credentials: Option<Watched<Credentials>>,
    /// What clients are shown; without it they use no TLS.
    pub(crate) tls: Option<Watched<ClientTls>>,
    pub(crate) secrets_backup: Option<PathBuf>,
    pub(crate) max_payload: usize,
    /// Bytes; `None` is what [`headwater_core::space`] has.
    pub(crate) min_free_space: Option<u64>,
    /// Bytes of messages in file-backed replicas.
    pub(crate) max_store_size: Option<u64>,
    /// Bytes a second; 0 is never.
    pub(crate) scrub_rate: u64,
    pub(crate) scrub_every: Duration,
    pub(crate) max_round_trip_ms: u64,
    pub(crate) format_level: FormatLevel,
    pub(crate) spread: SpreadSettings,
}

const SCRUB_RATE: u64 = 8 << 20;
const SCRUB_EVERY: Duration = Duration::from_secs(24 * 3600);

/// Largest payload that can be configured: a frame holds at least one message, and the wire frame is at most 64 MiB.
const MAX_PAYLOAD_LIMIT: u64 = 32 << 20;

/// Keys that hold a number.
const NUMBERS: [&str; 5] = ["max-payload", "max-store-size", "min-free-space", "scrub-rate", "format-level"];

/// Reads the file, if one is named, beneath the flags. `Err` lists every problem.
pub fn load(args: NodeArgs) -> Result<NodeConfig, Vec<String>> {
    let Some(path) = args.config.clone() else { return validate(args) };
    let File { settings, mut problems, bad } = from_file(&path);
    match validate(overlay(args, settings)) {
        Ok(config) if problems.is_empty() => Ok(config),
        Ok(_) => Err(problems),
        Err(others) => {
            // What the file says and cannot be read is told above; it is not missing.
            let told = |problem: &String| {
                let flag = problem.split([' ', ':']).next().unwrap_or_default();
                bad.all_missing && problem.contains(": missing")
                    || bad.keys.iter().any(|key| flag == format!("--{key}"))
            };
            problems.extend(others.into_iter().filter(|problem| !told(problem)));
            Err(problems)
        }
    }
}

/// What a settings file came to.
#[derive(Default)]
struct File {
    settings: NodeArgs,
    problems: Vec<String>,
    bad: Bad,
}

/// What a settings file says in a way that cannot be used.
#[derive(Default)]
struct Bad {
    keys: Vec<String>,
    /// The whole file.
    all_missing: bool,
}

fn from_file(path: &Path) -> File {
    let mut file = File::default();
    let text = read_file(path).map_err(|e| e.to_string());
    let table = text.and_then(|text| text.parse::<toml::Table>().map_err(|e| e.to_string().trim_end().to_owned()));
    let shown = path.display();
    let table = match table {
        Ok(table) => table,
        Err(why) => {
            file.problems.push(format!("--config {shown}: {why}"));
            file.bad.all_missing = true;
            return file;
        }
    };
    for (key, value) in table {
        let mut fields = file.settings.fields();
        let known = fields.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
        let Some((name, field)) = fields.iter_mut().find(|(name, _)| *name == key) else {
            file.problems.push(format!("--config {shown}: {key}: unknown key; there are {known}"));
            continue;
        };
        match value {
            toml::Value::String(text) => **field = Some(text),
            // What is wrong with the number is told with all the rest.
            toml::Value::Integer(number) if NUMBERS.contains(name) => **field = Some(number.to_string()),
            other => {
                let kind = if NUMBERS.contains(name) { "a number" } else { "text in quotes" };
                file.problems.push(format!("--config {shown}: {key}: must be {kind}, not {}", other.type_str()));
                file.bad.keys.push(key);
            }
        }
    }
    file
}

impl NodeArgs {
    /// Every setting that a file may hold, by its key.
    fn fields(&mut self) -> [(&'static str, &mut Option<String>); 26] {
        let Self {
            config: _,
            name,
            listen,
            http,
            cluster_listen,
            peers,
            store_dir,
            client_advertise,
            cluster_advertise,
            admin_token_file,
            cluster_secret_file,
            auth_file,
            tls_cert_file,
            tls_key_file,
            tls_ca_file,
            secrets_backup_file,
            max_payload,
            min_free_space,
            max_store_size,
            scrub_rate,
            scrub_every,
            format_level,
            max_round_trip,
            topology_host,
            topology_zone,
            tags,
            balance,
        } = self;
        [
            ("name", name),
            ("listen", listen),
            ("http", http),
            ("cluster-listen", cluster_listen),
            ("peers", peers),
            ("store-dir", store_dir),
            ("client-advertise", client_advertise),
            ("cluster-advertise", cluster_advertise),
            ("admin-token-file", admin_token_file),
            ("cluster-secret-file", cluster_secret_file),
            ("auth-file", auth_file),
            ("tls-cert-file", tls_cert_file),
            ("tls-key-file", tls_key_file),
            ("tls-ca-file", tls_ca_file),
            ("secrets-backup-file", secrets_backup_file),
            ("max-payload", max_payload),
            ("min-free-space", min_free_space),
            ("max-store-size", max_store_size),
            ("scrub-rate", scrub_rate),
            ("scrub-every", scrub_every),
            ("format-level", format_level),
            ("topology-host", topology_host),
            ("topology-zone", topology_zone),
            ("tags", tags),
            ("balance", balance),
            ("max-round-trip", max_round_trip),
        ]
    }
}

#[expect(clippy::disallowed_methods, reason = "settings are read once at start, not through the store's disk")]
fn read_file(path: &Path) -> std::io::Result<String> {
    std::fs::read_to_string(path)
}

fn overlay(mut top: NodeArgs, mut base: NodeArgs) -> NodeArgs {
    for ((_, top), (_, base)) in top.fields().into_iter().zip(base.fields()) {
        if top.is_none() {
            *top = base.take();
        }
    }
    top
}

fn validate(args: NodeArgs) -> Result<NodeConfig, Vec<String>> {
    let mut problems = Vec::new();
    let spread = SpreadSettings::parse(&args, &mut problems);

    let name = match args.name {
        None => {
            problems.push("--name: missing; give the node a name that stays the same at every start".to_owned());
            String::new()
        }
        Some(n)
            if n.is_empty()
                || n.len() > 63
                || n.bytes().any(|b| !(b.is_ascii_alphanumeric() || b"-_.".contains(&b))) =>
        {
            problems.push(format!("--name {n:?}: use 1 to 63 letters, digits, '-', '_' or '.'"));
            n
        }
        Some(n) => n,
    };
    let mut socket = |flag: &str, given: Option<String>, default: &str| -> SocketAddr {
        let text = given.unwrap_or_else(|| default.to_owned());
        // Of a name's addresses the first of IPv4, as most clients take it.
        let named = || text.to_socket_addrs().ok()?.min_by_key(SocketAddr::is_ipv6);
        text.parse().ok().or_else(named).unwrap_or_else(|| {
            problems.push(format!("{flag} {text:?}: not an address of this machine with a port, like 127.0.0.1:4222"));
            SocketAddr::from(([127, 0, 0, 1], 0))
        })
    };
    let listen = socket("--listen", args.listen, "127.0.0.1:4222");
    let http = socket("--http", args.http, "127.0.0.1:8222");
    let cluster_listen = socket("--cluster-listen", args.cluster_listen, "127.0.0.1:6222");
    for (a, fa, b, fb) in [
        (listen, "--listen", http, "--http"),
        (listen, "--listen", cluster_listen, "--cluster-listen"),
        (http, "--http", cluster_listen, "--cluster-listen"),
    ] {
        if a == b && a.port() != 0 {
            problems.push(format!("{fb} {b}: the same address as {fa}"));
        }
    }

    let mut peers = Vec::new();
    for part in args.peers.as_deref().unwrap_or("").split(',').map(str::trim).filter(|p| !p.is_empty()) {
        match part.split_once('=') {
            Some((n, addr)) if !n.is_empty() && host_port(addr) => {
                if peers.iter().any(|p: &Peer| p.name == n) {
                    problems.push(format!("--peers: the name {n:?} stands twice"));
                } else if let Some(other) = peers.iter().find(|p| p.addr == addr) {
                    problems.push(format!("--peers: {n} and {} have the same address {addr}", other.name));
                }
                peers.push(Peer { name: n.to_owned(), addr: addr.to_owned() });
            }
            _ => problems.push(format!("--peers: {part:?} is not NAME=HOST:PORT")),
        }
    }
    let is_listed = peers.iter().any(|p| p.name == name);
    if !peers.is_empty() && !is_listed && args.cluster_advertise.is_none() && cluster_listen.ip().is_unspecified() {
        problems.push(format!(
            "--cluster-advertise: missing; --peers does not list {name}, so the others have to be told where it is: {cluster_listen} is every address"
        ));
    }

    let store_dir = args.store_dir.filter(|dir| !dir.is_empty()).map(PathBuf::from).unwrap_or_else(|| {
        problems.push("--store-dir: missing; name the folder that holds the node's data".to_owned());
        PathBuf::new()
    });
    let mut advertise = |flag: &str, given: Option<String>, default: String| match given {
        Some(a) if !host_port(&a) => {
            problems.push(format!("{flag} {a:?}: not HOST:PORT"));
            a
        }
        Some(a) => a,
        None => default,
    };
    let client_advertise = advertise("--client-advertise", args.client_advertise, listen.to_string());
    let own_seed = peers.iter().find(|p| p.name == name).map_or_else(|| cluster_listen.to_string(), |p| p.addr.clone());
    let cluster_advertise = advertise("--cluster-advertise", args.cluster_advertise, own_seed);

    let cluster_secret = args.cluster_secret_file.map(|path| {
        let file = WatchedFile { flag: "--cluster-secret-file", path: path.into() };
        Watched::open(vec![file], |texts| Ok(ClusterSecret::parse(&texts[0])?))
    });
    let secrets_backup = args.secrets_backup_file.filter(|path| !path.is_empty()).map(PathBuf::from);
    if secrets_backup.is_some() && cluster_secret.is_none() {
        problems.push("--cluster-secret-file: missing; --secrets-backup-file is encrypted with it".to_owned());
    }
    let backup = match (&secrets_backup, &cluster_secret) {
        (Some(path), Some(Ok(secret))) => crate::secrets_backup::load(path, secret),
        _ => headwater_host::watched_files::Contents::new(),
    };
    let admin_tokens = args.admin_token_file.map(|path| {
        let file = WatchedFile { flag: "--admin-token-file", path: path.into() };
        Watched::open_or_restore(vec![file], |texts| Ok(AdminTokens::parse(&texts[0])?), &backup)
    });
    let credentials = args.auth_file.map(|path| {
        let file = WatchedFile { flag: "--auth-file", path: path.into() };
        Watched::open_or_restore(vec![file], |texts| Ok(Credentials::parse(&texts[0])?), &backup)
    });
    let tls = match (args.tls_cert_file, args.tls_key_file, args.tls_ca_file) {
        (Some(cert), Some(key), ca) => {
            let files = [("--tls-cert-file", Some(cert)), ("--tls-key-file", Some(key)), ("--tls-ca-file", ca)];
            let file = |(flag, path): (_, Option<String>)| Some(WatchedFile { flag, path: path?.into() });
            Some(Watched::open_or_restore(files.into_iter().filter_map(file).collect(), ClientTls::parse, &backup))
        }
        (None, None, None) => None,
        (None, _, _) => Some(Err("--tls-cert-file: missing; the other --tls flags need it".to_owned())),
        (_, None, _) => Some(Err("--tls-key-file: missing; the other --tls flags need it".to_owned())),
    };
    let admin_tokens = opened(admin_tokens, &mut problems);
    let cluster_secret = opened(cluster_secret, &mut problems);
    let credentials = opened(credentials, &mut problems);
    let tls = opened(tls, &mut problems);
    let max_payload = args.max_payload.as_deref().map_or(Some(1 << 20), |text| text.parse::<u64>().ok());
    let max_payload = max_payload.filter(|bytes| (1..=MAX_PAYLOAD_LIMIT).contains(bytes)).unwrap_or_else(|| {
        let given = args.max_payload.as_deref().unwrap_or_default();
        problems.push(format!("--max-payload {given:?}: use a number from 1 to {MAX_PAYLOAD_LIMIT} (bytes)"));
        0
    });

    let min_free_space = args.min_free_space.as_deref().and_then(|text| {
        let bytes = text.parse::<u64>().ok();
        if bytes.is_none() {
            problems.push(format!("--min-free-space {text:?}: use a number of bytes, 0 for no limit"));
        }
        bytes
    });
    let max_store_size = args.max_store_size.as_deref().and_then(|text| {
        let bytes = text.parse::<u64>().ok().filter(|bytes| *bytes > 0);
        if bytes.is_none() {
            problems.push(format!("--max-store-size {text:?}: use a positive number of bytes, or omit it"));
        }
        bytes
    });
    let scrub_rate = args.scrub_rate.map_or(SCRUB_RATE, |text| {
        text.parse().unwrap_or_else(|_| {
            problems.push(format!("--scrub-rate {text:?}: use a number of bytes a second, 0 for never"));
            0
        })
    });
    let scrub_every = args.scrub_every.map_or(SCRUB_EVERY, |text| {
        let every = humantime::parse_duration(&text).ok().filter(|every| *every >= Duration::from_secs(1));
        every.unwrap_or_else(|| {
            problems.push(format!("--scrub-every {text:?}: use a time of a second or more, like 12h"));
            SCRUB_EVERY
        })
    });
    let max_round_trip_ms = args.max_round_trip.map_or(*ROUND_TRIP_MS.start(), |text| {
        let ms = humantime::parse_duration(&text).ok().and_then(|time| u64::try_from(time.as_millis()).ok());
        ms.filter(|ms| ROUND_TRIP_MS.contains(ms)).unwrap_or_else(|| {
            problems.push(format!("--max-round-trip {text:?}: use a time from 200ms to 500ms"));
            0
        })
    });
    let format_level = args.format_level.map_or(FormatLevel::NEWEST, |text| {
        let level = text.parse().ok().map(FormatLevel::new);
        level.filter(|level| (FormatLevel::ONE..=FormatLevel::NEWEST).contains(level)).unwrap_or_else(|| {
            problems.push(format!("--format-level {text:?}: this build knows 1 to {}", FormatLevel::NEWEST));
            FormatLevel::NEWEST
        })
    });

    if problems.is_empty() {
        Ok(NodeConfig {
            name,
            listen,
            http,
            cluster_listen,
            peers,
            store_dir,
            client_advertise,
            cluster_advertise,
            admin_tokens,
            cluster_secret,
            credentials,
            tls,
            secrets_backup,
            max_payload: usize::try_from(max_payload).expect("at most 32 MiB"),
            max_round_trip_ms,
            min_free_space,
            max_store_size,
            scrub_rate,
            scrub_every,
            format_level,
            spread,
        })
    } else {
        Err(problems)
    }
}

fn opened<T>(setting: Option<Result<T, String>>, problems: &mut Vec<String>) -> Option<T> {
    setting?.map_err(|problem| problems.push(problem)).ok()
}

fn host_port(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|p| p > 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_problem_is_told_at_once_and_names_its_flag() {
        let args = NodeArgs {
            name: Some("n 1".into()),
            listen: Some("localhost".into()),
            http: Some("127.0.0.1:1".into()),
            cluster_listen: Some("127.0.0.1:1".into()),
            peers: Some("n2=127.0.0.1:6222,nope,n2=127.0.0.1:7,n3=127.0.0.1:6222".into()),
            client_advertise: Some("x".into()),
            store_dir: Some(String::new()),
            max_payload: Some("-5".into()),
            min_free_space: Some("1GB".into()),
            scrub_rate: Some("-1".into()),
            scrub_every: Some("0s".into()),
            format_level: Some("0".into()),
            ..NodeArgs::default()
        };
        let problems = load(args).unwrap_err();
        for flag in [
            "--name",
            "--listen",
            "--cluster-listen",
            "--store-dir",
            "--client-advertise",
            "--max-payload",
            "--min-free-space",
            "--scrub-rate",
            "--scrub-every",
            "--format-level",
        ] {
            assert!(problems.iter().any(|p| p.starts_with(flag)), "{flag} in {problems:?}");
        }
        assert_eq!(problems.iter().filter(|p| p.starts_with("--peers")).count(), 3, "{problems:?}");
    }

    #[test]
    fn a_node_that_is_not_listed_says_where_it_is() {
        let args = |listen: &str, advertise: Option<&str>| NodeArgs {
            name: Some("n4".into()),
            store_dir: Some("/d".into()),
            peers: Some("n1=n1.nodes:6222,n2=n2.nodes:6222".into()),
            cluster_listen: Some(listen.into()),
            cluster_advertise: advertise.map(str::to_owned),
            ..NodeArgs::default()
        };
        let problems = load(args("0.0.0.0:6222", None)).unwrap_err();
        assert!(problems.len() == 1 && problems[0].starts_with("--cluster-advertise: missing"), "{problems:?}");
        assert_eq!(load(args("0.0.0.0:6222", Some("n4.nodes:6222"))).unwrap().cluster_advertise, "n4.nodes:6222");
        assert_eq!(load(args("127.0.0.1:6222", None)).unwrap().cluster_advertise, "127.0.0.1:6222");
        let listed = NodeArgs { name: Some("n2".into()), ..args("0.0.0.0:6222", None) };
        assert_eq!(load(listed).unwrap().cluster_advertise, "n2.nodes:6222");
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a settings file, not a store")]
    fn flags_win_over_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("n.toml");
        std::fs::write(&path, "name = \"file\"\nlisten = \"127.0.0.1:5000\"\nstore-dir = \"/d\"\nmax-payload = 4096\nmin-free-space = 77\nscrub-rate = 0\nscrub-every = \"90m\"\nformat-level = 1\n")
            .unwrap();
        let config = load(NodeArgs { config: Some(path), name: Some("flag".into()), ..NodeArgs::default() }).unwrap();
        assert_eq!((config.name.as_str(), config.listen.port(), config.max_payload), ("flag", 5000, 4096));
        assert_eq!((config.min_free_space, config.format_level), (Some(77), FormatLevel::ONE));
        assert_eq!((config.scrub_rate, config.scrub_every), (0, Duration::from_secs(90 * 60)));
    }

    /// In Kubernetes an operator that finds its Secret gone makes another token.
    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "a settings file, not a store")]
    async fn a_changed_admin_token_needs_no_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        let args = || NodeArgs {
            name: Some("n1".into()),
            store_dir: Some("/d".into()),
            admin_token_file: Some(path.display().to_string()),
            ..NodeArgs::default()
        };
        std::fs::write(&path, "\n").unwrap();
        let problems = load(args()).unwrap_err();
        assert_eq!(problems, [format!("--admin-token-file {}: the file is empty", path.display())]);
        std::fs::write(&path, "old\n").unwrap();
        let tokens = load(args()).unwrap().admin_tokens.unwrap();
        let mut changes = tokens.subscribe();
        let following = tokio::spawn(tokens.clone().follow());
        std::fs::write(&path, "new\n").unwrap();
        changes.changed().await.unwrap();
        assert!(tokens.now().admit("new") && !tokens.now().admit("old"));
        following.abort();
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a settings file, not a store")]
    fn what_is_wrong_with_the_file_hides_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("n.toml");
        let problems = |text: &str| {
            std::fs::write(&path, text).unwrap();
            load(NodeArgs { config: Some(path.clone()), http: Some("x".into()), ..NodeArgs::default() }).unwrap_err()
        };
        let told =
            problems("name = 5\nlisten = \"foo\"\nbogus = true\nmax-payload = [1]\nstore_dir = \"/tmp/x\"\n[nats]\n");
        for (part, count) in [
            (": name: must be text in quotes, not integer", 1),
            (": max-payload: must be a number, not array", 1),
            (": bogus: unknown key; there are name, listen, ", 1),
            (": store_dir: unknown key", 1),
            (": nats: unknown key", 1),
            ("--listen \"foo\"", 1),
            ("--http \"x\"", 1),
            ("--store-dir: missing", 1),
            ("--name", 0),
            ("--max-payload", 0),
        ] {
            assert_eq!(told.iter().filter(|p| p.contains(part)).count(), count, "{part} in {told:#?}");
        }
        let told = problems("= = =");
        assert!(told.len() == 2 && told[0].starts_with("--config") && told[1].starts_with("--http"), "{told:#?}");
    }

    #[test]
    fn a_negative_number_is_a_value_and_told_with_the_rest() {
        use clap::Parser;
        #[derive(Parser)]
        struct Cli {
            #[command(flatten)]
            node: NodeArgs,
        }
        let cli = Cli::try_parse_from(["headwater", "--max-payload", "-1", "--listen", "x"]).unwrap();
        let problems = load(cli.node).unwrap_err();
        for flag in ["--max-payload \"-1\"", "--listen \"x\"", "--name"] {
            assert!(problems.iter().any(|p| p.starts_with(flag)), "{flag} in {problems:?}");
        }
    }
}
