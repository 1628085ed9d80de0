//! A plan as text, in which objects with the same outcome share a paragraph, and as JSON.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use headwater_admin::table::Table;
use headwater_plan::preview::Forecast;
use headwater_plan::preview::loss::{FAULTS, Guarantee};
use headwater_plan::removal::Question;

use super::fields::Change;
use super::input::{Id, Kind, Other};
use super::removals::Removed;
use super::values::{change_lines, shown};
use crate::show::some_of;

/// What applying does to the Kubernetes object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub(super) enum Action {
    Create,
    Update,
    Delete,
    Unchanged,
    Refused,
    /// It is not in the manifests, but its cluster is.
    Affected,
}

/// The plan for one object.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) id: Id,
    pub(super) action: Action,
    pub(super) changes: Vec<Change>,
    /// Fields that stay although the manifest lacks them.
    pub(super) kept: Vec<Change>,
    /// The API server's reason.
    pub(super) refused: Option<String>,
    pub(super) forecast: Forecast,
    /// The fields whose change restarts the pods.
    pub(super) restarts: Vec<String>,
    pub(super) removals: Vec<Removed>,
    /// What the nodes were asked about its step.
    pub(super) question: Option<Question>,
    pub(super) notes: Vec<String>,
}

impl Entry {
    pub(super) fn new(id: Id, action: Action) -> Self {
        let (changes, kept, restarts, removals, question, notes) = Default::default();
        Self {
            id,
            action,
            changes,
            kept,
            refused: None,
            forecast: Forecast::default(),
            restarts,
            removals,
            question,
            notes,
        }
    }

    pub(super) fn fails(&self) -> bool {
        self.refused.is_some() || self.forecast.stalled.is_some()
    }

    /// What each fault can lose before and after. Empty for an object without a stream.
    fn losses(&self) -> Vec<(&'static str, Option<String>, String)> {
        let Some(after) = self.forecast.after else { return Vec::new() };
        let before = |fault, extent| self.forecast.before.map(|before| before.loss(fault, extent));
        FAULTS
            .into_iter()
            .map(|(fault, extent, name)| (name, before(fault, extent), after.loss(fault, extent)))
            .collect()
    }

    /// Everything but the object's name, so that equal outcomes have equal lines.
    fn lines(&self) -> Vec<String> {
        let Forecast { steps, waits, stalled, before, after, .. } = &self.forecast;
        let mut lines: Vec<String> = Vec::new();
        lines.extend(self.changes.iter().flat_map(change_lines));
        lines.extend(self.kept.iter().map(|it| {
            format!("{} stays {}: the manifest lacks it, but something else has set it", it.field, shown(&it.to))
        }));
        lines.extend(self.refused.iter().cloned());
        lines.extend(steps.iter().zip(1..).map(|(step, number): (_, usize)| format!("{number}. {}", step.description)));
        lines.extend(self.removals.iter().map(|removed| format!("warning: {}", removed.text)));
        lines.extend(waits.iter().map(|wait| format!("waits: {wait}")));
        lines.extend(stalled.iter().map(|why| format!("stalled: {why}")));
        let has_step = |kind| steps.iter().any(|step| step.kind == kind);
        if !self.restarts.is_empty() && !has_step("Stop") {
            lines.push(format!("pods restart, because of {}", self.restarts.join(", ")));
        } else if self.action == Action::Update && !has_step("Stop") && !has_step("Start") {
            lines.push("no pod restarts".to_owned());
        }
        match after {
            Some(after) if *before != Some(*after) => lines.extend(self.loss_table(*after).lines().map(str::to_owned)),
            Some(after) if self.action == Action::Update => lines.push(format!("durability stays {after}")),
            _ => {}
        }
        if after.is_some_and(|after| after.replicas == 1) && before.is_some_and(|before| before.replicas > 1) {
            lines.push("with one replica, a disk failure loses the whole stream".to_owned());
        }
        lines.extend(self.notes.iter().map(|note| format!("note: {note}")));
        lines
    }

    fn loss_table(&self, after: Guarantee) -> String {
        let before = self.forecast.before.map(|before| format!("BEFORE: {before}"));
        let titles: Vec<String> =
            ["CAN BE LOST IN".to_owned()].into_iter().chain(before).chain([format!("AFTER: {after}")]).collect();
        let mut table = Table::kubectl(&titles.iter().map(String::as_str).collect::<Vec<_>>());
        for (fault, before, after) in self.losses() {
            table.row([fault.to_owned()].into_iter().chain(before).chain([after]).collect());
        }
        table.render()
    }

