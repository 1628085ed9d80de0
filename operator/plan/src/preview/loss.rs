//! Which acknowledged messages each fault can lose: the table in `docs/durability.md`.

use headwater_crds::{GoDuration, SyncMode};

use crate::wire::Durability;

/// What decides a stream's losses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[non_exhaustive]
#[display("R{replicas} {}", self.promise())]
pub struct Guarantee {
    pub durability: Durability,
    pub replicas: usize,
    /// The stream lives in memory, so every kind of stop takes a replica's whole copy.
    pub is_in_memory: bool,
}

/// How nodes stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    ProcessCrash,
    PowerLoss,
}

/// How many of a stream's nodes stop together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Extent {
    OneNode,
    Majority,
    AllNodes,
}

/// Every fault that a forecast covers, with its description.
pub const FAULTS: [(Fault, Extent, &str); 6] = [
    (Fault::ProcessCrash, Extent::OneNode, "process crash of one node"),
    (Fault::ProcessCrash, Extent::Majority, "process crash of a majority"),
    (Fault::ProcessCrash, Extent::AllNodes, "process crash of all nodes"),
    (Fault::PowerLoss, Extent::OneNode, "power loss of one node"),
    (Fault::PowerLoss, Extent::Majority, "power loss of a majority"),
    (Fault::PowerLoss, Extent::AllNodes, "power loss of all nodes"),
];

impl Guarantee {
    /// The promise, as `headwater recovery` prints it.
    pub fn promise(self) -> String {
        if self.is_in_memory { "memory".to_owned() } else { self.durability.to_string() }
    }

    /// What the fault can lose.
    pub fn loss(self, fault: Fault, extent: Extent) -> String {
        if self.is_in_memory {
            let text = match extent {
                Extent::OneNode if self.replicas > 1 => "nothing",
                Extent::Majority if self.replicas > 2 => "what the replicas that stay up had not received",
                _ => "all messages and consumers",
            };
            return text.to_owned();
        }
        // One node of two is no minority, so the contract promises no more for it than for a majority.
        if extent == Extent::OneNode && self.replicas > 2 {
            return "nothing".to_owned();
        }
        let has_survivor = extent == Extent::OneNode || (extent == Extent::Majority && self.replicas > 2);
        let text = match (self.durability.sync_mode, fault) {
            (SyncMode::Always, _) | (SyncMode::Interval, Fault::ProcessCrash) => "nothing",
            (SyncMode::Interval, Fault::PowerLoss) => {
                let interval = self.durability.sync_interval_ms.map(GoDuration::from_millis);
                return format!("at most the last {}", interval.map_or("syncInterval".into(), |t| t.to_string()));
            }
            (SyncMode::NoWait, Fault::PowerLoss) => "what arrived after the last checkpoint",
            (SyncMode::NoWait, Fault::ProcessCrash) if self.replicas == 1 => "what was not yet written",
            (SyncMode::NoWait, Fault::ProcessCrash) if has_survivor => {
                "what no node had written; nothing if a replica that has it all stays up and reachable"
            }
            (SyncMode::NoWait, Fault::ProcessCrash) => "what no node had written",
        };
        text.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guarantee(sync_mode: SyncMode, sync_interval_ms: Option<u64>, replicas: usize) -> Guarantee {
        let durability = Durability { sync_mode, sync_interval_ms, allow_async_flush: true };
        Guarantee { durability, replicas, is_in_memory: false }
    }

    /// The cells of a row of the contract, without markup and without the remarks after "nothing".
    fn row(title: &str) -> Vec<String> {
        let page = include_str!("../../../../docs/durability.md").replace(['`', '['], "");
        let page = page.replace("](#bounds-for-nowait)", "");
        let line = page.lines().find(|line| line.starts_with(&format!("| {title} |"))).expect(title);
        line.split('|').skip(2).take(3).map(|cell| cell.split(':').next().unwrap().trim().to_owned()).collect()
    }

    #[test]
    fn losses_are_those_of_the_contract() {
        use Extent::{AllNodes, Majority, OneNode};
        use Fault::{PowerLoss, ProcessCrash};
        let rows: [(&str, Fault, &[Extent], &[usize]); 6] = [
            ("kill -9 of one node, R3 and R5", ProcessCrash, &[OneNode], &[3, 5]),
            ("kill -9 of a majority or of all nodes", ProcessCrash, &[Majority, AllNodes], &[3, 5]),
            ("power loss of a minority", PowerLoss, &[OneNode], &[3, 5]),
            ("power loss of a majority or of all nodes", PowerLoss, &[Majority, AllNodes], &[3, 5]),
            ("R1: kill -9", ProcessCrash, &[OneNode, Majority, AllNodes], &[1]),
            ("R1: power loss", PowerLoss, &[OneNode, Majority, AllNodes], &[1]),
        ];
        for (title, fault, extents, sizes) in rows {
            for (mode, cell) in [SyncMode::Always, SyncMode::Interval, SyncMode::NoWait].into_iter().zip(row(title)) {
                for (&extent, &replicas) in extents.iter().flat_map(|e| sizes.iter().map(move |size| (e, size))) {
                    // No replica stays up if all nodes stop.
                    let cell = if extent == AllNodes { cell.split(';').next().unwrap() } else { &cell };
                    assert_eq!(guarantee(mode, None, replicas).loss(fault, extent), cell, "{title}, {mode}");
                }
            }
        }
    }

    #[test]
    fn an_in_memory_stream_loses_what_the_contract_says_in_every_sync_mode() {
        use Extent::{AllNodes, Majority, OneNode};
        let rows: [(&str, &[(Extent, usize)]); 3] = [
            ("in memory: any stop of a minority", &[(OneNode, 2), (OneNode, 3), (OneNode, 5)]),
            ("in memory: any stop of a majority", &[(Majority, 3), (Majority, 5)]),
            ("in memory: any stop of all replicas, or of R1", &[(OneNode, 1), (Majority, 2), (AllNodes, 3)]),
        ];
        for (title, cases) in rows {
            for (mode, cell) in [SyncMode::Always, SyncMode::Interval, SyncMode::NoWait].into_iter().zip(row(title)) {
                for &(extent, replicas) in cases {
                    let in_memory = Guarantee { is_in_memory: true, ..guarantee(mode, None, replicas) };
                    for fault in [Fault::ProcessCrash, Fault::PowerLoss] {
                        assert_eq!(in_memory.loss(fault, extent), cell, "{title}, {mode}, R{replicas}");
                    }
                }
            }
        }
    }

    #[test]
    fn an_interval_is_named_for_any_number_of_replicas() {
        let loss =
            |replicas| guarantee(SyncMode::Interval, Some(10), replicas).loss(Fault::PowerLoss, Extent::AllNodes);
        assert_eq!([loss(3), loss(1)], ["at most the last 10ms"; 2]);
    }
}
