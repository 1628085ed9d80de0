//! The routes. A handler names the components that it uses as `State` arguments.

use std::sync::Arc;

use axum::Router;
use axum::extract::FromRef;
use axum::http::{Method, StatusCode, Uri};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, delete, get, post, put};
use headwater_broker::Broker;
use headwater_transport::NodeTransport;

use super::LEADERSHIP_TRANSFER;
use super::cluster::fence::Fences;
use super::cluster::nodes::NodeAdmin;
use super::cluster::replace_check::ReplaceChecker;
use super::cluster::{fence, nodes, recover, replace_check, topology};
use super::console::{self, Console, Leaders, Sampler};
use super::http::error::Refusal;
use super::http::large_pages::{PageTurns, in_turn};
use super::http::relay::AdminRelay;
use super::monitoring::health::Probes;
use super::monitoring::jsz::Jsz;
use super::monitoring::metrics::node::NodeMetrics;
use super::monitoring::metrics::store::StoreMetrics;
use super::monitoring::monitor::Varz;
use super::monitoring::{clients, health, jsz, metrics, monitor, routes};
use super::node::maintenance::MaintenanceMode;
use super::node::recovery::Reporter;
use super::node::{config, control, history, maintenance, memory, recovery, restart_check};
use super::streams::consumer_api::AdminConsumers;
use super::streams::steps::Steps;
use super::streams::{backup, catalog, consumer_api, list, losses, pause, removals, steps};
use crate::cluster::balance::holds::Holds;
use crate::cluster::regroup::ForcedRecovery;
use crate::config::NodeConfig;
use crate::jetstream::backup::Backups;
use crate::jetstream::client_api::ApiStats;
use crate::jetstream::stream_catalog::StreamCatalog;
use crate::meta::Meta;
use crate::meta::accounts::Accounts;
use crate::meta::formats::Formats;
use crate::meta::nodes::Nodes;
use crate::shard::LocalStreams;
use crate::shard::catch_up::CatchUp;
use crate::store::memory::Memory;
use crate::store::space::Space;

/// Private, so that no handler can ask for all of it.
#[derive(Clone)]
struct Shared(Arc<Handlers>);

macro_rules! extractable {
    ($($field:ident: $component:ty,)*) => {
        /// The components that handlers can extract.
        pub(crate) struct Handlers {
            $(pub(crate) $field: $component,)*
        }

        $(impl FromRef<Shared> for $component {
            fn from_ref(shared: &Shared) -> Self {
                Self::clone(&shared.0.$field)
            }
        })*
    };
}

extractable! {
    config: Arc<NodeConfig>,
    space: Arc<Space>,
    memory: Arc<Memory>,
    transport: NodeTransport,
    broker: Broker,
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
    accounts: Arc<Accounts>,
    holds: Arc<Holds>,
    formats: Arc<Formats>,
    streams: Arc<LocalStreams>,
    catch_up: Arc<CatchUp>,
    forced_recovery: Arc<ForcedRecovery>,
    backups: Arc<Backups>,
    api_stats: Arc<ApiStats>,
    stream_catalog: Arc<StreamCatalog>,
    admin_consumers: Arc<AdminConsumers>,
    fences: Arc<Fences>,
    probes: Arc<Probes>,
    jsz: Arc<Jsz>,
    maintenance: Arc<MaintenanceMode>,
    node_metrics: Arc<NodeMetrics>,
    store_metrics: Arc<StoreMetrics>,
    varz: Arc<Varz>,
    node_admin: Arc<NodeAdmin>,
    reporter: Arc<Reporter>,
    admin_relay: Arc<AdminRelay>,
    replace_checker: Arc<ReplaceChecker>,
    steps: Arc<Steps>,
    console: Arc<Console>,
    sampler: Arc<Sampler>,
    console_leaders: Arc<Leaders>,
}

