//! The CRD's rules for the optional stream features.

use headwater_crds::{Discard, Retention, StreamSpec};
use headwater_protocol::api::dead_letters::{HELD_BYTES_MAX, HELD_BYTES_MIN};
use headwater_protocol::mapping::Mapping;
use headwater_protocol::subject;

use super::Found;

const MARKER_TTL_MIN_NS: i64 = 1_000_000_000;

impl Found {
    pub(super) fn check_features(&mut self, spec: &StreamSpec) {
        if spec.first_sequence.is_some_and(|first| first < 0) {
            self.add("firstSequence", "may not be negative");
        }
        if spec.placement.iter().flat_map(|placement| placement.tags.iter().flatten()).any(String::is_empty) {
            self.add("placement.tags", "may not contain an empty tag");
        }
        let marker_ttl = self.duration("subjectDeleteMarkerTtl", spec.subject_delete_marker_ttl.as_deref());
        if marker_ttl.is_some_and(|ttl| ttl != 0 && ttl < MARKER_TTL_MIN_NS) {
            self.add("subjectDeleteMarkerTtl", "must be 0s (no markers) or at least 1s");
        }
        if let Some(transform) = spec.subject_transform.as_ref().filter(|set| **set != Default::default()) {
            self.check_mapping("subjectTransform", transform.source.as_deref(), "dest", transform.dest.as_deref());
        }
        if let Some(republish) = spec.republish.as_ref().filter(|set| **set != Default::default()) {
            let destination = republish.destination.as_deref();
            self.check_mapping("republish", republish.source.as_deref(), "destination", destination);
        }
        self.check_combinations(spec);
    }

    /// `name` is the stream's own.
    pub(super) fn check_dead_letters(&mut self, name: &str, spec: &StreamSpec) {
        let sources = spec.dead_letters_from.as_deref().unwrap_or_default();
        for (i, source) in sources.iter().enumerate() {
            let field = format!("deadLettersFrom[{i}]");
            // The server keeps the list with commas between its names.
            if !subject::is_valid_name(source) || source.contains(',') {
                self.add(&field, &format!("{source:?} must be a stream name without a comma"));
            } else if source == name {
                self.add(&field, "cannot be the stream itself");
            }
        }
        let others = [("mirror", spec.mirror.is_some()), ("allowMsgCounter", spec.allow_msg_counter == Some(true))];
        self.exclude(("deadLettersFrom", !sources.is_empty()), &others);
        let allowed = HELD_BYTES_MIN..=HELD_BYTES_MAX;
        if spec.dead_letter_max_held_bytes.is_some_and(|n| n < -1 || (n > 0 && !allowed.contains(&n.unsigned_abs()))) {
            self.add("deadLetterMaxHeldBytes", "must be between 1Ki and 64Mi, or -1 for the default");
        }
    }

    pub(super) fn check_mapping(
        &mut self,
        field: &str,
        source: Option<&str>,
        destination_key: &str,
        destination: Option<&str>,
    ) {
        let source = source.unwrap_or(">");
        if !subject::is_valid(source.as_bytes()) {
            return self.add(&format!("{field}.source"), &format!("{source:?} is not a valid subject filter"));
        }
        let field = format!("{field}.{destination_key}");
        let Some(destination) = destination.filter(|text| !text.is_empty()) else {
            return self.add(&field, "is required");
        };
        if let Err(why) = Mapping::new(source, destination) {
            self.add(&field, &format!("cannot map {source:?} to {destination:?}: {why}"));
        }
    }

    fn check_combinations(&mut self, spec: &StreamSpec) {
        let markers = ("subjectDeleteMarkerTtl", spec.has_delete_markers());
        let schedules = ("allowMsgSchedules", spec.allow_msg_schedules == Some(true));
        let counter = ("allowMsgCounter", spec.allow_msg_counter == Some(true));
        let ttl = ("allowMsgTtl", spec.allow_msg_ttl == Some(true));
        let no_ttl = ("allowMsgTtl: false", spec.allow_msg_ttl == Some(false));
        let no_rollup = ("allowRollup: false", spec.allow_rollup == Some(false));
        let deny_purge = ("denyPurge", spec.deny_purge == Some(true));
        let discard_new = ("discard: new", spec.discard == Some(Discard::New));
        let retention = ("a retention other than limits", spec.retention.unwrap_or_default() != Retention::Limits);
        self.exclude(markers, &[no_ttl, no_rollup, deny_purge]);
        self.exclude(schedules, &[no_rollup, deny_purge, discard_new]);
        self.exclude(counter, &[ttl, markers, schedules, discard_new, retention]);
    }

    /// Each setting is its name and whether the spec has it.
    pub(super) fn exclude(&mut self, (field, is_set): (&str, bool), others: &[(&str, bool)]) {
        for (other, _) in others.iter().filter(|(_, is_also_set)| is_set && *is_also_set) {
            self.add(field, &format!("cannot be combined with {other}"));
        }
    }
}
