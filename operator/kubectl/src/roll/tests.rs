use headwater_plan::roll::RollWait;

use super::*;

fn rendered(step: RollStep, order: &[&str], interrupts: &[&str]) -> String {
    let texts = |list: &[&str]| list.iter().map(|text| (*text).to_owned()).collect();
    let (order, interrupts) = (texts(order), texts(interrupts));
    render(&Decision { step, operation: None, overdue: false, order, interrupts })
}

#[test]
fn the_output_has_the_next_pod_the_order_and_the_waits() {
    let next = rendered(RollStep::Grant { pod: "hw-2".into() }, &["hw-2", "hw-0", "hw-1"], &["AUDIT"]);
    let why = vec![RollWait::Terminating { pod: "hw-2".into() }, RollWait::Leader { stream: "ORDERS".into() }];
    let waits = rendered(RollStep::Wait { why }, &["hw-1"], &[]);
    let done = rendered(RollStep::Done, &[], &["a", "b", "c", "d", "e", "f", "g"]);
    insta::assert_snapshot!([next, waits, done].join("--\n"), @r"
    next: hw-2
    current order: hw-2, hw-0, hw-1
    unavailable during that restart (too few replicas): AUDIT
    --
    waits: hw-2 is being deleted
    waits: ORDERS has no leader
    current order: hw-1
    --
    every pod has the newest template
    unavailable during that restart (too few replicas): a, b, c, d, e and 2 more
    ");
}
