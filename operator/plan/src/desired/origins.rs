//! The rules for mirrors and sources.

use headwater_crds::{Origin, StreamSpec};
use headwater_protocol::rfc3339::ApiTime;
use headwater_protocol::subject;

use super::Found;

impl Found {
    pub(super) fn check_origins(&mut self, name: &str, spec: &StreamSpec) {
        let (mirror, sources) = (("mirror", spec.mirror.is_some()), ("sources", spec.has_sources()));
        self.exclude(mirror, &[sources, ("subjects", spec.subjects.is_some())]);
        self.exclude(("firstSequence", spec.first_sequence.is_some_and(|first| first > 1)), &[mirror]);
        self.exclude(("subjectDeleteMarkerTtl", spec.has_delete_markers()), &[mirror]);
        self.exclude(("allowMsgCounter", spec.allow_msg_counter == Some(true)), &[mirror]);
        self.exclude(("allowMsgSchedules", spec.allow_msg_schedules == Some(true)), &[mirror, sources]);
        match &spec.mirror {
            Some(origin) => self.check_origin("mirror", name, origin),
            None if spec.mirror_direct == Some(true) => self.add("mirrorDirect", "needs mirror"),
            None => {}
        }
        for (i, origin) in spec.sources.iter().flatten().enumerate() {
            self.check_origin(&format!("sources[{i}]"), name, origin);
        }
    }

    fn check_origin(&mut self, path: &str, own_name: &str, origin: &Origin) {
        let field = |name: &str| format!("{path}.{name}");
        let is_forbidden = |c: char| c.is_whitespace() || c.is_control() || ".*>/\\".contains(c);
        if !(1..=255).contains(&origin.name.len()) || origin.name.contains(is_forbidden) {
            self.add(&field("name"), &format!("{:?} is not a stream name", origin.name));
        }
        let remote = field(if origin.remote.is_some() { "remote" } else { "externalApiPrefix" });
        match origin.api_prefix().as_deref().map(Origin::remote_of) {
            None if origin.name == own_name => self.add(&field("name"), "names this stream itself; is remote missing?"),
            Some(None) if origin.remote.is_some() => self.add(&remote, "must be 1 to 64 letters, digits, _ or -"),
            Some(None) => self.add(&remote, "must be $JS.NAME.API, where NAME is a remote"),
            Some(Some("import")) => self.add(&remote, "the name import is reserved for headwater migrate"),
            _ => {}
        }
        let start_seq = origin.opt_start_seq.unwrap_or(0);
        if start_seq < 0 {
            self.add(&field("optStartSeq"), "may not be negative");
        }
        if let Some(time) = origin.opt_start_time.as_ref().filter(|time| time.parse::<ApiTime>().is_err()) {
            self.add(&field("optStartTime"), &format!("{time:?} is not a time such as 2030-01-02T15:04:05Z"));
        }
        for (name, is_set, other) in [
            ("remote", origin.remote.is_some(), ("externalApiPrefix", origin.external_api_prefix.is_some())),
            ("optStartTime", origin.opt_start_time.is_some(), ("optStartSeq", start_seq > 0)),
            (
                "filterSubject",
                origin.filter_subject.is_some(),
                ("subjectTransforms, which a bucket's sources imply", origin.has_transforms()),
            ),
        ] {
            self.exclude((&field(name), is_set), &[other]);
        }
        self.check_filter(&field("filterSubject"), origin.filter_subject.as_deref());
        for (i, transform) in origin.subject_transforms.iter().flatten().enumerate() {
            let (path, source) = (field(&format!("subjectTransforms[{i}]")), transform.source.as_deref());
            match transform.dest.as_deref() {
                None => self.check_filter(&format!("{path}.source"), source),
                dest => self.check_mapping(&path, source, "dest", dest),
            }
        }
    }

    fn check_filter(&mut self, field: &str, filter: Option<&str>) {
        if let Some(filter) = filter.filter(|filter| !subject::is_valid(filter.as_bytes())) {
            self.add(field, &format!("{filter:?} is not a valid subject filter"));
        }
    }
}
