//! The roll that mounts a volume for the WAL, under a controller that stops at the first pod without it.

use headwater_plan::roll::{RollStep, RollWait};

use super::Model;

#[test]
fn every_pod_gets_its_volume_and_none_stays_away_whenever_one_is_deleted_or_the_spec_changes() {
    for (victim, deleted_at) in (0..3).flat_map(|victim| (0..40).step_by(3).map(move |second| (victim, second))) {
        let mut model = Model::new(3, "old", "mounts");
        for elapsed in 0..130 {
            if elapsed == deleted_at {
                model.delete(victim);
            }
            if elapsed == 33 {
                model.state.want("mounts-too");
            }
            model.tick();
        }
        let found = (model.count("mounts-too"), model.blocked_seconds);
        assert_eq!(found, (3, 0), "pod {victim} was deleted after {deleted_at} s: {:?}", model.state);
        let step = model.with_course(|course| course.steer(&mut course.stored.clone())).decision.step;
        let why = "storage.wal needs a second rolling restart".to_owned();
        assert_eq!(step, RollStep::Wait { why: vec![RollWait::Busy { why }] });
    }
}

#[test]
fn a_last_pod_without_a_usable_volume_rolls_all_back() {
    let mut model = Model::new(3, "old", "mounts");
    model.quirk = Some((2, "mounts", "crashes"));
    model.run(90);
    assert_eq!(model.state.abandoned().map(|failure| failure.pod.as_str()), Some("hw-2"));
    assert_eq!(model.count("old"), 3);
}

#[test]
fn a_broken_pod_that_cannot_be_recreated_yet_is_named_with_the_way_out() {
    let mut model = Model::new(3, "old", "mounts");
    model.quirk = Some((2, "old", "crashes"));
    model.run(20);
    let step = model.with_course(|course| course.steer(&mut course.stored.clone())).decision.step.to_string();
    assert!(step.contains("hw-2 cannot be replaced while storage.wal is being added; remove that field"), "{step}");
    assert_eq!(model.count("old"), 3);
}
