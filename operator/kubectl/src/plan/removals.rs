//! The messages that a plan would remove, as the nodes count them.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use headwater_plan::preview::cluster::{Stop, emptied_by, with_messages};
use headwater_plan::removal::{Answer, Question, Verdict, dropped_origins};
use headwater_plan::wire::removal::Removal;
use headwater_plan::{Desired, Step, StreamView, qualified_name};

use super::clusters::{Cluster, Nodes};
use super::report::Entry;

/// What one stream loses.
#[derive(Debug)]
pub(super) struct Removed {
    stream: String,
    /// `None` if the nodes cannot say.
    count: Option<Removal>,
    pub(super) text: String,
}

impl Removed {
    fn of(question: &Question, answer: &Answer) -> Option<Self> {
        let stream = qualified_name(&question.account, &question.stream);
        Some(Self { stream, count: question.removal(answer), text: question.effect(answer)? })
    }

    pub(super) fn json(&self) -> Value {
        let count = json!(self.count);
        json!({
            "stream": self.stream, "removed": count["removed"], "messages": count["messages"],
            "accuracy": count["accuracy"], "description": self.text,
        })
    }
}

/// Adds what an object's step removes to its entry, and withholds the step if the operator would.
pub(super) async fn of_step(question: Option<Question>, desired: &mut Desired, cluster: &Cluster, entry: &mut Entry) {
    let Some(question) = question else { return };
    let answer = ask(&question, cluster).await;
    entry.removals.extend(Removed::of(&question, &answer));
    match question.verdict(desired, &answer) {
        Verdict::Take => {}
        Verdict::Withhold(why) => desired.withhold(why),
        Verdict::Wait(_) => entry.notes.push("if it removes any, it needs a confirmation".to_owned()),
    }
    entry.question = Some(question);
}

/// Notes the origins that lose messages when the step ends a stream's copying. The nodes cannot count those.
pub(super) async fn of_origins(
    step: &Step,
    desired: &Desired,
    stream: &StreamView,
    cluster: &Cluster,
    entry: &mut Entry,
) {
    let (Ok(nodes), StreamView::Present(server)) = (&cluster.nodes, stream) else { return };
    for origin in dropped_origins(&server.config, step) {
        if let StreamView::Present(found) = nodes.connection.entry(&nodes.answers, &desired.account, origin).await
            && found.config["retention"] == "interest"
        {
            let stream = qualified_name(&desired.account, origin);
            let text = format!("may remove messages from {stream}, which has interest retention: those not yet copied");
            entry.removals.push(Removed { stream, count: None, text });
        }
    }
}

/// Adds what the steps of several objects remove from one stream, if that is more than they do one by one. `entries`
/// are those of one cluster.
pub(super) async fn of_steps_together(entries: Vec<&mut Entry>, cluster: &Cluster) {
    let mut by_stream: BTreeMap<String, Vec<&mut Entry>> = BTreeMap::new();
    for entry in entries {
        if let Some(stream) = entry.question.as_ref().map(|it| qualified_name(&it.account, &it.stream)) {
            by_stream.entry(stream).or_default().push(entry);
        }
    }
    for (stream, mut entries) in by_stream {
        let questions: Vec<&Question> = entries.iter().filter_map(|entry| entry.question.as_ref()).collect();
        let Some(question) = Question::together(&questions) else { continue };
        let counts = entries.iter().flat_map(|entry| &entry.removals).filter_map(|removed| removed.count);
        let apart: u64 = counts.map(|count| count.removed).sum();
        let together = Removed::of(&question, &ask(&question, cluster).await);
        let together = together.filter(|it| it.count.map_or(cluster.nodes.is_ok(), |count| count.removed > apart));
        if let Some((removed, last)) = together.zip(entries.last_mut()) {
            let text = format!("together with the other changes to {stream}, {}", removed.text);
            last.removals.push(Removed { text, ..removed });
        }
    }
}

async fn ask(question: &Question, cluster: &Cluster) -> Answer {
    match &cluster.nodes {
        Ok(nodes) => nodes.connection.client.count_removal(question, &nodes.answers, cluster.at).await,
        Err(_) => Answer::Failed("they cannot be counted without the nodes".to_owned()),
    }
}

/// Adds the in-memory streams that stopping the nodes empties, and a note for each node that does not say.
pub(super) async fn of_stop(stop: Stop, nodes: &Nodes, entry: &mut Entry) {
    let (client, mut streams) = (&nodes.connection.client, None);
    let mut emptied = Vec::new();
    for answer in &nodes.answers {
        let report = match &answer.report {
            Ok(_) => client.full_recovery(&answer.url).await.map_err(|why| why.to_string()),
            Err(why) => Err(why.clone()),
        };
        if report.is_ok() && streams.is_none() {
            streams = client.streams(&answer.url, None).await.ok().and_then(|list| list.streams);
        }
        match report {
            Ok(report) => emptied.extend(emptied_by(stop, &report, streams.as_deref())),
            Err(why) => entry.notes.push(format!("the in-memory streams of {} are unknown: {why}", answer.name)),
        }
    }
    entry.removals.extend(with_messages(emptied).into_iter().map(|(stream, messages)| {
        let text = stop.describe(&stream, messages);
        Removed { stream, count: messages.map(Removal::everything), text }
    }));
}
