//! A `permissions` block, as the table of an auth file.

use headwater_protocol::subject::likely_mistake;
use toml::{Table, Value};

use super::others::Block;
use super::values::{Checked, each};
use crate::Report;
use crate::syntax::Entry;

/// Of two spellings of one key, nats-server takes either at random.
pub(super) const RESPELLED: &str = "is also given in another spelling; remove one";

pub(super) fn read(block: &Entry, report: &mut Report) -> Checked<Table> {
    let mut table = Table::new();
    each(block.map()?, report, |key, entry, report| match key {
        "pub" | "publish" | "import" => put(&mut table, "publish", lists(entry, report)?),
        "sub" | "subscribe" | "export" => put(&mut table, "subscribe", lists(entry, report)?),
        "publish_allow_responses" | "allow_responses" => put(&mut table, "allow_responses", responses(entry, report)?),
        _ => entry.not_honored(Block::Complete, report),
    });
    Ok(table)
}

pub(super) fn put(table: &mut Table, key: &str, value: impl Into<Value>) -> Checked {
    table.insert(key.to_owned(), value.into()).map_or(Ok(()), |_| Err(RESPELLED))
}

fn lists(block: &Entry, report: &mut Report) -> Checked<Table> {
    let mut table = Table::new();
    let mut list = |key: &str, entry: &Entry, report: &mut Report| match key {
        "allow" if entry.texts()?.is_empty() => {
            report
                .warn(&entry.origin, "an empty list allows everything, as in nats-server; deny \">\" to allow nothing");
            Ok(())
        }
        "allow" | "deny" => {
            for why in entry.texts()?.into_iter().filter_map(likely_mistake) {
                report.warn(&entry.origin, why);
            }
            put(&mut table, key, entry.texts()?)
        }
        _ => entry.not_honored(Block::Complete, report),
    };
    match block.map() {
        Ok(entries) => each(entries, report, list),
        Err(_) => list("allow", block, report)?,
    }
    Ok(table)
}

fn responses(block: &Entry, report: &mut Report) -> Checked<Value> {
    let Ok(entries) = block.map() else { return block.switch().map(Value::from) };
    let mut table = Table::new();
    each(entries, report, |key, entry, report| match key {
        "max" | "max_msgs" | "max_messages" | "max_responses" => match entry.integer()? {
            0 => Ok(()),
            max => put(&mut table, "max", max.max(-1)),
        },
        "expires" | "expiration" | "ttl" => put(&mut table, "expires", entry.text()?),
        _ => entry.not_honored(Block::Complete, report),
    });
    Ok(table.into())
}
