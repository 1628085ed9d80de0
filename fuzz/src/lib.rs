//! Fuzz targets for the decoders of bytes that come from a disk or a network.
//!
//! A target takes arbitrary bytes. It must not panic, overflow, hang or use much memory, and a decoded value must
//! survive a round trip. Where a checksum would reject nearly every input, the target inserts the right one, so that
//! the code after the check is reached. `fuzz/run` runs targets under libFuzzer. `tests/seeds.rs` runs each on its
//! seeds and a few thousand mutations of them, as part of the ordinary tests.

mod access;
mod archive;
mod blocks;
mod catalogue;
mod client;
mod consumer;
mod copy;
mod erasure;
mod files;
mod frame;
mod input;
mod nats_archive;
mod nats_config;
mod peers;
mod requests;
mod sample;
mod stream;
mod text;
mod wal;
mod websocket;

/// One decoder, or a few that read the same bytes.
pub struct Target {
    /// Its name on the command line.
    pub name: &'static str,
    /// What it decodes.
    pub about: &'static str,
    /// Valid encoded values, from which the fuzzer starts.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Runs the target on one input.
    ///
    /// Panics if the decoder does, or if it contradicts itself.
    pub run: fn(&[u8]),
}

/// All targets.
pub const TARGETS: &[Target] = &[
    Target {
        name: "client",
        about: "client operations, in one piece and in several",
        seeds: client::seeds,
        run: client::run,
    },
    Target {
        name: "websocket",
        about: "WebSocket upgrades and frames, in one piece and in several",
        seeds: websocket::seeds,
        run: headwater::decoders::websocket,
    },
    Target { name: "archive", about: "uploaded stream archives", seeds: archive::seeds, run: archive::run },
    Target {
        name: "nats-archive",
        about: "uploaded archives in nats-server's format, restored and backed up again",
        seeds: nats_archive::seeds,
        run: nats_archive::run,
    },
    Target { name: "copy-batch", about: "batches of copied messages", seeds: copy::seeds, run: copy::run },
    Target { name: "headers", about: "header blocks", seeds: text::header_seeds, run: text::headers },
    Target {
        name: "subjects",
        about: "subjects, filter sets, interest, API routes, ack subjects, replies of fast batches",
        seeds: text::subject_seeds,
        run: text::subjects,
    },
    Target {
        name: "scalars",
        about: "durations, times, ack payloads, TTLs",
        seeds: text::scalar_seeds,
        run: text::scalars,
    },
    Target {
        name: "requests",
        about: "CONNECT, JetStream API bodies, pulls, direct gets, and their rules",
        seeds: requests::seeds,
        run: requests::run,
    },
    Target { name: "frame", about: "frames and the scan for them", seeds: frame::seeds, run: frame::run },
    Target {
        name: "stream-log",
        about: "frames of every kind, applied to a stream",
        seeds: stream::log_seeds,
        run: stream::log,
    },
    Target { name: "stream-image", about: "the image of a stream", seeds: stream::image_seeds, run: stream::image },
    Target {
        name: "consumer-ops",
        about: "consumer operations, applied",
        seeds: consumer::op_seeds,
        run: consumer::ops,
    },
    Target {
        name: "consumer-image",
        about: "the image of a stream's consumers",
        seeds: consumer::image_seeds,
        run: consumer::image,
    },
    Target {
        name: "catalogue",
        about: "catalog entries, applied, and its image",
        seeds: catalogue::seeds,
        run: catalogue::run,
    },
    Target { name: "files", about: "checkpoints, hard state, replica files", seeds: files::seeds, run: files::run },
    Target { name: "wal", about: "WAL segments: scan, open, read, write", seeds: wal::seeds, run: wal::run },
    Target {
        name: "blocks",
        about: "block files and their checkpoint: open, read, write",
        seeds: blocks::seeds,
        run: blocks::run,
    },
    Target {
        name: "erasure",
        about: "the records of pending and finished erasures",
        seeds: erasure::seeds,
        run: erasure::run,
    },
    Target {
        name: "inspect",
        about: "a store with any files, as text",
        seeds: files::inspect_seeds,
        run: files::inspect,
    },
    Target {
        name: "transport",
        about: "frames of a link between nodes, and the handshake",
        seeds: peers::transport_seeds,
        run: peers::transport,
    },
    Target {
        name: "raft",
        about: "Raft messages, heartbeats, log entries, the header of a snapshot",
        seeds: peers::raft_seeds,
        run: peers::raft,
    },
    Target {
        name: "broker",
        about: "interest and routed messages between nodes",
        seeds: peers::broker_seeds,
        run: peers::broker,
    },
    Target {
        name: "calls",
        about: "forwarded publishes, acks, API calls, admin bodies; snapshot marks",
        seeds: peers::call_seeds,
        run: peers::calls,
    },
    Target {
        name: "auth-file",
        about: "auth files and their permissions",
        seeds: access::auth_seeds,
        run: access::auth,
    },
    Target {
        name: "nats-config",
        about: "nats-server's flags and configuration files",
        seeds: nats_config::seeds,
        run: nats_config::run,
    },
    Target {
        name: "login",
        about: "client certificates, nkeys and signatures",
        seeds: access::login_seeds,
        run: access::login,
    },
    Target {
        name: "system",
        about: "requests to the system account",
        seeds: access::system_seeds,
        run: headwater::decoders::system,
    },
];
