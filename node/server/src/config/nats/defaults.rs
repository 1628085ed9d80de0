//! The addresses, the name and the store of a node whose configuration does not set them.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use headwater_nats_config::{Report, Settings};
use headwater_storage::disk::real_disk;
use headwater_storage::hard_state::HardState;

use crate::config::NodeArgs;
use crate::config::file::{DEFAULT_NAME, expand_homes};

const ANY_HOST: &str = "0.0.0.0";
const UNUSED: &str = "127.0.0.1:0";

/// Fills in the defaults. Returns the store's directory if it has a random name, which no later start could find.
pub(super) fn fill(args: &mut NodeArgs, settings: &Settings, report: &mut Report) -> Option<PathBuf> {
    expand_homes(args, &mut report.errors);
    let port_of = |name| settings.parsed::<i32>(name).map(|port| port.max(0));
    let (host, port) = (settings.text("host").unwrap_or(ANY_HOST), port_of("port").unwrap_or(4222));
    if args.listen.is_none() || settings.get("host").or(settings.get("port")).is_some() {
        args.listen = Some(join(host, port));
    }
    add_port(&mut args.client_advertise, port);
    if let Some(port) = port_of("http-port") {
        args.http = Some(join(settings.text("http-host").unwrap_or(host), port));
    }
    if let Some(port) = port_of("websocket-port") {
        args.websocket_listen = Some(join(settings.text("websocket-host").unwrap_or(ANY_HOST), port));
        if args.websocket_advertise.as_deref() != Some("none") {
            add_port(&mut args.websocket_advertise, port);
        }
    }
    let cluster_port = port_of("cluster-port");
    if let Some(port) = cluster_port {
        let listen = join(settings.text("cluster-host").unwrap_or(ANY_HOST), port);
        if args.peers.is_none() && listen.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_unspecified()) {
            args.cluster_advertise.get_or_insert_with(|| join(&own_host(settings), port));
        }
        add_port(&mut args.cluster_advertise, port);
        args.cluster_listen = Some(listen);
    }
    args.http.get_or_insert_with(|| UNUSED.to_owned());
    args.cluster_listen.get_or_insert_with(|| UNUSED.to_owned());

    let name = args.name.clone().unwrap_or_else(|| match cluster_port {
        None => DEFAULT_NAME.to_owned(),
        Some(0) => format!("n{:08x}", rand::random::<u32>()),
        Some(port) => format!("{:.57}-{port}", host_name()),
    });
    let is_disposable = args.store_dir.is_none() && (port == 0 || cluster_port == Some(0));
    let store = PathBuf::from(&*args.store_dir.get_or_insert_with(|| {
        let port = if is_disposable { format!("{:016x}", rand::random::<u64>()) } else { port.to_string() };
        temporary_store(&format!("headwater-{name}-{port}{}", cluster_port.map_or("", |_| "-cluster")), report)
    }));
    // A new container has a new host name. An unreadable hard state is reported when the store opens.
    let owner = HardState::load(&*real_disk(), &store).ok().flatten().map(|state| state.node_name);
    if owner.is_none() && has_nats_streams(&store) {
        report.errors.push(format!(
            "{} holds streams of nats-server, whose files Headwater cannot read: use another store directory, and \
             copy them with `headwater migrate`",
            store.display()
        ));
    }
    let (below, device) = (store.join("jetstream"), |path: &Path| path.metadata().ok().map(|found| found.dev()));
    if device(&below).is_some_and(|own| Some(own) != device(&store)) {
        report.warnings.push(format!(
            "the volume at {} stays empty, because Headwater writes to {} itself: mount the volume there",
            below.display(),
            store.display()
        ));
    }
    args.name.get_or_insert(owner.unwrap_or(name));
    is_disposable.then_some(store)
}

fn join(host: &str, port: i32) -> String {
    if host.contains(':') && !host.starts_with('[') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn add_port(address: &mut Option<String>, port: i32) {
    if let Some(host) = address.as_mut().filter(|it| !it.contains(':') || it.parse::<IpAddr>().is_ok()) {
        *host = join(host, port);
    }
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// The local address that leads to the routes, or the host's name while those do not resolve.
fn own_host(settings: &Settings) -> String {
    let local = |route: &str| {
        let to = route.to_socket_addrs().ok()?.min_by_key(SocketAddr::is_ipv6)?;
        // Connecting a UDP socket sends nothing.
        let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
        socket.connect(to).and_then(|()| socket.local_addr()).ok().map(|address| address.ip())
    };
    super::routes(settings)
        .filter_map(local)
        .min_by_key(IpAddr::is_loopback)
        .map_or_else(host_name, |ip| ip.to_string())
}

fn temporary_store(name: &str, report: &mut Report) -> String {
    let path = std::env::temp_dir().join(name);
    let shown = path.display().to_string();
    if path.symlink_metadata().is_ok_and(|found| found.uid() != rustix::process::geteuid().as_raw()) {
        report.errors.push(format!("{shown} belongs to another user: choose a store directory with -sd"));
    }
    report.warnings.push(format!("the store is in the temporary directory {shown}: set -sd or store_dir to keep it"));
    shown
}

fn has_nats_streams(store: &Path) -> bool {
    let list = |directory: PathBuf| directory.read_dir().into_iter().flatten().flatten();
    let mut accounts = list(store.join("jetstream")).chain(list(store.to_owned()));
    accounts.any(|account| list(account.path().join("streams")).any(|stream| stream.path().join("meta.inf").exists()))
}