    fn json(&self) -> Value {
        let Forecast { steps, waits, stalled, before, after, .. } = &self.forecast;
        let changes: Value =
            self.changes.iter().map(|it| json!({"field": it.field, "from": it.from, "to": it.to})).collect();
        let kept: Value = self.kept.iter().map(|it| json!({"field": it.field, "value": it.to})).collect();
        let steps: Value = steps.iter().map(|it| json!({"type": it.kind, "description": it.description})).collect();
        let guarantee = |it: &Option<Guarantee>| it.map(|it| json!({"replicas": it.replicas, "promise": it.promise()}));
        let loss = |(fault, before, after): (&str, Option<String>, String)| json!({"fault": fault, "before": before, "after": after});
        json!({
            "kind": self.id.kind.to_string(), "namespace": self.id.namespace, "name": self.id.name,
            "action": self.action.to_string(), "changes": changes, "kept": kept, "refused": self.refused,
            "steps": steps, "waits": waits, "stalled": stalled,
            "restartsPods": !self.restarts.is_empty(), "restartCauses": self.restarts,
            "before": guarantee(before), "after": guarantee(after),
            "losses": self.losses().into_iter().map(loss).collect::<Value>(), "notes": self.notes,
            "removals": self.removals.iter().map(Removed::json).collect::<Value>(),
        })
    }
}

pub(super) fn text(entries: &[Entry], others: &[Other]) -> String {
    let has_namespaces = entries.iter().map(|entry| &entry.id.namespace).collect::<BTreeSet<_>>().len() > 1;
    let mut groups: BTreeMap<(Action, Kind, Vec<String>), Vec<String>> = BTreeMap::new();
    let mut counts: BTreeMap<Action, usize> = BTreeMap::new();
    for entry in entries {
        let Id { kind, namespace, name } = &entry.id;
        let name = if has_namespaces { format!("{namespace}/{name}") } else { name.clone() };
        groups.entry((entry.action, *kind, entry.lines())).or_default().push(name);
        *counts.entry(entry.action).or_default() += 1;
    }
    let mut text = String::new();
    for ((action, kind, lines), names) in &groups {
        let kind = if names.len() > 1 { format!("{} {kind}s", names.len()) } else { kind.to_string() };
        text.push_str(&format!("{action} {kind}: {}\n", some_of(names)));
        lines.iter().for_each(|line| text.push_str(&format!("  {line}\n")));
        text.push('\n');
    }
    text.push_str(&not_planned(entries, others));
    let stalled = entries.iter().filter(|entry| entry.forecast.stalled.is_some()).count();
    let counts = counts.iter().map(|(action, count)| (action.to_string(), *count));
    let removing = entries.iter().filter(|entry| !entry.removals.is_empty()).count();
    let more = [("removing messages", removing), ("stalled", stalled), ("not planned", others.len())];
    let counts = counts.chain(more.map(|(what, count)| (what.to_owned(), count))).filter(|(_, count)| *count > 0);
    let counts: Vec<String> = counts.map(|(what, count)| format!("{count} {what}")).collect();
    format!("{text}plan: {}; nothing was applied\n", counts.join(", "))
}

/// A line for each kind. Names have their namespaces where those differ.
fn not_planned(entries: &[Entry], others: &[Other]) -> String {
    let mut namespaces: BTreeSet<&String> = entries.iter().map(|entry| &entry.id.namespace).collect();
    namespaces.extend(others.iter().filter_map(|other| other.namespace.as_ref()));
    let mut kinds: BTreeMap<(&str, &str), Vec<&Other>> = BTreeMap::new();
    for other in others {
        kinds.entry((&other.kind, &other.api_version)).or_default().push(other);
    }
    let mut text = String::new();
    for ((kind, api_version), objects) in &kinds {
        let has_namespaces = namespaces.len() > 1 || objects.iter().any(|other| other.namespace.is_none());
        let names = objects.iter().map(|other| match &other.namespace {
            Some(namespace) if has_namespaces => format!("{namespace}/{}", other.name),
            _ => other.name.clone(),
        });
        text.push_str(&format!("not planned: {kind} ({api_version}) {}\n", some_of(&names.collect::<Vec<_>>())));
    }
    text
}

pub(super) fn json(entries: &[Entry], others: &[Other]) -> Value {
    let other =
        |it: &Other| json!({"apiVersion": it.api_version, "kind": it.kind, "namespace": it.namespace, "name": it.name});
    json!({
        "items": entries.iter().map(Entry::json).collect::<Value>(),
        "notPlanned": others.iter().map(other).collect::<Value>(),
    })
}
