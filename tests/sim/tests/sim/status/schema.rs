//! Every status that the operator would compute from a run's reports must be one that the API server accepts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use anyhow::{Context as _, Result, bail, ensure};
use headwater_admin::wire::{FullReport, GroupReport};
use headwater_crds::StreamStatus;
use headwater_plan::cluster::node_status;
use headwater_plan::{Desired, NodeAnswer, Now, ServerStream, StreamView, assemble, plan, status};
use serde_json::{Value, json};

use crate::world::{World, name_of};

/// The schema of each kind's status.
static SCHEMAS: LazyLock<BTreeMap<String, Value>> = LazyLock::new(|| {
    let specs = headwater_crds::crd::all().into_iter().map(|crd| crd.spec);
    let status = |versions: Value| versions[0]["schema"]["openAPIV3Schema"]["properties"]["status"].clone();
    specs.map(|spec| (spec.names.kind, status(json!(spec.versions)))).collect()
});

pub(crate) fn load_schemas() {
    LazyLock::force(&SCHEMAS);
}

/// Replays the answers, and checks the statuses whenever the nodes' latest ones have a new shape. Those are of different
/// ages, as in a slow poll. Returns the number of statuses.
pub(super) fn check(world: &World, answers: Vec<(usize, Option<FullReport>)>) -> Result<usize> {
    let (now, streams) = (Now::from_unix_ms((headwater_sim::true_time_ns() / 1_000_000) as i64), world.streams());
    let (mut latest, mut shapes, mut previous) = (BTreeMap::new(), BTreeSet::new(), BTreeMap::new());
    for (host, report) in answers {
        latest.insert(name_of(host).to_string(), report);
        for entry in streams.iter().map(|stream| stream.entry()) {
            let (account, name) = (&entry.key.account, &entry.key.name);
            let groups = latest.values().map(|full| full.as_ref()?.detailed.report.stream(account, name).map(shape));
            if !shapes.insert(format!("{:?}", Vec::from_iter(groups))) {
                continue;
            }
            let answers = Vec::from_iter(latest.iter().map(|(node, full)| NodeAnswer {
                name: node.clone(),
                url: format!("http://{node}"),
                pod: None,
                at: now,
                report: full.as_ref().map(|full| full.detailed.report.clone()).ok_or_else(|| "no answer".to_owned()),
            }));
            let server =
                ServerStream { config: entry.config.clone(), owner: None, generation: 1, created: now.to_string() };
            let (desired, observed) = (
                Desired::unmanaged(account, name),
                assemble(account, name, &answers, StreamView::Present(server), now),
            );
            let mut computed: StreamStatus =
                status::report(&desired, &observed, &plan(&desired, &observed, now), previous.get(name), now);
            let on = |node: &str| {
                let full = latest.get(node)?.as_ref()?;
                Some((full, full.detailed.report.stream(account, name)?.group))
            };
            status::add_details(&mut computed, |node| {
                on(node).and_then(|(it, id)| it.detailed.details.get(&id).cloned())
            });
            status::add_replays(&mut computed, |node| on(node).and_then(|(it, id)| it.replays.get(&id).copied()));
            status::keep_rejoining(&mut computed, previous.get(name), |node| on(node).is_some());
            let cluster = node_status::report(1, &answers, Ok(()), None, now);
            for (kind, status) in [("Stream", json!(computed)), ("StreamCluster", json!(cluster))] {
                fits(&status, &SCHEMAS[kind])
                    .with_context(|| format!("the API server rejects this {kind}'s {status}"))?;
            }
            previous.insert(name.clone(), computed);
        }
    }
    Ok(shapes.len())
}

fn shape(group: &GroupReport) -> String {
    let GroupReport { role, phase, voters, learners, losses, promise, .. } = group;
    format!("{role:?} {phase:?} {} {} {} {promise}", voters.len(), learners.len(), losses.len())
}

/// The checks of the API server that the schemas of our statuses use.
fn fits(value: &Value, schema: &Value) -> Result<()> {
    let is_within = |number: f64, min: &str, max: &str| {
        schema[min].as_f64().is_none_or(|min| number >= min) && schema[max].as_f64().is_none_or(|max| number <= max)
    };
    ensure!(schema["enum"].as_array().is_none_or(|allowed| allowed.contains(value)), "{value} is not allowed");
    match (value, schema["type"].as_str().context("the schema has no such field")?) {
        (Value::Bool(_), "boolean") => {}
        (Value::Number(number), "integer") => {
            let number = number.as_i64().context("it is no int64")?;
            ensure!(schema["format"] != "int32" || i32::try_from(number).is_ok(), "{number} is no int32");
            ensure!(is_within(number as f64, "minimum", "maximum"), "{number} is out of range");
        }
        (Value::String(text), "string") => {
            ensure!(is_within(text.chars().count() as f64, "minLength", "maxLength"), "{text:?} has a wrong length");
            let is_time = || text.parse::<headwater_protocol::rfc3339::ApiTime>().is_ok();
            ensure!(schema["format"] != "date-time" || is_time(), "{text:?} is no time");
        }
        (Value::Array(items), "array") => {
            ensure!(is_within(items.len() as f64, "minItems", "maxItems"), "it has {} items", items.len());
            let (keys, mut seen) = (schema["x-kubernetes-list-map-keys"].as_array(), BTreeSet::new());
            for item in items {
                let key = keys.map(|keys| Value::from_iter(keys.iter().map(|key| item[key.as_str().unwrap()].clone())));
                ensure!(key.is_none_or(|key| seen.insert(key.to_string())), "the key of {item} is a duplicate");
                fits(item, &schema["items"])?;
            }
        }
        (Value::Object(fields), "object") => {
            for required in schema["required"].as_array().into_iter().flatten() {
                ensure!(fields.contains_key(required.as_str().unwrap()), "{required} is missing");
            }
            for (name, field) in fields {
                let schema = schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]);
                fits(field, schema).with_context(|| name.clone())?;
            }
        }
        (_, wanted) => bail!("{value} is no {wanted}"),
    }
    Ok(())
}

#[test]
fn a_status_that_the_api_server_would_reject_does_not_fit() {
    let replica = json!({"node": "n0", "role": "Leader", "phase": "Recovered"});
    fits(&json!({"replicas": [replica]}), &SCHEMAS["Stream"]).unwrap();
    for (status, why) in [
        (json!({"replicas": [replica, replica]}), "duplicate"),
        (json!({"replicas": [{"node": "n0"}]}), "missing"),
        (json!({"unheardOf": 1}), "no such field"),
        (json!({"messages": u64::MAX}), "no int64"),
    ] {
        let error = format!("{:#}", fits(&status, &SCHEMAS["Stream"]).unwrap_err());
        assert!(error.contains(why), "{error}");
    }
}
