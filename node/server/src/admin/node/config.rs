//! `GET /v1/config`: the settings that this node runs with, and the state of its reloadable files.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use headwater_admin::loaded_config::{LoadedConfig, LoadedFiles};
use headwater_host::watched_files::Watched;

use crate::config::NodeConfig;
use crate::store::space::Space;

pub(crate) async fn get(State(config): State<Arc<NodeConfig>>, State(space): State<Arc<Space>>) -> Json<LoadedConfig> {
    Json(LoadedConfig {
        max_payload: config.max_payload,
        min_free_space: config.min_free_space.or_else(|| Some(space.report()?.min_free_bytes)),
        scrub_rate: config.scrub_rate,
        scrub_every_seconds: config.scrub_every.as_secs(),
        format_level: config.format_level.get(),
        auth_revision: config.credentials.as_ref().and_then(|file| file.now().revision()).unwrap_or(0),
        files: files(&config),
    })
}

/// The number of file sets whose content on disk was rejected.
pub(crate) fn reload_errors(config: &NodeConfig) -> usize {
    files(config).iter().filter(|files| files.reload_error.is_some()).count()
}

fn files(config: &NodeConfig) -> Vec<LoadedFiles> {
    let files = [
        config.admin_tokens.as_ref().map(Watched::report),
        config.cluster_secret.as_ref().map(Watched::report),
        config.credentials.as_ref().map(Watched::report),
        config.tls.as_ref().map(Watched::report),
        config.websocket_tls.as_ref().map(Watched::report),
        config.admin_port.tls.as_ref().map(Watched::report),
        config.peer_tls.as_ref().map(|tls| tls.files.report()),
        config.remotes.as_ref().map(Watched::report),
    ];
    files.into_iter().flatten().collect()
}
