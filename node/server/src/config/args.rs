//! The flags of `headwater node`, before validation.

use std::path::PathBuf;

use clap::Args;

/// The settings of `headwater node`. A flag overrides its environment variable, which overrides the file.
#[derive(Args, Clone, Debug, Default)]
pub struct NodeArgs {
    /// TOML configuration file; its keys are the flag names without the leading dashes
    #[arg(long, env = "HEADWATER_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Node name; must be unique in the cluster and stable across restarts. Required with --peers or --cluster-*
    /// [default: n1]
    #[arg(long, env = "HEADWATER_NAME", value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// Number of threads that serve clients and streams, from 1 to 64; it may differ between nodes and between starts
    /// [default: one less than the CPUs that the process may use, at least 1 and at most 8]
    #[arg(long, env = "HEADWATER_THREADS", value_name = "COUNT", allow_negative_numbers = true)]
    pub(crate) threads: Option<String>,
    /// Listen address for NATS clients [default: 127.0.0.1:4222]
    #[arg(long, env = "HEADWATER_LISTEN", value_name = "HOST:PORT", help_heading = "Clients")]
    pub(crate) listen: Option<String>,
    /// Address advertised to clients [default: the listen address]
    #[arg(long, env = "HEADWATER_CLIENT_ADVERTISE", value_name = "HOST:PORT", help_heading = "Clients")]
    pub(crate) client_advertise: Option<String>,
    /// TOML file of client credentials: a `token`, `users` with their permissions, and `accounts` with their limits.
    /// Reloaded on change. Without it, clients are not authenticated
    #[arg(long, env = "HEADWATER_AUTH_FILE", value_name = "FILE", help_heading = "Clients")]
    pub(crate) auth_file: Option<String>,
    /// PEM certificate chain for client connections; makes TLS mandatory for clients. Reloaded on change
    #[arg(long, env = "HEADWATER_TLS_CERT_FILE", value_name = "FILE", help_heading = "Clients")]
    pub(crate) tls_cert_file: Option<String>,
    /// PEM private key for --tls-cert-file. Reloaded on change
    #[arg(long, env = "HEADWATER_TLS_KEY_FILE", value_name = "FILE", help_heading = "Clients")]
    pub(crate) tls_key_file: Option<String>,
    /// PEM CA bundle; clients must present a certificate signed by one of these CAs. Reloaded on change
    #[arg(long, env = "HEADWATER_TLS_CA_FILE", value_name = "FILE", help_heading = "Clients")]
    pub(crate) tls_ca_file: Option<String>,
    /// Whether the TLS handshake comes before INFO: true, false, or a time such as 50ms (`auto`) after which a client
    /// that has not begun gets INFO in the clear [default: false]
    #[arg(long, env = "HEADWATER_TLS_HANDSHAKE_FIRST", value_name = "MODE", num_args = 0..=1)]
    #[arg(default_missing_value = "true", help_heading = "Clients")]
    pub(crate) tls_handshake_first: Option<String>,
    /// Listen address for WebSocket clients [default: none]
    #[arg(long, env = "HEADWATER_WEBSOCKET_LISTEN", value_name = "HOST:PORT", help_heading = "WebSocket")]
    pub(crate) websocket_listen: Option<String>,
    /// Address advertised to WebSocket clients, or `none` [default: the host of --client-advertise with the WebSocket
    /// port, or the listen address]
    #[arg(long, env = "HEADWATER_WEBSOCKET_ADVERTISE", value_name = "HOST:PORT", help_heading = "WebSocket")]
    pub(crate) websocket_advertise: Option<String>,
    /// PEM certificate chain for the WebSocket port. Reloaded on change [default: the port uses the --tls-* files]
    #[arg(long, env = "HEADWATER_WEBSOCKET_TLS_CERT_FILE", value_name = "FILE", help_heading = "WebSocket")]
    pub(crate) websocket_tls_cert_file: Option<String>,
    /// PEM private key for --websocket-tls-cert-file. Reloaded on change
    #[arg(long, env = "HEADWATER_WEBSOCKET_TLS_KEY_FILE", value_name = "FILE", help_heading = "WebSocket")]
    pub(crate) websocket_tls_key_file: Option<String>,
    /// PEM CA bundle; WebSocket clients must present a certificate signed by one of these CAs. Reloaded on change
    #[arg(long, env = "HEADWATER_WEBSOCKET_TLS_CA_FILE", value_name = "FILE", help_heading = "WebSocket")]
    pub(crate) websocket_tls_ca_file: Option<String>,
    /// Whether the WebSocket port does without TLS and client certificates although the client port has them, for use
    /// behind a proxy [default: false]
    #[arg(long, env = "HEADWATER_WEBSOCKET_NO_TLS", value_name = "BOOL", num_args = 0..=1)]
    #[arg(default_missing_value = "true", help_heading = "WebSocket")]
    pub(crate) websocket_no_tls: Option<String>,
    /// Comma-separated origins of the web pages that may connect, like `https://app.example.com` [default: any]
    #[arg(long, env = "HEADWATER_WEBSOCKET_ALLOWED_ORIGINS", value_name = "LIST", help_heading = "WebSocket")]
    pub(crate) websocket_allowed_origins: Option<String>,
    /// Whether a web page must come from the host and port that it connects to [default: false]
    #[arg(long, env = "HEADWATER_WEBSOCKET_SAME_ORIGIN", value_name = "BOOL", num_args = 0..=1)]
    #[arg(default_missing_value = "true", help_heading = "WebSocket")]
    pub(crate) websocket_same_origin: Option<String>,
    /// Whether WebSocket clients may ask for compression [default: false]
    #[arg(long, env = "HEADWATER_WEBSOCKET_COMPRESSION", value_name = "BOOL", num_args = 0..=1)]
    #[arg(default_missing_value = "true", help_heading = "WebSocket")]
    pub(crate) websocket_compression: Option<String>,
    /// User of --auth-file that WebSocket clients without credentials become [default: the file's no_auth_user]
    #[arg(long, env = "HEADWATER_WEBSOCKET_NO_AUTH_USER", value_name = "NAME", help_heading = "WebSocket")]
    pub(crate) websocket_no_auth_user: Option<String>,
    /// Listen address for the monitoring and admin HTTP API [default: 127.0.0.1:8222]
    #[arg(long, env = "HEADWATER_HTTP", value_name = "HOST:PORT", help_heading = "Admin API")]
    pub(crate) http: Option<String>,
    /// File of bearer tokens for mutating admin requests, one per line; blank lines and # comments are skipped.
    /// Reloaded on change. Without it, such requests must come from this host, use a loopback name, and not come from a
    /// web page
    #[arg(long, env = "HEADWATER_ADMIN_TOKEN_FILE", value_name = "FILE", help_heading = "Admin API")]
    pub(crate) admin_token_file: Option<String>,
    /// Whether reads need the admin token too, except /livez, /readyz and the static files of /ui [default: false]
    #[arg(long, env = "HEADWATER_ADMIN_TOKEN_FOR_READS", value_name = "BOOL", num_args = 0..=1)]
    #[arg(default_missing_value = "true", help_heading = "Admin API")]
    pub(crate) admin_token_for_reads: Option<String>,
    /// Whether the console shows the messages and keys of every account to holders of the admin token. Each read is
    /// written to the audit log [default: false]
    #[arg(long, env = "HEADWATER_CONSOLE_MESSAGES", value_name = "BOOL", num_args = 0..=1)]
    #[arg(default_missing_value = "true", help_heading = "Admin API")]
    pub(crate) console_messages: Option<String>,
    /// PEM certificate chain that makes --http serve HTTPS only. Reloaded on change
    #[arg(long, env = "HEADWATER_HTTP_TLS_CERT_FILE", value_name = "FILE", help_heading = "Admin API")]
    pub(crate) http_tls_cert_file: Option<String>,
    /// PEM private key for --http-tls-cert-file. Reloaded on change
    #[arg(long, env = "HEADWATER_HTTP_TLS_KEY_FILE", value_name = "FILE", help_heading = "Admin API")]
    pub(crate) http_tls_key_file: Option<String>,
    /// Comma-separated NAME=HOST:PORT list of the nodes that bootstrap the cluster; must be identical on all of them at
    /// every start. A node that is not listed joins through any listed node that is still a member.
    /// Omit it for a single-node cluster
    #[arg(long, env = "HEADWATER_PEERS", value_name = "LIST", help_heading = "Cluster")]
    pub(crate) peers: Option<String>,
    /// Listen address for traffic between nodes [default: 127.0.0.1:6222]
    #[arg(long, env = "HEADWATER_CLUSTER_LISTEN", value_name = "HOST:PORT", help_heading = "Cluster")]
    pub(crate) cluster_listen: Option<String>,
    /// Address advertised to other nodes [default: this node's address in --peers, or --cluster-listen]
    #[arg(long, env = "HEADWATER_CLUSTER_ADVERTISE", value_name = "HOST:PORT", help_heading = "Cluster")]
    pub(crate) cluster_advertise: Option<String>,
    /// Longest network round trip between two nodes, from 200ms to 500ms. A higher value makes failover slower
    /// [default: 200ms]
    #[arg(long, env = "HEADWATER_MAX_ROUND_TRIP", value_name = "TIME", help_heading = "Cluster")]
    pub(crate) max_round_trip: Option<String>,
    /// Highest disk and wire format level that this node uses. The cluster adopts a level once every node supports it;
    /// after that no node can be downgraded to a build or setting below it [default: the highest that this build
    /// supports]
    #[arg(long, env = "HEADWATER_FORMAT_LEVEL", value_name = "LEVEL", allow_negative_numbers = true)]
    #[arg(help_heading = "Cluster")]
    pub(crate) format_level: Option<String>,
    /// File of shared secrets that authenticate nodes to each other, one per line; blank lines and # comments are
    /// skipped. Two nodes connect only if they have a secret in common. Reloaded on change
    #[arg(long, env = "HEADWATER_CLUSTER_SECRET_FILE", value_name = "FILE", help_heading = "Cluster security")]
    pub(crate) cluster_secret_file: Option<String>,
    /// PEM certificate chain for mutual TLS between nodes, valid for server and client use. Reloaded on change
    #[arg(long, env = "HEADWATER_CLUSTER_TLS_CERT_FILE", value_name = "FILE", help_heading = "Cluster security")]
    pub(crate) cluster_tls_cert_file: Option<String>,
    /// PEM private key for --cluster-tls-cert-file. Reloaded on change
    #[arg(long, env = "HEADWATER_CLUSTER_TLS_KEY_FILE", value_name = "FILE", help_heading = "Cluster security")]
    pub(crate) cluster_tls_key_file: Option<String>,
    /// PEM bundle of the CAs that sign the nodes' certificates. Reloaded on change
    #[arg(long, env = "HEADWATER_CLUSTER_TLS_CA_FILE", value_name = "FILE", help_heading = "Cluster security")]
    pub(crate) cluster_tls_ca_file: Option<String>,
    /// DNS name that every node's certificate must have; it need not resolve [default: peer.headwater.internal]
    #[arg(long, env = "HEADWATER_CLUSTER_TLS_NAME", value_name = "NAME", help_heading = "Cluster security")]
    pub(crate) cluster_tls_name: Option<String>,
    /// `required`, or `optional` to also accept nodes without TLS while a running cluster turns TLS on or off
    /// [default: required]
    #[arg(long, env = "HEADWATER_CLUSTER_TLS_MODE", value_name = "MODE", help_heading = "Cluster security")]
    pub(crate) cluster_tls_mode: Option<String>,
    /// File in which the node keeps the last valid content of its TLS, auth and admin token files, encrypted with the
    /// cluster secret. The node starts with that content if one of them is missing or invalid
    #[arg(long, env = "HEADWATER_SECRETS_BACKUP_FILE", value_name = "FILE", help_heading = "Cluster security")]
    pub(crate) secrets_backup_file: Option<String>,
    /// Data directory. Required with --config, --peers or --cluster-* [default: headwater-data]
    #[arg(long, env = "HEADWATER_STORE_DIR", value_name = "DIR", help_heading = "Storage")]
    pub(crate) store_dir: Option<String>,
    /// Directory for the write-ahead log, on a volume of its own. It must be outside --store-dir, and belong to this
    /// node alone. New messages are rejected when its volume has less than 160 MiB free [default: in --store-dir]
    #[arg(long, env = "HEADWATER_WAL_DIR", value_name = "DIR", help_heading = "Storage")]
    pub(crate) wal_dir: Option<String>,
    /// What to do if --wal-dir is set and the WAL is still in --store-dir: `fail`, `move` it at the start, or `keep` it
    /// there, as a new store then does too [default: fail]
    #[arg(long, env = "HEADWATER_EXISTING_WAL", value_name = "ACTION", help_heading = "Storage")]
    pub(crate) existing_wal: Option<String>,
    /// Reject new messages and streams when the store's file system has fewer free bytes than this; 0 disables the
    /// check [default: 167772160, or a quarter of the file system if that is less]
    #[arg(long, env = "HEADWATER_MIN_FREE_SPACE", value_name = "BYTES", allow_negative_numbers = true)]
    #[arg(help_heading = "Storage")]
    pub(crate) min_free_space: Option<String>,
    /// Reject new messages and streams when this node's file-backed replicas hold this many bytes of messages
    /// [default: no limit]
    #[arg(long, env = "HEADWATER_MAX_STORE_SIZE", value_name = "BYTES", allow_negative_numbers = true)]
    #[arg(help_heading = "Storage")]
    pub(crate) max_store_size: Option<String>,
    /// Bytes per second at which the scrubber checks stored messages for corruption; 0 disables scrubbing
    /// [default: 8388608]
    #[arg(long, env = "HEADWATER_SCRUB_RATE", value_name = "BYTES", allow_negative_numbers = true)]
    #[arg(help_heading = "Storage")]
    pub(crate) scrub_rate: Option<String>,
    /// Interval between the starts of two scrub passes, such as 12h [default: 24h]
    #[arg(long, env = "HEADWATER_SCRUB_EVERY", value_name = "TIME", help_heading = "Storage")]
    pub(crate) scrub_every: Option<String>,
    /// Bytes per second at which this node sends snapshots to replicas that catch up, in all transfers together; 0
    /// disables the limit [default: no limit]
    #[arg(long, env = "HEADWATER_SNAPSHOT_RATE", value_name = "BYTES", allow_negative_numbers = true)]
    #[arg(help_heading = "Storage")]
    pub(crate) snapshot_rate: Option<String>,
    /// Where new streams with storage type memory keep their messages: files, which outlive a restart of every replica,
    /// or memory [default: files]
    #[arg(long, env = "HEADWATER_MEMORY_STREAMS", value_name = "files|memory", help_heading = "Storage")]
    pub(crate) memory_streams: Option<String>,
    /// Reject a create, update or restore that would put a stream below this sync mode: always, interval or noWait. An
    /// in-memory stream counts as noWait. Set it on every node [default: no limit]
    #[arg(long, env = "HEADWATER_MIN_SYNC_MODE", value_name = "MODE", help_heading = "Limits")]
    pub(crate) min_sync_mode: Option<String>,
    /// Reject a create, update or restore that would put a stream below this many replicas, from 1 to 5. Set it on
    /// every node [default: no limit]
    #[arg(long, env = "HEADWATER_MIN_REPLICAS", value_name = "COUNT", allow_negative_numbers = true)]
    #[arg(help_heading = "Limits")]
    pub(crate) min_replicas: Option<String>,
    /// Memory that the node may use, in bytes or like 512MiB; above 70 % of it the node rejects requests that need
    /// more. 0 disables the limit [default: the cgroup's limit, or the machine's memory]
    #[arg(long, env = "HEADWATER_MEMORY_LIMIT", value_name = "SIZE", allow_negative_numbers = true)]
    #[arg(help_heading = "Limits")]
    pub(crate) memory_limit: Option<String>,
    /// Maximum message payload in bytes, up to 64 MiB [default: 1048576]
    // A negative number is parsed as a value, so that its error is reported together with the others.
    #[arg(long, env = "HEADWATER_MAX_PAYLOAD", value_name = "BYTES", allow_negative_numbers = true)]
    #[arg(help_heading = "Limits")]
    pub(crate) max_payload: Option<String>,
    /// Maximum number of client connections to this node; the file descriptor limit may lower it [default: 65536]
    #[arg(long, env = "HEADWATER_MAX_CONNECTIONS", value_name = "COUNT", allow_negative_numbers = true)]
    #[arg(help_heading = "Limits")]
    pub(crate) max_connections: Option<String>,
    /// Maximum number of streams in the cluster [default: 100000]
    #[arg(long, env = "HEADWATER_MAX_STREAMS", value_name = "COUNT", allow_negative_numbers = true)]
    #[arg(help_heading = "Limits")]
    pub(crate) max_streams: Option<String>,
    /// Maximum number of consumers of one stream [default: 1000000]
    #[arg(long, env = "HEADWATER_MAX_CONSUMERS", value_name = "COUNT", allow_negative_numbers = true)]
    #[arg(help_heading = "Limits")]
    pub(crate) max_consumers: Option<String>,
    /// Maximum number of subscriptions of one connection [default: 50000000]
    #[arg(long, env = "HEADWATER_MAX_SUBSCRIPTIONS", value_name = "COUNT", allow_negative_numbers = true)]
    #[arg(help_heading = "Limits")]
    pub(crate) max_subscriptions: Option<String>,
    /// Maximum number of message ids in the duplicate window of one stream [default: 500000000]
    #[arg(long, env = "HEADWATER_MAX_MESSAGE_IDS", value_name = "COUNT", allow_negative_numbers = true)]
    #[arg(help_heading = "Limits")]
    pub(crate) max_message_ids: Option<String>,
    /// Machine that this node runs on; replicas of a stream avoid sharing one
    #[arg(long, env = "HEADWATER_TOPOLOGY_HOST", value_name = "NAME", help_heading = "Placement")]
    pub(crate) topology_host: Option<String>,
    /// Availability zone that this node runs in; replicas of a stream avoid sharing one
    #[arg(long, env = "HEADWATER_TOPOLOGY_ZONE", value_name = "NAME", help_heading = "Placement")]
    pub(crate) topology_zone: Option<String>,
    /// Comma-separated tags that a stream's placement can require
    #[arg(long, env = "HEADWATER_TAGS", value_name = "LIST", help_heading = "Placement")]
    pub(crate) tags: Option<String>,
    /// What is rebalanced automatically: all (leaders and replicas), leaders or none; use the same value on every node
    /// [default: all]
    #[arg(long, env = "HEADWATER_BALANCE", value_name = "MODE", help_heading = "Placement")]
    pub(crate) balance: Option<String>,
    /// TOML file of other clusters that mirrors and sources may copy from, with their credentials. Reloaded on change
    #[arg(long, env = "HEADWATER_REMOTES_FILE", value_name = "FILE", help_heading = "Mirrors and sources")]
    pub(crate) remotes_file: Option<String>,
    /// Only nats-server's format can set these.
    #[arg(skip)]
    pub(crate) needs_tls13: NeedsTls13,
}

