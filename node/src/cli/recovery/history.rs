//! `headwater recovery --history`: the recoveries that each node remembers.

use std::process::ExitCode;
use std::sync::Arc;

use futures::future::join_all;
use headwater_admin::table::{escape, printable};
use headwater_plan::wire::replay::HistoryReport;
use headwater_plan::{qualified_name, split_qualified};

use super::{CATALOG_ROW, RecoveryArgs, Seen, keep_only, members, poll, render_json, with_hint};
use crate::cli::planner::AdminClient;

pub(super) async fn run(client: &AdminClient, args: &RecoveryArgs) -> anyhow::Result<ExitCode> {
    let members = members(client, &args.url).await;
    let stream = args.stream.as_deref().map(split_qualified);
    let mut seen = Vec::new();
    let reports = join_all(members.iter().map(|member| client.recovery_history(&member.url, stream))).await;
    for (member, report) in members.iter().zip(reports) {
        let report = report.map_err(|error| Arc::new(anyhow::Error::from(error)));
        seen.push(Seen { name: member.name.clone(), url: member.url.clone(), report });
    }
    let has_answer = seen.iter().any(|node| node.report.is_ok());
    if let Some(name) = args.stream.as_deref().filter(|_| has_answer) {
        let exists = keep_only(&mut poll(client, &members).await, name) > 0;
        anyhow::ensure!(exists, "no node that answered has a stream {}", with_hint(name));
    }
    let text = if args.json { render_json(&seen) } else { render(&seen) };
    crate::cli::terminal::write_raw(&printable(&text));
    anyhow::ensure!(has_answer, "no node sent its history");
    Ok(ExitCode::SUCCESS)
}

fn render(seen: &[Seen<HistoryReport>]) -> String {
    let mut text = String::new();
    for node in seen {
        match &node.report {
            Err(why) => text += &format!("{}: no history: {why}\n", node.name),
            Ok(report) if report.replicas.is_empty() => text += &format!("{}: no recoveries\n", report.node),
            Ok(report) => {
                for replica in &report.replicas {
                    let name = match replica.stream.as_str() {
                        "" => CATALOG_ROW.to_owned(),
                        stream => escape(&qualified_name(&replica.account, stream)),
                    };
                    for recovery in &replica.history.recoveries {
                        text += &format!("{}: {name}: {recovery}\n", report.node);
                    }
                }
            }
        }
    }
    text
}
