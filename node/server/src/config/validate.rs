//! Validates the settings and reports every problem at once.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;
use std::time::Duration;

use headwater_broker::client::credentials::Credentials;
use headwater_broker::client::tls::{ClientTls, Handshake};
use headwater_core::format_level::FormatLevel;
use headwater_core::memory::MemoryBudget;
use headwater_host::watched_files::{Watched, WatchedFile};
use headwater_protocol::size;
use headwater_raft::timing::ROUND_TRIP_MS;
use headwater_storage::wal_volume::ExistingWal;
use headwater_transport::ClusterSecret;

use super::{
    AdminTokens, HttpSettings, NodeArgs, NodeConfig, Peer, PeerTlsSettings, SpreadSettings, memory, secrets_backup,
    websocket,
};

const SCRUB_RATE: u64 = 8 << 20;

const SCRUB_EVERY: Duration = Duration::from_secs(24 * 3600);

/// Largest payload that can be configured.
const MAX_PAYLOAD_LIMIT: u64 = headwater_core::message_size::PAYLOAD_BYTES_MAX as u64;

const THREADS_MAX: usize = 64;

const LOOKUP_FAILED: &str = "the host name does not resolve";

fn existing_wal(given: Option<&str>, has_wal_dir: bool) -> Result<ExistingWal, String> {
    match given {
        Some(_) if !has_wal_dir => Err("--existing-wal: needs --wal-dir".to_owned()),
        None | Some("fail") => Ok(ExistingWal::Fail),
        Some("keep") => Ok(ExistingWal::Keep),
        Some("move") => Ok(ExistingWal::Move),
        Some(other) => Err(format!("--existing-wal {other:?}: use fail, keep or move")),
    }
}

/// Whether the same settings may be valid later, because all that failed is a look-up of a host name.
pub fn are_transient(problems: &[String]) -> bool {
    problems.iter().all(|problem| problem.ends_with(LOOKUP_FAILED))
}

