//! A node that is started with nats-server's flags and configuration file.
//!
//! A flag overrides the file, the file overrides the `HEADWATER_*` variables, and those override nats-server's
//! defaults.

mod defaults;
mod launch;
mod websocket;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use headwater_broker::ClientLimits;
use headwater_broker::client::credentials::Credentials;
use headwater_credentials::auth_file::SYSTEM_ACCOUNT;
use headwater_host::watched_files::{Unusable, Watched};
use headwater_nats_config::{Flags, Given, Report, Settings, Sources};
use headwater_transport::{ClusterSecret, InvalidSecret, Timing};

pub(crate) use self::launch::Launch;
use super::args::NeedsTls13;
use super::{AdminTokens, NodeArgs, NodeConfig, Routes, StoreLimit};

/// The settings that `headwater node` has no flags for. It runs with their defaults.
#[derive(Clone, Debug, Default)]
pub(crate) struct NatsSettings {
    pub(crate) launch: Option<Arc<Launch>>,
    /// In place of `--peers`.
    pub(crate) routes: Option<Arc<Routes>>,
    pub(crate) cluster_name: Option<String>,
    /// Other nodes are not advertised to clients.
    pub(crate) no_advertise: bool,
    pub(crate) no_http: bool,
    pub(crate) client_limits: ClientLimits,
    pub(crate) peer_timing: Timing,
    /// For new streams that choose no sync mode.
    pub(crate) sync_interval: Option<Duration>,
    /// Bytes of messages in memory-backed replicas.
    pub(crate) max_memory_store: StoreLimit,
    /// The client port's host as it was written, which may be a name.
    pub(crate) host: Option<String>,
    /// The configured name of the system account, unless that is `$SYS`.
    pub(crate) system_account: Option<String>,
    pub(crate) server_metadata: BTreeMap<String, String>,
    /// A second prefix for the monitoring routes, like `/nats`.
    pub(crate) http_base_path: Option<String>,
    /// It has a cluster port but neither routes nor a wish for JetStream, so it is healthy without a cluster.
    pub(crate) is_lone_core_server: bool,
    /// The JetStream domain.
    pub(crate) domain: Option<String>,
    /// Without it, SIGUSR2 stops the node at once.
    pub(crate) lame_duck: Option<LameDuck>,
}

/// Both times count from the start of lame duck mode.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LameDuck {
    /// Until the first client is closed.
    pub(crate) grace_period: Duration,
    /// Until the last one is, at most.
    pub(crate) duration: Duration,
}

/// A valid configuration.
pub struct Loaded {
    pub config: NodeConfig,
    /// For the caller, which sets up logging.
    pub settings: Settings,
    pub warnings: Vec<String>,
}

impl Loaded {
    /// The warnings about the credential files that variables name. A running node logs them itself.
    pub fn file_warnings(&self) -> Vec<String> {
        super::warnings::of_credentials(&self.config)
    }
}

struct Host;

impl Sources for Host {
    fn file(&self, path: &Path) -> Result<String, String> {
        super::file::read_nats_text(path).map_err(|why| why.to_string())
    }

    fn variable(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }

    fn expand_home(&self, path: PathBuf) -> Result<PathBuf, &'static str> {
        super::expand_home(path)
    }
}

