//! Compares `storage.size` or `storage.wal.size` with what each PVC requests and with what its volume holds.
//!
//! A volume never shrinks, and Kubernetes lowers a request only to a size above the volume's capacity. A smaller
//! `storage.size` is therefore a warning and not a problem: it must be possible to take back an expansion that failed.

use std::cmp::Ordering;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition};

use headwater_crds::ClusterReason;
use headwater_crds::cluster::{Quantity, WAL_VOLUME};
use headwater_crds::conditions::Warning;

use super::{Change, VolumePlan, VolumeStep, VolumeView, name};
use crate::Now;

/// How long an online file system resize may take (ms).
const RESIZE_MS: i64 = 120_000;
/// What the WAL grows to, however few messages are stored: eleven segments of 64 MiB.
const WAL_BYTES: u64 = 704 << 20;

/// A quantity of bytes, and how it is written.
#[derive(Clone, Copy)]
struct Size<'a> {
    bytes: u64,
    text: &'a str,
}

impl<'a> Size<'a> {
    fn new(text: &'a str) -> Option<Self> {
        // The API server writes a fraction of a byte, as in 1.1Gi, in thousandths.
        let bytes = match text.strip_suffix('m') {
            Some(thousandths) => thousandths.parse::<u64>().ok()? / 1_000,
            None => Quantity::from(text).bytes().ok()?,
        };
        Some(Self { bytes, text })
    }

    fn requested(pvc: &'a PersistentVolumeClaim) -> Option<Self> {
        Self::new(&pvc.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")?.0)
    }

    /// `None` until the PVC is bound.
    fn capacity(pvc: &'a PersistentVolumeClaim) -> Option<Self> {
        Self::new(&pvc.status.as_ref()?.capacity.as_ref()?.get("storage")?.0)
    }
}

/// The field with the size of the volume or the PVC that has this name.
fn field_of(name: &str) -> &'static str {
    if name.split('-').next() == Some(WAL_VOLUME) { "storage.wal.size" } else { "storage.size" }
}

pub(super) fn decide(view: &VolumeView<'_>, wanted: &str, pvcs: &[&PersistentVolumeClaim], plan: &mut VolumePlan) {
    let Some(wanted) = Size::new(wanted) else { return };
    // The largest volume first, so that a warning names the size that suits all of them.
    let mut pvcs = pvcs.to_vec();
    pvcs.sort_by_key(|pvc| std::cmp::Reverse(Size::requested(pvc).map(|size| size.bytes)));
    for pvc in &pvcs {
        decide_one(pvc, wanted, view.now, plan);
    }
}

/// Warns if the volume that holds the WAL is too small for it.
pub(super) fn check_wal_fits(volume: &str, wanted: &str, pvcs: &[&PersistentVolumeClaim], plan: &mut VolumePlan) {
    let (Some(wanted), field) = (Size::new(wanted), field_of(volume)) else { return };
    let smallest = pvcs.iter().map(|pvc| Size::capacity(pvc).map_or(0, |size| size.bytes)).min();
    // Publishes are rejected unless 160 MiB stay free, and on the WAL's own volume no removal frees any.
    let needed = if volume == WAL_VOLUME { 1 << 30 } else { WAL_BYTES };
    if smallest.unwrap_or(0).max(wanted.bytes) < needed {
        let why = format!(
            "{field} is {}, but the WAL alone grows to 704Mi, so a volume can fill up however few messages it holds; \
             set {field} to at least 1Gi",
            wanted.text
        );
        plan.warnings.push((Warning::VolumeTooSmall, "WalExceedsVolume", why));
    }
}