pub(super) fn validate(args: NodeArgs) -> Result<NodeConfig, Vec<String>> {
    let given = args.clone();
    let mut problems = Vec::new();
    let spread = SpreadSettings::parse(&args, &mut problems);
    let floor = super::floor::parse(&args, &mut problems);
    let memory_limit = memory::memory_limit(&args, &mut problems);
    let limits = memory::count_limits(&args, &mut problems);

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
        // A host name resolves to its first IPv4 address, which is the one that most clients try.
        let named = || text.to_socket_addrs().ok()?.min_by_key(SocketAddr::is_ipv6);
        text.parse().ok().or_else(named).unwrap_or_else(|| {
            let is_name = |host: &str| {
                host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
                    && host.contains(|c: char| c.is_ascii_alphabetic())
            };
            let why = match text.rsplit_once(':') {
                Some((host, port)) if is_name(host) && port.parse::<u16>().is_ok() => LOOKUP_FAILED,
                _ => "not a local address with a port, like 127.0.0.1:4222",
            };
            problems.push(format!("{flag} {text:?}: {why}"));
            SocketAddr::from(([127, 0, 0, 1], 0))
        })
    };
    let listen = socket("--listen", args.listen, "127.0.0.1:4222");
    let http = socket("--http", args.http, "127.0.0.1:8222");
    let cluster_listen = socket("--cluster-listen", args.cluster_listen, "127.0.0.1:6222");
    let websocket_listen = args.websocket_listen.map(|text| socket("--websocket-listen", Some(text), ""));
    let mut ports = vec![("--listen", listen), ("--http", http), ("--cluster-listen", cluster_listen)];
    ports.extend(websocket_listen.map(|address| ("--websocket-listen", address)));
    for (at, (flag, address)) in ports.iter().enumerate().filter(|(_, (_, address))| address.port() != 0) {
        for (earlier, _) in ports[..at].iter().filter(|(_, other)| other == address) {
            problems.push(format!("{flag} {address}: the same address as {earlier}"));
        }
    }

    let mut peers = Vec::new();
    for part in args.peers.as_deref().unwrap_or("").split(',').map(str::trim).filter(|p| !p.is_empty()) {
        match part.split_once('=') {
            Some((n, addr)) if !n.is_empty() && host_port(addr) => {
                if peers.iter().any(|p: &Peer| p.name == n) {
                    problems.push(format!("--peers: duplicate node name {n:?}"));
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
            "--cluster-advertise: missing; --peers does not list {name}, so the other nodes need its address, and \
             {cluster_listen} is a wildcard"
        ));
    }

    let store_dir = args.store_dir.filter(|dir| !dir.is_empty()).map(PathBuf::from).unwrap_or_else(|| {
        problems.push("--store-dir: missing; name the directory that holds the node's data".to_owned());
        PathBuf::new()
    });
    let wal_dir = args.wal_dir.map(PathBuf::from);
    match wal_dir.as_ref().map(std::path::absolute) {
        Some(Err(error)) => problems.push(format!("--wal-dir: {error}")),
        Some(Ok(dir)) if std::path::absolute(&store_dir).is_ok_and(|store| dir.starts_with(store)) => {
            problems.push(format!("--wal-dir {}: must be outside --store-dir", dir.display()));
        }
        _ => {}
    }
    let existing_wal = existing_wal(args.existing_wal.as_deref(), wal_dir.is_some()).unwrap_or_else(|why| {
        problems.push(why);
        ExistingWal::Fail
    });
    let mut advertise = |flag: &str, given: Option<String>, bound: SocketAddr, default: String| match given {
        Some(a) if !(host_port(&a) || bound.port() == 0 && a.ends_with(":0")) => {
            problems.push(format!("{flag} {a:?}: not HOST:PORT"));
            a
        }
        Some(a) => a,
        None => default,
    };
    let client_advertise = advertise("--client-advertise", args.client_advertise, listen, listen.to_string());
    let own_seed = peers.iter().find(|p| p.name == name).map_or_else(|| cluster_listen.to_string(), |p| p.addr.clone());
    let cluster_advertise = advertise("--cluster-advertise", args.cluster_advertise, cluster_listen, own_seed);

    let cluster_secret = args.cluster_secret_file.map(|path| {
        let file = WatchedFile { flag: "--cluster-secret-file", path: path.into() };
        Watched::open(vec![file], |texts| Ok(ClusterSecret::parse(&texts[0]).map_err(|why| why.to_string())?))
    });
    let secrets_backup = args.secrets_backup_file.filter(|path| !path.is_empty()).map(PathBuf::from);
    if secrets_backup.is_some() && cluster_secret.is_none() {
        problems.push("--cluster-secret-file: missing; --secrets-backup-file is encrypted with it".to_owned());
    }
    let backup = match (&secrets_backup, &cluster_secret) {
        (Some(path), Some(Ok(secret))) => secrets_backup::load(path, secret),
        _ => headwater_host::watched_files::Contents::new(),
    };
    let admin_port = HttpSettings::parse(&given, &backup, &mut problems);
    let peer_tls = PeerTlsSettings::parse(&given, &backup, &mut problems);
    let remotes = super::remotes::open(&given, &backup, &mut problems);
    let admin_tokens = args.admin_token_file.map(|path| {
        let file = WatchedFile { flag: "--admin-token-file", path: path.into() };
        Watched::open_or_restore(vec![file], |texts| AdminTokens::parse(&texts[0]), &backup)
    });
    let credentials = args.auth_file.map(|path| {
        let file = WatchedFile { flag: "--auth-file", path: path.into() };
        Watched::open_or_restore(vec![file], |texts| Credentials::parse(&texts[0]), &backup)
    });
    let handshake = args.tls_handshake_first.map_or(Handshake::AfterInfo, |text| {
        parse_handshake(&text).unwrap_or_else(|| {
            problems.push(format!("--tls-handshake-first {text:?}: use true, false, auto, or a time from 1ms to 10s"));
            Handshake::AfterInfo
        })
    });
    if handshake != Handshake::AfterInfo && args.tls_cert_file.is_none() && args.tls_key_file.is_none() {
        problems.push("--tls-cert-file: missing; --tls-handshake-first needs it".to_owned());
    }
    if args.tls_ca_file.is_none() && matches!(&credentials, Some(Ok(file)) if file.now().maps_certificates()) {
        problems.push("--tls-ca-file: missing; map_certificates in --auth-file needs it".to_owned());
    }
    let tls = match (args.tls_cert_file, args.tls_key_file, args.tls_ca_file) {
        (Some(cert), Some(key), ca) => {
            let files = [("--tls-cert-file", Some(cert)), ("--tls-key-file", Some(key)), ("--tls-ca-file", ca)];
            let file = |(flag, path): (_, Option<String>)| Some(WatchedFile { flag, path: path?.into() });
            let parse = move |texts: &[String]| ClientTls::parse_with(texts, args.needs_tls13.clients);
            Some(
                Watched::open_or_restore(files.into_iter().filter_map(file).collect(), parse, &backup)
                    .map_err(anyhow::Error::from),
            )
        }
        (None, None, None) => None,
        (None, _, _) => Some(Err(anyhow::anyhow!("--tls-cert-file: missing; the other --tls flags need it"))),
        (_, None, _) => Some(Err(anyhow::anyhow!("--tls-key-file: missing; the other --tls flags need it"))),
    };
    let admin_tokens = opened(admin_tokens, &mut problems);
    let cluster_secret = opened(cluster_secret, &mut problems);
    let credentials = opened(credentials, &mut problems);
    let tls = opened(tls, &mut problems);
    let websocket_tls = websocket::tls_files(&given, &backup, &mut problems);
    let websocket = websocket::parse(&given, websocket_listen, websocket_tls.as_ref().or(tls.as_ref()), &mut problems);
    let max_payload = args.max_payload.as_deref().map_or(Some(1 << 20), size::parse);
    let max_payload = max_payload.filter(|bytes| (1..=MAX_PAYLOAD_LIMIT).contains(bytes)).unwrap_or_else(|| {
        let given = args.max_payload.as_deref().unwrap_or_default();
        problems.push(format!("--max-payload {given:?}: use a number from 1 to {MAX_PAYLOAD_LIMIT} (bytes)"));
        0
    });

    let min_free_space = args.min_free_space.as_deref().and_then(|text| {
        let bytes = size::parse(text);
        if bytes.is_none() {
            problems.push(format!("--min-free-space {text:?}: use a number of bytes, 0 for no limit"));
        }
        bytes
    });
    let max_store_size = args.max_store_size.as_deref().and_then(|text| {
        let bytes = size::parse(text).filter(|bytes| *bytes > 0);
        if bytes.is_none() {
            problems.push(format!("--max-store-size {text:?}: use a positive number of bytes, or omit it"));
        }
        bytes
    });
    let scrub_rate = args.scrub_rate.map_or(SCRUB_RATE, |text| {
        size::parse(&text).unwrap_or_else(|| {
            problems.push(format!("--scrub-rate {text:?}: use bytes per second, like 50MiB, or 0 to disable it"));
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
    let snapshot_rate = args.snapshot_rate.map_or(0, |text| {
        size::parse(&text).unwrap_or_else(|| {
            problems.push(format!("--snapshot-rate {text:?}: use bytes per second, like 50MiB, or 0 for no limit"));
            0
        })
    });
    if let Some(text) = args.memory_streams.as_deref().filter(|text| !matches!(*text, "files" | "memory")) {
        problems.push(format!("--memory-streams {text:?}: use files or memory"));
    }
    let keeps_memory_streams_in_memory = args.memory_streams.as_deref() == Some("memory");
    let max_round_trip_ms = args.max_round_trip.map_or(*ROUND_TRIP_MS.start(), |text| {
        let ms = humantime::parse_duration(&text).ok().and_then(|time| u64::try_from(time.as_millis()).ok());
        ms.filter(|ms| ROUND_TRIP_MS.contains(ms)).unwrap_or_else(|| {
            problems.push(format!("--max-round-trip {text:?}: use a time from 200ms to 500ms"));
            0
        })
    });
    let threads = args.threads.map_or_else(headwater_host::shard_threads::default_count, |text| {
        text.parse().ok().filter(|count| (1..=THREADS_MAX).contains(count)).unwrap_or_else(|| {
            problems.push(format!("--threads {text:?}: use a number from 1 to {THREADS_MAX}"));
            1
        })
    });
    let format_level = args.format_level.map_or(FormatLevel::NEWEST, |text| {
        let level = text.parse().ok().map(FormatLevel::new);
        level.filter(|level| (FormatLevel::ONE..=FormatLevel::NEWEST).contains(level)).unwrap_or_else(|| {
            problems.push(format!("--format-level {text:?}: this build supports 1 to {}", FormatLevel::NEWEST));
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
            wal_dir,
            existing_wal,
            client_advertise,
            cluster_advertise,
            admin_tokens,
            cluster_secret,
            credentials,
            tls,
            handshake,
            websocket,
            websocket_tls,
            peer_tls,
            remotes,
            admin_port,
            secrets_backup,
            max_payload: usize::try_from(max_payload).expect("at most 64 MiB"),
            max_round_trip_ms,
            min_free_space,
            max_store_size: super::StoreLimit::new(max_store_size),
            scrub_rate,
            scrub_every,
            snapshot_rate,
            keeps_memory_streams_in_memory,
            floor,
            threads,
            format_level,
            spread,
            nats: super::nats::NatsSettings::default(),
            memory_limit,
            budget: MemoryBudget::new(memory_limit.unwrap_or_else(headwater_host::memory::available_bytes), limits),
        })
    } else {
        Err(problems)
    }
}

fn parse_handshake(text: &str) -> Option<Handshake> {
    let delays = Duration::from_millis(1)..=Duration::from_secs(10);
    match text {
        "false" => Some(Handshake::AfterInfo),
        "true" => Some(Handshake::First),
        "auto" => Some(Handshake::FirstWithin(Duration::from_millis(50))),
        _ => humantime::parse_duration(text).ok().filter(|delay| delays.contains(delay)).map(Handshake::FirstWithin),
    }
}

fn opened<T>(setting: Option<Result<T, impl ToString>>, problems: &mut Vec<String>) -> Option<T> {
    setting?.map_err(|problem| problems.push(problem.to_string())).ok()
}

pub(super) fn host_port(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|p| p > 0))
}
