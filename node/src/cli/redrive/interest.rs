//! Whether an interest stream would keep a copy. It acknowledges a message that no consumer wants, and drops it.

use std::collections::BTreeSet;
use std::time::Duration;

use headwater_protocol::subject;
use headwater_remote::{Connection, Error};
use serde_json::{Value, json};

use super::retry::retry;

/// The filters of a stream's consumers.
#[derive(Default)]
pub(super) struct Interest(BTreeSet<String>);

impl Interest {
    pub(super) async fn read(connection: &Connection, stream: &str, retry_for: Duration) -> Result<Self, Error> {
        let (api, mut interest, mut offset) = (format!("CONSUMER.LIST.{stream}"), Self::default(), 0_u64);
        loop {
            let body = json!({"offset": offset}).to_string();
            let page = retry(retry_for, async || connection.request::<Value>(&api, body.clone()).await).await?;
            for consumer in page["consumers"].as_array().into_iter().flatten() {
                interest.add(&consumer["config"]);
            }
            offset += page["limit"].as_u64().unwrap_or(0).max(1);
            if offset >= page["total"].as_u64().unwrap_or(0) {
                return Ok(interest);
            }
        }
    }

    fn add(&mut self, config: &Value) {
        let all = config["filter_subjects"].as_array().into_iter().flatten().chain([&config["filter_subject"]]);
        let mut filters: Vec<&str> = all.filter_map(Value::as_str).filter(|filter| !filter.is_empty()).collect();
        if filters.is_empty() {
            filters.push(">");
        }
        self.0.extend(filters.into_iter().map(str::to_owned));
    }

    /// `stored` is `None` if the subject is not known in advance.
    pub(super) fn wants(&self, stored: Option<&[u8]>) -> bool {
        self.0.contains(">")
            || stored.is_some_and(|stored| self.0.iter().any(|filter| subject::matches(filter.as_bytes(), stored)))
    }
}