/// Reads and validates everything, and writes nothing. `Err` lists every problem.
pub fn load(flags: Flags) -> Result<Loaded, Vec<String>> {
    let (settings, mut report) = headwater_nats_config::load(&flags, &Host);
    let (clients, websocket) = (settings.is_on("needs-tls13"), settings.is_on("websocket-needs-tls13"));
    let needs_tls13 = NeedsTls13 { clients, websocket, http: clients && settings.get("https-port").is_some() };
    let mut args = NodeArgs { needs_tls13, ..NodeArgs::default() };
    for (key, field) in args.fields() {
        *field = settings.text(key).map(str::to_owned).or_else(|| Host.variable(&variable_of(key)));
    }
    // `headwater node` takes no 0, which would look like no limit there.
    let stores_no_files = args.max_store_size.take_if(|_| settings.text("max-store-size") == Some("0")).is_some();
    reject_conflicts(&settings, &mut report);
    let no_http = args.http.is_none() && settings.get("http-port").is_none();
    let has_peer_port = args.cluster_listen.is_some() || settings.get("cluster-port").is_some();
    if args.peers.is_some() && !has_peer_port {
        report.errors.push("HEADWATER_PEERS: needs a cluster port, like --cluster nats://0.0.0.0:6222".to_owned());
    }
    let disposable_store = defaults::fill(&mut args, &settings, &mut report);
    warn_of_overrides(&mut args, &settings, &mut report);
    let mut config = match super::validate::validate(args) {
        Ok(config) if report.errors.is_empty() => config,
        other => {
            // What is missing may be in the part that could not be read.
            let is_complete = report.errors.is_empty();
            let problems = other.err().into_iter().flatten().filter(|it| is_complete || !it.contains(": missing"));
            report.errors.extend(problems.map(|problem| reword(&problem, &settings)));
            return Err(report.errors);
        }
    };
    let launch = Launch::new(flags, settings.clone(), disposable_store);
    config.nats = NatsSettings { launch: Some(Arc::new(launch)), no_http, ..NatsSettings::of(&settings, &config) };
    protect(&mut config, &settings, has_peer_port, &mut report).map_err(|why| vec![why.to_string()])?;
    if stores_no_files {
        config.max_store_size.set(Some(0));
    }
    websocket::complete(&mut config, &settings, &mut report);
    if !report.errors.is_empty() {
        return Err(report.errors);
    }
    if settings.get("jetstream").is_none() {
        report.warnings.push("JetStream is on although it was not asked for: it cannot be turned off".to_owned());
    }
    Ok(Loaded { config, settings, warnings: report.warnings })
}

impl NatsSettings {
    fn of(settings: &Settings, config: &NodeConfig) -> Self {
        let time = |name| settings.parsed(name).map(Duration::from_millis);
        let (limits, timing) = (ClientLimits::default(), Timing::default());
        let has_routes = settings.get("cluster-port").is_some() && config.peers.is_empty();
        let handshake_max = time("cluster-auth-timeout").max(time("cluster-tls-timeout"));
        Self {
            routes: has_routes.then(|| Arc::new(Routes::new(routes(settings)))),
            cluster_name: settings.text("cluster-name").map(str::to_owned),
            no_advertise: settings.is_on("no-advertise"),
            client_limits: ClientLimits {
                control_line_bytes_max: settings.parsed("max-control-line").unwrap_or(limits.control_line_bytes_max),
                pending_bytes_max: settings.parsed("max-pending").unwrap_or(limits.pending_bytes_max),
                pings_unanswered_max: settings.parsed("ping-max").unwrap_or(limits.pings_unanswered_max),
                ping_interval: time("ping-interval").unwrap_or(limits.ping_interval),
                write_deadline: time("write-deadline").unwrap_or(limits.write_deadline),
                login_deadline: time("auth-timeout").unwrap_or(limits.login_deadline),
                tls_deadline: time("tls-timeout").unwrap_or(limits.tls_deadline),
                ..limits
            },
            peer_timing: Timing { handshake_max: handshake_max.unwrap_or(timing.handshake_max), ..timing },
            sync_interval: time("sync-interval"),
            max_memory_store: StoreLimit::new(settings.parsed("max-memory-store")),
            host: settings.text("host").map(|host| host.trim_matches(['[', ']']).to_owned()),
            system_account: settings.text("system-account").filter(|name| *name != SYSTEM_ACCOUNT).map(str::to_owned),
            server_metadata: settings.pairs("server-metadata"),
            http_base_path: settings.text("http-base-path").map(str::to_owned),
            is_lone_core_server: has_routes && settings.get("routes").or(settings.get("jetstream")).is_none(),
            domain: settings.text("domain").map(str::to_owned),
            lame_duck: time("lame-duck-grace-period")
                .zip(time("lame-duck-duration"))
                .map(|(grace_period, duration)| LameDuck { grace_period, duration }),
            ..Self::default()
        }
    }
}

fn routes(settings: &Settings) -> impl Iterator<Item = &str> {
    settings.text("routes").unwrap_or_default().split_terminator(',')
}

