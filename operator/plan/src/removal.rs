//! Steps that remove messages: what to ask the nodes before one is taken, and what follows from their count (ADR 86).

use std::collections::BTreeSet;

use headwater_crds::CONFIRM_REMOVAL_ANNOTATION;
use headwater_crds::jetstream::FieldChange;
use serde_json::{Map, Value};

use crate::consumer::DesiredConsumer;
use crate::wire::removal::{Accuracy, Removal};
use crate::wording::{self, Kind};
use crate::{Desired, NodeAnswer, Now, Step, StreamView, assemble};

/// The reason of the conditions of an object whose edit is withheld.
pub const NOT_CONFIRMED: &str = "RemovalNotConfirmed";

/// The settings that decide which messages a stream keeps, each with the value that an absent key stands for.
const SETTINGS: [(&str, &str); 7] = [
    ("retention", "limits"),
    ("discard", "old"),
    ("discard_new_per_subject", "false"),
    ("max_msgs", "0"),
    ("max_bytes", "0"),
    ("max_age", "0"),
    ("max_msgs_per_subject", "0"),
];

/// What to ask a stream's leader about a step that may remove messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    pub account: String,
    pub stream: String,
    /// The stream's new settings, if they change.
    settings: Vec<(&'static str, String)>,
    /// The new filters of each edited consumer, or null if it is deleted.
    consumers: Map<String, Value>,
    /// Whether the count is of the worst that can follow from the step.
    is_worst_case: bool,
    kind: Kind,
    /// The annotation's value that confirms the step. A deletion has none, because `deletionPolicy` asks for it.
    confirmation: Option<String>,
}

/// The leader's answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Counted(Removal),
    /// It runs a release without that route.
    Unsupported,
    Failed(String),
}

/// Whether the step is taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Take,
    /// It needs the annotation, as this message says.
    Withhold(String),
    /// It needs the annotation if it removes any message, and that is not known yet.
    Wait(String),
}

impl Question {
    fn new(account: &str, stream: &str, kind: Kind) -> Self {
        let (account, stream, settings, consumers) = (account.to_owned(), stream.to_owned(), Vec::new(), Map::new());
        Self { account, stream, settings, consumers, is_worst_case: false, kind, confirmation: None }
    }

    /// `None` if the step cannot remove a message.
    pub fn of_stream(desired: &Desired, step: &Step) -> Option<Self> {
        let deletion = Self::new(&desired.account, &desired.name, Kind::of(desired));
        let (config, changes) = match step {
            Step::UpdateStream { config, changes, .. } | Step::Adopt { config, changes, .. } => (config, changes),
            Step::DeleteStream { .. } => return Some(deletion),
            _ => return None,
        };
        let confirmation = Some(confirmation(deletion.kind, changes.iter().filter(|change| tightens_stream(change)))?);
        let settings = SETTINGS.map(|(key, absent)| (key, text(&config[key]).unwrap_or_else(|| absent.to_owned())));
        Some(Self { settings: settings.into(), confirmation, ..deletion })
    }

    /// Under interest retention, a stream keeps only what its consumers have yet to process.
    pub fn of_consumer(desired: &DesiredConsumer, step: &Step) -> Option<Self> {
        let mut question = Self::new(&desired.object.account, &desired.stream, Kind::Consumer);
        let mut filters = Value::Null;
        match step {
            Step::UpdateStream { changes, .. } | Step::Adopt { changes, .. } => {
                let changes: Vec<&FieldChange> = changes.iter().filter(|change| tightens_consumer(change)).collect();
                question.confirmation = Some(confirmation(Kind::Consumer, changes.iter().copied())?);
                // The nodes delete a consumer that is inactive for that long.
                question.is_worst_case = changes.iter().any(|change| change.field == "inactive_threshold");
                if !question.is_worst_case {
                    filters = changes.iter().find(|change| change.field == "filter_subjects")?.to.clone();
                }
            }
            Step::DeleteStream { .. } => {}
            _ => return None,
        }
        question.consumers.insert(desired.object.name.clone(), filters);
        Some(question)
    }

    /// One question about the steps of several objects on the same stream. Two consumers may each keep what the other
    /// gives up, so that their steps remove more together. `None` if they cannot.
    pub fn together(questions: &[&Self]) -> Option<Self> {
        let has_consumer = questions.iter().any(|question| question.kind == Kind::Consumer);
        if questions.len() < 2 || !has_consumer || questions.iter().any(|question| question.deletes_the_stream()) {
            return None;
        }
        let mut all = Self::new(&questions[0].account, &questions[0].stream, Kind::Consumer);
        for question in questions {
            if !question.settings.is_empty() {
                all.settings.clone_from(&question.settings);
            }
            all.consumers.extend(question.consumers.clone());
            all.is_worst_case |= question.is_worst_case;
        }
        Some(all)
    }

    /// The parameters of `GET /v1/streams/{account}/{name}/removals`.
    pub fn query(&self) -> Vec<(&'static str, String)> {
        let consumers =
            (!self.consumers.is_empty()).then(|| ("consumers", Value::from(self.consumers.clone()).to_string()));
        self.settings.iter().cloned().chain(consumers).collect()
    }

