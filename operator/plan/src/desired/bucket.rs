//! A bucket is planned as the stream that stores it.

use headwater_crds::bucket::{Bucket, RENAMED};

use super::{Desired, Found, Problem, Problems, Source};

const NAME_BYTES_MAX: usize = 248;
const HISTORY_MAX: i64 = 64;
/// Stream fields that follow from a field of the bucket, whose own problem is reported instead.
const DERIVED: [&str; 4] = ["spec.name", "spec.subjects", "spec.duplicateWindow", "spec.maxMsgsPerSubject"];

impl Desired {
    /// Validates a `KeyValue` or an `ObjectStore`. The owner's name starts with the kind, as in `keyvalue/sessions`,
    /// because a Stream object can have the same name.
    ///
    /// # Errors
    /// Every problem at once, each with its field.
    pub fn from_bucket<B: Bucket>(bucket: &B) -> Result<Self, Problems> {
        let mut stream = bucket.to_stream();
        let written = stream.spec.clone();
        stream.spec = B::with_defaults(stream.spec);

        let mut found = Found(Vec::new());
        let name = bucket.bucket_name();
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.chars().all(is_allowed) {
            found.add("bucket", &format!("{name:?} must be 1 to {NAME_BYTES_MAX} letters, digits, _ or -"));
        }
        if written.max_msgs_per_subject.is_some_and(|history| !(1..=HISTORY_MAX).contains(&history)) {
            found.add("history", &format!("must be between 1 and {HISTORY_MAX}"));
        }
        let mut desired = match Self::from_stream(&stream) {
            Ok(desired) if found.0.is_empty() => desired,
            other => {
                found.0.extend(other.err().into_iter().flat_map(|problems| problems.0).filter_map(renamed));
                return Err(Problems(found.0));
            }
        };
        desired.owner.name = format!("{}/{}", B::SINGULAR, desired.owner.name);
        if let Source::Manifest { if_adopted, .. } = &mut desired.source {
            *if_adopted = Some(Box::new(written));
        }
        Ok(desired)
    }
}

fn renamed(mut problem: Problem) -> Option<Problem> {
    for (ours, theirs) in RENAMED {
        problem.field = problem.field.replace(theirs, ours);
    }
    (!DERIVED.iter().any(|field| problem.field.starts_with(*field))).then_some(problem)
}
