//! Moves leadership off a cordoned Kubernetes node before its pods are drained.

/// What this decision needs to know about a pod.
#[derive(Clone, Copy, Debug)]
pub struct Place<'a> {
    /// Its name.
    pub pod: &'a str,
    /// Whether its Kubernetes node is cordoned.
    pub is_cordoned: bool,
    /// Whether it is Ready.
    pub is_ready: bool,
    /// The number of groups that it leads.
    pub leads: usize,
}

/// The pods that should transfer their leaderships: those on cordoned Kubernetes nodes, provided that a ready pod
/// exists on an uncordoned one.
pub fn hand_over<'a>(places: &[Place<'a>]) -> Vec<&'a str> {
    let has_target = places.iter().any(|place| place.is_ready && !place.is_cordoned);
    let leaving = places.iter().filter(|place| has_target && place.is_cordoned && place.leads > 0);
    leaving.map(|place| place.pod).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leadership_moves_only_if_an_uncordoned_pod_is_ready() {
        let place = |pod, is_cordoned, is_ready, leads| Place { pod, is_cordoned, is_ready, leads };
        let one = [place("a", true, true, 2), place("b", false, true, 1), place("c", true, true, 0)];
        assert_eq!(hand_over(&one), ["a"]);
        let all = [place("a", true, true, 2), place("b", true, true, 1)];
        assert!(hand_over(&all).is_empty());
        let alone = [place("a", true, true, 2), place("b", false, false, 0)];
        assert!(hand_over(&alone).is_empty());
    }
}