    /// The admin URL of the stream's leader.
    pub fn leader<'a>(&self, answers: &'a [NodeAnswer], now: Now) -> Option<&'a str> {
        let observed = assemble(&self.account, &self.stream, answers, StreamView::Absent, now);
        let leads = |answer: &&NodeAnswer| answer.report.as_ref().is_ok_and(|it| observed.leader() == Some(&it.node));
        answers.iter().find(leads).map(|answer| answer.url.as_str())
    }

    /// What the step removes, if the nodes have counted it.
    pub fn removal(&self, answer: &Answer) -> Option<Removal> {
        let Answer::Counted(count) = answer else { return None };
        Some(match self.is_worst_case {
            _ if self.deletes_the_stream() => Removal::everything(count.messages),
            true => Removal { accuracy: Accuracy::UpperBound, ..*count },
            false => *count,
        })
    }

    pub fn deletes_the_stream(&self) -> bool {
        self.settings.is_empty() && self.consumers.is_empty()
    }

    /// What the step does to messages, such as `removes 5 of 9 messages`. `None` if it is known to remove none.
    pub fn effect(&self, answer: &Answer) -> Option<String> {
        let why = match answer {
            Answer::Counted(_) => return self.removal(answer).filter(|it| it.removed > 0).map(describe),
            Answer::Unsupported => "nodes before release 0.3.0 cannot count them",
            Answer::Failed(why) => why,
        };
        Some(match self.kind {
            Kind::Consumer => format!("may remove messages if the stream has interest retention ({why})"),
            _ if self.deletes_the_stream() => format!("removes all messages ({why})"),
            _ => format!("may remove messages ({why})"),
        })
    }

    /// The note of the Warning event for a step that was taken. Most consumers cannot remove a message, so an
    /// uncounted step of one gets none.
    pub fn warning(&self, step: &Step, answer: &Answer) -> Option<String> {
        let effect = self.effect(answer).filter(|_| self.kind != Kind::Consumer || self.removal(answer).is_some())?;
        Some(format!("{}; this {effect}", wording::step(self.kind, step)))
    }

    /// `desired` must have followed its cluster's policy.
    pub fn verdict(&self, desired: &Desired, answer: &Answer) -> Verdict {
        let missing = self.confirmation.as_ref().filter(|value| desired.lacks_confirmation(value));
        let Some((value, effect)) = missing.zip(self.effect(answer)) else { return Verdict::Take };
        if matches!(answer, Answer::Failed(_)) {
            return Verdict::Wait(format!("it {effect}, and spec.streamPolicy.confirmRemovals is set"));
        }
        Verdict::Withhold(format!(
            "the edit {effect}, and the StreamCluster has spec.streamPolicy.confirmRemovals; revert it, or add the \
             annotation {CONFIRM_REMOVAL_ANNOTATION}: {value:?}"
        ))
    }
}

/// A count in words, such as `removes about 5 of 9 messages`.
pub fn describe(Removal { messages, removed, accuracy }: Removal) -> String {
    let noun = if messages == 1 { "message" } else { "messages" };
    match accuracy {
        Accuracy::Exact => format!("removes {removed} of {messages} {noun}"),
        Accuracy::Estimate => format!("removes about {removed} of {messages} {noun}"),
        Accuracy::UpperBound => format!("removes up to {removed} of {messages} {noun}"),
    }
}

/// The local streams that a stream with this configuration copies, and no longer does after the step.
pub fn dropped_origins<'a>(config: &'a Value, step: &Step) -> BTreeSet<&'a str> {
    fn origins(config: &Value) -> impl Iterator<Item = &str> {
        let all = config["sources"].as_array().into_iter().flatten().chain([&config["mirror"]]);
        all.filter(|origin| origin["external"].is_null()).filter_map(|origin| origin["name"].as_str())
    }
    let kept: BTreeSet<&str> = match step {
        Step::UpdateStream { config, .. } | Step::Adopt { config, .. } => origins(config).collect(),
        Step::DeleteStream { .. } => BTreeSet::new(),
        _ => return BTreeSet::new(),
    };
    origins(config).filter(|origin| !kept.contains(origin)).collect()
}

fn tightens_stream(FieldChange { field, from, to }: &FieldChange) -> bool {
    match field.as_str() {
        "retention" => to == "interest",
        // A stream that rejects new messages may be above limits that were lowered earlier.
        "discard" => from == "new",
        "discard_new_per_subject" => from == true,
        "max_msgs" | "max_bytes" | "max_age" | "max_msgs_per_subject" => limit(to) < limit(from),
        _ => false,
    }
}

fn tightens_consumer(FieldChange { field, from, to }: &FieldChange) -> bool {
    match field.as_str() {
        "inactive_threshold" => limit(to) < limit(from),
        // Without filters, a consumer matches every message.
        "filter_subjects" => text(to).is_some(),
        _ => false,
    }
}

/// A limit that is absent, zero or negative is unlimited.
fn limit(value: &Value) -> i64 {
    value.as_i64().filter(|limit| *limit > 0).unwrap_or(i64::MAX)
}

/// The new values in the manifest's terms, such as `maxAge=1h,maxMsgs=100`. So an annotation that stays in a manifest
/// confirms only edits to those values.
fn confirmation<'a>(kind: Kind, changes: impl Iterator<Item = &'a FieldChange>) -> Option<String> {
    let setting = |FieldChange { field, to, .. }: &FieldChange| {
        let name = kind.field(field).replace("its stream's ", "");
        format!("{name}={}", text(&wording::value(field, to)).unwrap_or_default())
    };
    let mut settings: Vec<String> = changes.map(setting).collect();
    settings.sort_unstable();
    (!settings.is_empty()).then(|| settings.join(","))
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        Value::Array(items) => items.iter().filter_map(text).reduce(|all, item| format!("{all} {item}")),
        other => Some(other.to_string()),
    }
}