pub(crate) fn build(handlers: Arc<Handlers>) -> Router {
    let stream = "/v1/streams/{account}/{name}";
    let turns = PageTurns::new(&handlers.config.budget);
    let large = |page: MethodRouter<Shared>| page.layer(from_fn_with_state(turns.for_another_route(), in_turn));
    Router::new()
        .route("/", get(monitor::index))
        .route("/livez", get(health::livez))
        .route("/healthz", get(health::healthz))
        .route("/readyz", get(health::readyz))
        .route("/metrics", large(get(metrics::get)))
        .route("/varz", get(monitor::varz))
        .route("/jsz", large(get(jsz::get)))
        .route("/connz", large(get(clients::connz)))
        .route("/subsz", large(get(clients::subsz)))
        .route("/subscriptionsz", large(get(clients::subsz)))
        .route("/accountz", get(clients::accountz))
        .route("/accstatz", get(clients::accstatz))
        .route("/routez", large(get(routes::routez)))
        .route("/leafz", get(routes::leafz))
        .route("/gatewayz", get(routes::gatewayz))
        .route("/ui", get(console::assets::get))
        .route("/ui/", get(console::assets::remove_slash))
        .route("/ui/{file}", get(console::assets::get))
        .route("/ui/api/view", large(get(console::get_view)))
        .route("/ui/api/sample", large(get(console::get_sample)))
        .route("/ui/api/stream", get(console::stream::get))
        .route("/ui/api/consumers", get(console::consumers::get))
        .route("/ui/api/connections", get(console::connections::get))
        .route("/ui/api/messages", get(console::browser::messages))
        .route("/ui/api/keys", get(console::browser::keys))
        .route("/v1/server", get(monitor::server))
        .route("/v1/config", get(config::get))
        .route("/v1/reload", post(control::reload))
        .route("/v1/clients/{cid}/kick", post(control::kick))
        .route("/v1/memory", get(memory::get))
        .route("/v1/recovery", large(get(recovery::get)))
        .route("/v1/recovery/history", get(history::list))
        .route("/v1/recovery/history/{account}/{name}", get(history::get))
        .route("/v1/restart-check", get(restart_check::get))
        .route("/v1/fence", post(fence::post))
        .route(LEADERSHIP_TRANSFER, post(steps::leadership::post))
        .route("/v1/groups/{id}/recover", post(recover::post))
        .route("/v1/maintenance", post(maintenance::post))
        .route("/v1/balance/pause", post(topology::pause))
        .route("/v1/topology", get(topology::get))
        .route("/v1/nodes/{name}/topology", put(topology::put))
        .route("/v1/nodes", get(nodes::list))
        .route("/v1/nodes/{name}", get(nodes::get).delete(nodes::forget))
        .route("/v1/nodes/{name}/leave", post(nodes::leave))
        .route("/v1/nodes/{name}/replace-check", get(replace_check::get))
        .route("/v1/nodes/{name}/stay", post(nodes::stay))
        .route("/v1/streams", large(get(list::get)))
        .route(stream, get(catalog::get).put(catalog::put).delete(catalog::delete))
        .route(&format!("{stream}/pause"), put(pause::put))
        .route(&format!("{stream}/removals"), get(removals::get))
        .route(&format!("{stream}/losses"), delete(losses::delete))
        .route(&format!("{stream}/losses/unsynced"), delete(losses::delete_unsynced))
        .route(&format!("{stream}/durability/step"), post(steps::durability::post))
        .route(
            "/v1/streams/{account}/{name}/consumers/{consumer}",
            get(consumer_api::get).put(consumer_api::put).delete(consumer_api::delete),
        )
        .route("/v1/consumers", large(get(consumer_api::list)))
        .route("/v1/inventory", large(get(backup::inventory)))
        .route(&format!("{stream}/backup"), post(backup::pin))
        .route(&format!("{stream}/restore"), get(backup::restore_status).post(backup::restore))
        .route("/v1/transfers/{id}", get(backup::keep_alive).delete(backup::close))
        .route("/v1/transfers/{id}/image/{offset}", get(backup::image))
        .route("/v1/transfers/{id}/messages/{from}/{through}", get(backup::messages))
        .route("/v1/transfers/{id}/archive/{offset}", put(backup::write))
        .route("/v1/transfers/{id}/commit", post(backup::commit))
        .fallback(unknown)
        .method_not_allowed_fallback(wrong_method)
        .with_state(Shared(handlers))
}

pub(super) async fn unknown(uri: Uri) -> Response {
    // Not the code `not_found`, which means that a stream or node does not exist.
    Refusal::new(StatusCode::NOT_FOUND, "no_such_path", format!("there is nothing at {}", uri.path())).into_response()
}

async fn wrong_method(method: Method, uri: Uri) -> Response {
    Refusal::new(StatusCode::METHOD_NOT_ALLOWED, "wrong_method", format!("{} does not take {method}", uri.path()))
        .into_response()
}
