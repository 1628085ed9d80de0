//! `GET /v1/memory`: the memory of every connected node, and this node's count limits.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use headwater_admin::wire::{MemoryPressure, MemoryReport, NodeMemory};
use headwater_core::catalog::NodeEntry;
use headwater_core::memory::{Limit, Pressure, Reading};

use crate::meta::Meta;
use crate::store::memory::Memory;

pub(crate) async fn get(State(memory): State<Arc<Memory>>, State(meta): State<Arc<Meta>>) -> Json<MemoryReport> {
    let entry = |node: &NodeEntry| Some((node.name.as_str().to_owned(), describe(memory.reading_of(node.id())?)));
    Json(MemoryReport {
        nodes: meta.read(|catalog| catalog.nodes().filter_map(entry).collect()),
        limits: Limit::ALL.map(|limit| (limit.label().to_owned(), memory.budget().limits().max(limit))).into(),
    })
}

pub(crate) fn describe(Reading { pressure, used, limit, rejections }: Reading) -> NodeMemory {
    let pressure = match pressure {
        Pressure::Normal => MemoryPressure::Normal,
        Pressure::Elevated => MemoryPressure::Elevated,
        Pressure::High => MemoryPressure::High,
        Pressure::Critical => MemoryPressure::Critical,
    };
    NodeMemory { used_bytes: used, limit_bytes: (limit != u64::MAX).then_some(limit), pressure, rejections }
}