/// The ports that refuse TLS 1.2.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NeedsTls13 {
    pub(crate) clients: bool,
    pub(crate) websocket: bool,
    pub(crate) http: bool,
}

impl NodeArgs {
    /// Every setting that a file may hold, by its key.
    pub(super) fn fields(&mut self) -> [(&'static str, &mut Option<String>); 60] {
        let Self {
            config: _,
            needs_tls13: _,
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
            admin_token_file,
            admin_token_for_reads,
            console_messages,
            http_tls_cert_file,
            http_tls_key_file,
            cluster_secret_file,
            cluster_tls_cert_file,
            cluster_tls_key_file,
            cluster_tls_ca_file,
            cluster_tls_name,
            cluster_tls_mode,
            auth_file,
            remotes_file,
            tls_cert_file,
            tls_key_file,
            tls_ca_file,
            tls_handshake_first,
            websocket_listen,
            websocket_advertise,
            websocket_tls_cert_file,
            websocket_tls_key_file,
            websocket_tls_ca_file,
            websocket_no_tls,
            websocket_allowed_origins,
            websocket_same_origin,
            websocket_compression,
            websocket_no_auth_user,
            secrets_backup_file,
            max_payload,
            min_free_space,
            max_store_size,
            memory_limit,
            threads,
            max_streams,
            max_consumers,
            max_subscriptions,
            max_message_ids,
            max_connections,
            scrub_rate,
            scrub_every,
            snapshot_rate,
            memory_streams,
            min_sync_mode,
            min_replicas,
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
            ("wal-dir", wal_dir),
            ("existing-wal", existing_wal),
            ("client-advertise", client_advertise),
            ("cluster-advertise", cluster_advertise),
            ("admin-token-file", admin_token_file),
            ("admin-token-for-reads", admin_token_for_reads),
            ("console-messages", console_messages),
            ("http-tls-cert-file", http_tls_cert_file),
            ("http-tls-key-file", http_tls_key_file),
            ("cluster-secret-file", cluster_secret_file),
            ("cluster-tls-cert-file", cluster_tls_cert_file),
            ("cluster-tls-key-file", cluster_tls_key_file),
            ("cluster-tls-ca-file", cluster_tls_ca_file),
            ("cluster-tls-name", cluster_tls_name),
            ("cluster-tls-mode", cluster_tls_mode),
            ("auth-file", auth_file),
            ("remotes-file", remotes_file),
            ("tls-cert-file", tls_cert_file),
            ("tls-key-file", tls_key_file),
            ("tls-ca-file", tls_ca_file),
            ("tls-handshake-first", tls_handshake_first),
            ("websocket-listen", websocket_listen),
            ("websocket-advertise", websocket_advertise),
            ("websocket-tls-cert-file", websocket_tls_cert_file),
            ("websocket-tls-key-file", websocket_tls_key_file),
            ("websocket-tls-ca-file", websocket_tls_ca_file),
            ("websocket-no-tls", websocket_no_tls),
            ("websocket-allowed-origins", websocket_allowed_origins),
            ("websocket-same-origin", websocket_same_origin),
            ("websocket-compression", websocket_compression),
            ("websocket-no-auth-user", websocket_no_auth_user),
            ("secrets-backup-file", secrets_backup_file),
            ("max-payload", max_payload),
            ("min-free-space", min_free_space),
            ("max-store-size", max_store_size),
            ("memory-limit", memory_limit),
            ("threads", threads),
            ("max-streams", max_streams),
            ("max-consumers", max_consumers),
            ("max-subscriptions", max_subscriptions),
            ("max-message-ids", max_message_ids),
            ("max-connections", max_connections),
            ("scrub-rate", scrub_rate),
            ("scrub-every", scrub_every),
            ("snapshot-rate", snapshot_rate),
            ("memory-streams", memory_streams),
            ("min-sync-mode", min_sync_mode),
            ("min-replicas", min_replicas),
            ("format-level", format_level),
            ("topology-host", topology_host),
            ("topology-zone", topology_zone),
            ("tags", tags),
            ("balance", balance),
            ("max-round-trip", max_round_trip),
        ]
    }
}

/// Keys that may hold `true` or `false` without quotes.
pub(super) const SWITCHES: [&str; 6] = [
    "admin-token-for-reads",
    "console-messages",
    "tls-handshake-first",
    "websocket-no-tls",
    "websocket-same-origin",
    "websocket-compression",
];

/// Keys that may hold a list.
pub(super) const LISTS: [&str; 3] = ["peers", "tags", "websocket-allowed-origins"];

/// Keys that hold a number.
pub(super) const NUMBERS: [&str; 14] = [
    "threads",
    "min-replicas",
    "memory-limit",
    "max-streams",
    "max-consumers",
    "max-subscriptions",
    "max-message-ids",
    "max-connections",
    "max-payload",
    "max-store-size",
    "min-free-space",
    "scrub-rate",
    "snapshot-rate",
    "format-level",
];