fn variable_of(key: &str) -> String {
    format!("HEADWATER_{}", key.to_uppercase().replace('-', "_"))
}

/// The setting that takes the place of a flag of `headwater node`.
fn given<'a>(key: &str, settings: &'a Settings) -> Option<&'a Given> {
    let names: &[&str] = match key {
        "listen" => &["host", "port"],
        "http" => &["http-host", "http-port"],
        "cluster-listen" => &["cluster-host", "cluster-port"],
        "websocket-listen" => &["websocket-host", "websocket-port"],
        _ => &[key],
    };
    names.iter().find_map(|name| settings.get(name))
}

fn warn_of_overrides(args: &mut NodeArgs, settings: &Settings, report: &mut Report) {
    for (key, field) in args.fields() {
        let name = variable_of(key);
        if let Some(given) = given(key, settings)
            && Host.variable(&name).is_some_and(|text| Some(text) != *field)
        {
            report.warnings.push(format!("{name} is ignored, because {} overrides it", given.origin));
        }
    }
}

fn reject_conflicts(settings: &Settings, report: &mut Report) {
    for (key, conflicts, with) in [
        ("config", true, "nats-server's flags"),
        ("peers", settings.get("routes").is_some(), "routes"),
        (
            "websocket-listen",
            settings.get("websocket").is_some() && settings.get("websocket-port").is_none(),
            "a websocket block that has no port",
        ),
        ("auth-file", settings.auth_file.is_some(), "authorization or accounts"),
        ("cluster-secret-file", settings.get("cluster-secret").is_some(), "the cluster's authorization"),
    ] {
        if conflicts && Host.variable(&variable_of(key)).is_some() {
            report.errors.push(format!("{}: cannot be combined with {with}; remove one", variable_of(key)));
        }
    }
}

/// Why the credentials in the settings cannot be used.
#[derive(Debug, thiserror::Error)]
enum BadCredentials {
    #[error("{}", .0.why)]
    Clients(Unusable),
    #[error(transparent)]
    Cluster(#[from] InvalidSecret),
}

fn credentials(auth_file: &str) -> Result<Credentials, BadCredentials> {
    Credentials::parse(auth_file).map(Credentials::with_shortened_subjects).map_err(BadCredentials::Clients)
}

/// Installs the credentials, and locks the admin API and the cluster port unless they were configured.
fn protect(
    config: &mut NodeConfig,
    settings: &Settings,
    has_peer_port: bool,
    report: &mut Report,
) -> Result<(), BadCredentials> {
    if let Some(text) = &settings.auth_file {
        config.credentials = Some(Watched::given("-c", credentials(text)?));
    }
    config.admin_tokens.get_or_insert_with(|| Watched::given("--admin-token-file", AdminTokens::none()));
    let unguessable = (!has_peer_port).then(super::revocations::unguessable);
    if let Some(secret) = settings.text("cluster-secret").or(unguessable.as_deref()) {
        let secret = ClusterSecret::parse(secret)?;
        config.cluster_secret.get_or_insert_with(|| Watched::given("--cluster", secret));
    }
    if config.cluster_secret.is_none() && config.peer_tls.is_none() && !config.cluster_listen.ip().is_loopback() {
        report.warnings.push(format!(
            "anyone who reaches the cluster port {} can join, and read or change all data: set authorization or tls \
             in the cluster block, or HEADWATER_CLUSTER_SECRET_FILE",
            config.cluster_listen
        ));
    }
    Ok(())
}

/// Replaces each flag of `headwater node` in a message with the place that set it, or with its variable.
fn reword(problem: &str, settings: &Settings) -> String {
    let keys = NodeArgs::default().fields().map(|(key, _)| key);
    let word = |word: &str| {
        let flag = word.trim_end_matches([':', ';', ',']);
        let key = flag.strip_prefix("--").filter(|key| keys.contains(key))?;
        Some(
            given(key, settings).map_or_else(|| variable_of(key), |given| given.origin.to_string())
                + &word[flag.len()..],
        )
    };
    problem.split(' ').map(|it| word(it).unwrap_or_else(|| it.to_owned())).collect::<Vec<_>>().join(" ")
}
