//! The rules that a planner's status and evictions must keep. They share no code with the planners.

use anyhow::{Context as _, Result, ensure};
use headwater_admin::{ReplicaPhase, ReplicaRole};
use headwater_plan::roll::PodView;
use headwater_plan::wire::{GroupReport, RiskKind, Voter};

use crate::stream::Mode;

/// `claimed` must be no stronger than one of the promises that `held` during the observation.
pub(super) fn check_claim(claimed: Mode, held: &[Mode]) -> Result<()> {
    let is_covered = held.iter().any(|(sync, flush)| *sync <= claimed.0 && *flush <= claimed.1);
    ensure!(is_covered, "the status claims {claimed:?}, but the voters promised {held:?} during the observation");
    Ok(())
}

/// Whether the observation `pods` allows taking down the pod `name`.
pub(super) fn check_removal(pods: &[PodView], name: &str) -> Result<()> {
    let node = |name: &str| pods.iter().find(|pod| pod.name == name).map(|pod| &pod.node);
    let report = |name: &str| node(name)?.recovery.as_ref().ok();
    let own = report(name).with_context(|| format!("{name} is taken down without a report"))?;
    if own.cluster_id.is_empty() {
        return Ok(());
    }
    let check = node(name).and_then(|node| node.restart.as_ref().ok());
    let is_allowed = check.is_some_and(|check| check.blocked.iter().all(|risk| risk.kind == RiskKind::FewReplicas));
    ensure!(is_allowed, "{name} is taken down against its restart check {check:?}");
    let serves = |group: &GroupReport| matches!(group.phase, ReplicaPhase::Recovered | ReplicaPhase::Damaged);
    for group in own.groups.iter().filter(|group| group.voters.len() > 1 && serves(group)) {
        let (stream, voters) = (&group.stream, &group.voters);
        ensure!(group.role != ReplicaRole::Leader, "{name} is taken down while it leads {stream:?}");
        let remains = |voter: &&Voter| {
            let theirs = report(&voter.node).filter(|theirs| theirs.node_id == voter.node_id && voter.node != name);
            theirs.is_some_and(|theirs| theirs.groups.iter().any(|other| other.group == group.group && serves(other)))
        };
        // Two voters have no quorum without either of them, however long the roll waits.
        let (left, needed) = (voters.iter().filter(remains).count(), (voters.len() / 2 + 1).min(voters.len() - 1));
        ensure!(left >= needed, "{name} is taken down, which leaves {stream:?} {left} of {} voters", voters.len());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use headwater_core::durability::{FlushMode, SyncMode};
    use headwater_plan::Now;
    use headwater_plan::roll::{NodeAnswers, PodState};
    use headwater_plan::wire::{RecoveryReport, RestartCheck, RestartRisk, Watermarks};
    use serde_json::json;

    use super::*;
    use crate::stream::{ALWAYS, INTERVAL, NO_WAIT};

    #[test]
    fn a_claim_needs_one_moment_at_which_all_of_it_held() {
        assert!(check_claim(INTERVAL, &[NO_WAIT, ALWAYS, NO_WAIT]).is_ok());
        assert!(check_claim(ALWAYS, &[INTERVAL, NO_WAIT]).is_err());
        let strictest = (SyncMode::Always, FlushMode::Sync);
        assert!(check_claim(strictest, &[ALWAYS, (SyncMode::Interval, FlushMode::Sync)]).is_err());
    }

    /// One of three recovered voters, of which n0 leads.
    fn pod(id: u64) -> PodView {
        let mode = json!({"sync_mode": "always", "allow_async_flush": true});
        let voter = |id| json!({"node": format!("n{id}"), "node_id": id, "effective": mode, "generation": 1});
        let role = if id == 0 { ReplicaRole::Leader } else { ReplicaRole::Follower };
        let group = json!({
            "group": 1, "stream": "S", "account": "$G", "role": role, "term": 1, "watermarks": Watermarks::default(),
            "phase": ReplicaPhase::Recovered, "effective": mode, "desired": mode, "promise": mode, "generation": 1,
            "voters": ([0, 1, 2].map(voter)),
        });
        let name = format!("n{id}");
        let report = json!({"cluster_id": "c", "node": name, "node_id": id, "boot_id": "b", "groups": [group]});
        let node = NodeAnswers {
            at: Now::from_unix_ms(0),
            recovery: Ok(serde_json::from_value(report).unwrap()),
            restart: Ok(RestartCheck { safe: true, blocked: Vec::new() }),
        };
        let (uid, resource_version) = Default::default();
        PodView { name, uid, resource_version, revision: None, state: PodState::Ready, node }
    }

    #[test]
    fn only_a_follower_whose_peers_are_a_quorum_may_be_taken_down() {
        fn report(pod: &mut PodView) -> &mut RecoveryReport {
            pod.node.recovery.as_mut().unwrap()
        }
        let allows = |name, change: fn(&mut [PodView; 3])| {
            let mut pods = [0, 1, 2].map(pod);
            change(&mut pods);
            check_removal(&pods, name).is_ok()
        };
        assert!(allows("n2", |_| {}));
        assert!(!allows("n0", |_| {}));
        assert!(!allows("n2", |pods| pods[1].node.recovery = Err("down".into())));
        assert!(!allows("n2", |pods| report(&mut pods[1]).node_id = 7));
        assert!(!allows("n2", |pods| report(&mut pods[1]).groups[0].phase = ReplicaPhase::CatchingUp));
        assert!(!allows("n2", |pods| {
            let (stream, account, why) = Default::default();
            let risk = RestartRisk { group: 1, stream, account, kind: RiskKind::OthersUnfit, why };
            pods[2].node.restart = Ok(RestartCheck { safe: false, blocked: vec![risk] });
        }));
    }
}
