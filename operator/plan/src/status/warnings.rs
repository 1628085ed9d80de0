//! Conditions that warn of scarce resources, a failing origin or a mistaken subject.
//! They are present only while true, and do not affect `Ready`.

use headwater_crds::conditions::Warning;
use headwater_crds::{Condition, StreamCluster, StreamStatus};
use headwater_protocol::subject::likely_mistake;

use crate::Now;
use crate::conditions::{raised, raised_on};
use crate::tenancy::has_local_operator;
use crate::wire::NodeResources;

/// The warnings for a cluster or a stream on `nodes`. `max_bytes` is the stream's.
pub fn resource_warnings(
    nodes: &[(&str, NodeResources)],
    max_bytes: Option<u64>,
    generation: i64,
    previous: &[Condition],
    now: Now,
) -> Vec<Condition> {
    let condition = |(warning, reason, message): (Warning, &str, Option<String>)| {
        Some(raised(warning, reason, message?, generation, previous, now))
    };
    let candidates = [
        (Warning::MemoryPressure, "NearMemoryLimit", memory(nodes)),
        (Warning::VolumeTooSmall, "MaxBytesExceedsVolume", max_bytes.and_then(|max| volume(nodes, max))),
    ];
    candidates.into_iter().filter_map(condition).collect()
}

/// The warning for a stream that cannot copy from one of its origins.
pub fn copy_warning(status: &StreamStatus, previous: &[Condition], now: Now) -> Option<Condition> {
    let mut failing = status.mirror.iter().chain(&status.sources).filter_map(|each| Some((each, each.error.as_ref()?)));
    let (origin, error) = failing.next()?;
    let place = origin.remote.as_ref().map(|remote| format!(" at remote {remote}")).unwrap_or_default();
    let others = if failing.next().is_some() { "; see status.sources for more" } else { "" };
    let is_mirror = status.mirror.as_ref().is_some_and(|mirror| mirror.error.is_some());
    let field = if is_mirror { "spec.mirror" } else { "spec.sources" };
    let message = format!("cannot copy from {}{place}: {error}; check {field} and that origin{others}", origin.name);
    Some(raised(Warning::CopyFailing, "OriginError", message, status.observed_generation.unwrap_or(0), previous, now))
}

/// The warning for the first of an object's subjects that probably matches less than its author means.
pub fn subject_warning<'a>(
    subjects: impl IntoIterator<Item = &'a str>,
    generation: i64,
    previous: &[Condition],
    now: Now,
) -> Option<Condition> {
    let message = subjects.into_iter().find_map(likely_mistake)?;
    Some(raised(Warning::LiteralSubject, "CommaOrWildcardInToken", message, generation, previous, now))
}

/// The warning for a cluster whose `allowedNamespaces` do not work as its administrator expects.
pub fn sharing_warning(cluster: &StreamCluster, now: Now) -> Option<Condition> {
    if cluster.spec.allowed_namespaces.is_empty() || !has_local_operator(cluster) {
        return None;
    }
    let message = "spec.allowedNamespaces has no effect, because this cluster's operator watches only one namespace; \
                   replace it with an operator without watch.namespace";
    Some(raised_on(cluster, Warning::SharingIncomplete, "NamespacesNotWatched", message.to_owned(), now))
}

fn memory(nodes: &[(&str, NodeResources)]) -> Option<String> {
    let warnings: Vec<String> = nodes.iter().filter_map(|(name, node)| node.memory.warning(name)).collect();
    (!warnings.is_empty()).then(|| format!("{}; raise the limit or remove data", warnings.join("; ")))
}

fn volume(nodes: &[(&str, NodeResources)], max_bytes: u64) -> Option<String> {
    let (capacity, name) = nodes.iter().filter_map(|(name, node)| Some((node.store_capacity_bytes?, name))).min()?;
    (max_bytes > capacity).then(|| {
        format!(
            "maxBytes is {max_bytes}, but the volume of {name} holds {capacity} bytes and will be full first; lower maxBytes or enlarge the volume"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{MemoryPressure, NodeMemory};

    fn node(pressure: MemoryPressure, capacity: u64) -> NodeResources {
        let memory = NodeMemory { used_bytes: 1, limit_bytes: Some(256 << 20), pressure, rejections: 0 };
        NodeResources { memory, store_capacity_bytes: Some(capacity) }
    }

    #[test]
    fn subjects_that_are_joined_by_a_comma_raise_a_warning() {
        let warning = |subjects: [&str; 2]| subject_warning(subjects, 1, &[], Now::from_unix_ms(0));
        assert_eq!(warning(["a.*", "b.>"]), None);
        let raised = warning(["a.*", "b.*,c.*"]).unwrap();
        assert!(raised.r#type == "LiteralSubject" && raised.message.starts_with("\"b.*,c.*\" is one subject"));
    }

    #[test]
    fn warnings_name_the_node_and_last_as_long_as_their_cause() {
        let nodes = [("n1", node(MemoryPressure::Elevated, 100)), ("n2", node(MemoryPressure::High, 900))];
        let first = resource_warnings(&nodes, Some(101), 1, &[], Now::from_unix_ms(0));
        assert!(first[0].message.starts_with("n2 is near its memory limit of 256 MiB"), "{first:?}");
        assert!(first[1].message.starts_with("maxBytes is 101, but the volume of n1 holds 100"), "{first:?}");
        let later = Now::from_unix_ms(60_000);
        assert_eq!(resource_warnings(&nodes, Some(101), 1, &first, later), first);
        assert_eq!(resource_warnings(&nodes[..1], Some(100), 1, &first, later), []);
    }
}