fn decide_one(pvc: &PersistentVolumeClaim, wanted: Size<'_>, now: Now, plan: &mut VolumePlan) {
    let Some(requested) = Size::requested(pvc) else { return };
    let (name, size, field) = (name(pvc), wanted.text.to_owned(), field_of(name(pvc)));
    let short_of = |size: Size<'_>| Size::capacity(pvc).filter(|capacity| capacity.bytes < size.bytes);
    match (wanted.bytes.cmp(&requested.bytes), short_of(requested)) {
        // Only a bound PVC can be resized.
        (Ordering::Greater, _) if Size::capacity(pvc).is_some() => {
            plan.steps.push(VolumeStep::new(pvc, Change::Grow { size }));
        }
        (Ordering::Greater, _) | (Ordering::Equal, None) => {}
        (Ordering::Equal, Some(capacity)) => {
            if let Some(why) = why_not_expanded(pvc, capacity, now) {
                plan.stall(ClusterReason::VolumeProblem, format!("{field}: the volume {name} {why}"));
            }
        }
        (Ordering::Less, Some(capacity)) if wanted.bytes > capacity.bytes => {
            plan.steps.push(VolumeStep::new(pvc, Change::Reduce { size }));
        }
        (Ordering::Less, Some(capacity)) if wanted.bytes == capacity.bytes => {
            let why = format!(
                "the volume {name} holds {size}, but its PVC still requests {0}, and Kubernetes cannot withdraw an \
                 expansion. Nothing waits for it. To request less, set {field} between {size} and {0}",
                requested.text
            );
            plan.warnings.push((Warning::StorageSizeIgnored, "ExpansionPending", why));
        }
        (Ordering::Less, capacity) => {
            let why = format!(
                "{field} is {size}, but the volume {name} has {0} and cannot shrink; set {field} to {0}",
                capacity.unwrap_or(requested).text
            );
            plan.warnings.push((Warning::StorageSizeIgnored, "VolumesCannotShrink", why));
        }
    }
}

/// Why an expansion that was requested does not finish by itself, if Kubernetes says so.
fn why_not_expanded(pvc: &PersistentVolumeClaim, capacity: Size<'_>, now: Now) -> Option<String> {
    let is_late = |condition: &PersistentVolumeClaimCondition| {
        let since = condition.last_transition_time.as_ref().map(|time| Now::from_unix_ms(time.0.as_millisecond()));
        since.is_some_and(|since| now.since_ms(since) > RESIZE_MS)
    };
    let conditions = pvc.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().filter(|condition| condition.status == "True").find_map(|condition| {
        let why = condition.message.as_deref().unwrap_or(&condition.type_);
        match condition.type_.as_str() {
            "ControllerResizeError" | "NodeResizeError" => Some(cannot_grow(pvc, capacity, why)),
            "FileSystemResizePending" if is_late(condition) => {
                Some(format!("grows only after its pod is restarted: {why}"))
            }
            _ => None,
        }
    })
}

fn cannot_grow(pvc: &PersistentVolumeClaim, capacity: Size<'_>, why: &str) -> String {
    let field = field_of(name(pvc));
    format!("cannot grow: {}. Correct that, or set {field} back to {}", why.trim_end_matches('.'), capacity.text)
}

pub(super) fn growth_refused(pvc: &PersistentVolumeClaim, size: &str, why: &str, plan: &mut VolumePlan) {
    // A volume may be larger than its PVC requests.
    let wanted = Size::new(size).map_or(u64::MAX, |size| size.bytes);
    if let Some(capacity) = Size::capacity(pvc).filter(|capacity| capacity.bytes < wanted) {
        let why = format!("{}: the volume {} {}", field_of(name(pvc)), name(pvc), cannot_grow(pvc, capacity, why));
        plan.stall(ClusterReason::VolumeProblem, why);
    }
}

pub(super) fn reduction_refused(pvc: &PersistentVolumeClaim, why: &str, plan: &mut VolumePlan) {
    let requested = Size::requested(pvc).map_or("more", |size| size.text);
    let why = format!("PVC {} still requests {requested}, and Kubernetes does not lower that: {why}", name(pvc));
    plan.warnings.push((Warning::StorageSizeIgnored, "ExpansionPending", why));
}
