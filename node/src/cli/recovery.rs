//! `headwater recovery`: every replica of every stream, as its own node sees it.

mod check;
mod history;

use std::collections::{BTreeSet, HashMap};
use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use headwater_admin::table::{Table, escape, printable};
use headwater_admin_client::without_login;
use headwater_crds::status::LastRecovery;
use headwater_crds::{ReplicaPhase, ReplicaRole};
use headwater_plan::wire::{DetailedReport, Durability, FullReport, GroupReport, RecoveryReport, Snapshot};
use serde_json::json;

use super::home;
use crate::cli::planner::{AdminClient, Member};
use crate::cli::recover::admin_client;

/// The interval of `--watch`.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The catalog's name in the table. Scripts written for 0.1.0 (level 2) select rows by this spelling.
const CATALOG_ROW: &str = "(catalogue)";
/// Explains the columns of [`render`].
pub(crate) const LEGEND: &str = "
APPLIED: the last Raft index that the replica has applied.
PERSISTED: the last one that its store has fsynced. A restart replays the entries after it.
BEHIND: committed entries that the replica has not applied yet, whatever PERSISTED is.
SNAPSHOT: the index of its newest snapshot, which is async if it is ahead of the data on disk.
FLUSH, SYNC: its allowAsyncFlush and syncMode. PROMISE: those of the stream's weakest voter.
";

/// Arguments of `headwater recovery`.
#[derive(clap::Args)]
pub(crate) struct RecoveryArgs {
    /// Show only this stream, as ACCOUNT/NAME outside $G; fails if no reachable node has it
    #[arg(long, value_name = "NAME")]
    stream: Option<String>,
    /// Refresh every second
    #[arg(long)]
    watch: bool,
    /// Fail unless every node answers, and every stream shown has all its replicas recovered and voting
    #[arg(long, conflicts_with = "watch")]
    check: bool,
    /// List the last recoveries of each replica, oldest first, including those before a restart
    #[arg(long, conflicts_with_all = ["watch", "check"])]
    history: bool,
    /// Print JSON: one line per poll, with one object per node
    #[arg(long)]
    json: bool,
    /// Admin URL of a node. Given once, the other nodes are discovered through it; repeated, only these are queried
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:8222", help_heading = "Connection")]
    url: Vec<String>,
    /// File containing the admin token, for nodes with --admin-token-for-reads
    #[arg(long, value_name = "FILE", value_parser = home::text(), help_heading = "Connection")]
    admin_token_file: Option<String>,
}

/// One node's answer.
pub(crate) struct Seen<R = RecoveryReport> {
    pub(crate) name: String,
    pub(crate) url: String,
    pub(crate) report: Result<R, Arc<anyhow::Error>>,
}

impl Seen<FullReport> {
    fn without_details(&self) -> Seen {
        let report = self.report.as_ref().map(|full| full.detailed.report.clone()).map_err(Arc::clone);
        Seen { name: self.name.clone(), url: self.url.clone(), report }
    }
}

pub(crate) async fn run(args: RecoveryArgs) -> anyhow::Result<ExitCode> {
    let client = admin_client(args.admin_token_file.as_deref())?;
    if args.history {
        return history::run(&client, &args).await;
    }
    loop {
        let mut detailed = poll_in_detail(&client, &members(&client, &args.url).await).await;
        let mut seen: Vec<Seen> = detailed.iter().map(Seen::without_details).collect();
        let missing = args.stream.as_deref().filter(|name| keep_only(&mut seen, name) == 0);
        for node in detailed.iter_mut().filter_map(|node| node.report.as_mut().ok()) {
            node.detailed
                .report
                .groups
                .retain(|group| args.stream.as_ref().is_none_or(|name| group.qualified_name() == *name));
        }
        let text = if args.json { render_json(&detailed) } else { render_text(&seen, &detailed) };
        let mut text = printable(&text);
        if args.watch && !args.json && std::io::stdout().is_terminal() {
            // Overwriting the previous table avoids the flicker of clearing the screen.
            text = format!("\x1b[H{}\x1b[J", text.replace('\n', "\x1b[K\n"));
        }
        if !super::terminal::write_raw(&text) && args.watch {
            return Ok(ExitCode::SUCCESS);
        }
        let answered = seen.iter().filter(|node| node.report.is_ok()).count();
        if let Some(name) = missing.filter(|_| answered > 0) {
            eprintln!(
                "headwater: no node that answered ({answered} of {}) has a stream {}",
                seen.len(),
                with_hint(name)
            );
            if !args.watch {
                return Ok(ExitCode::FAILURE);
            }
        }
        if !args.watch {
            if answered == 0 {
                let advice = seen.iter().find_map(|node| super::advice::for_admin(node.report.as_ref().err()?));
                anyhow::bail!("no node sent a report; {}", advice.unwrap_or("see the nodes' logs"));
            }
            if args.check {
                check::check(&client, &seen).await?;
            }
            return Ok(ExitCode::SUCCESS);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Drops the replicas of all other streams, and returns the number that remain.
fn keep_only(seen: &mut [Seen], stream: &str) -> usize {
    let reports = seen.iter_mut().filter_map(|node| node.report.as_mut().ok());
    reports
        .map(|report| {
            report.groups.retain(|group| group.qualified_name() == stream);
            report.groups.len()
        })
        .sum()
}

/// The name of a stream that was not found. A name alone is in the default account, which is easy to miss.
pub(super) fn with_hint(name: &str) -> String {
    if name.contains('/') { name.to_owned() } else { format!("{name} (outside $G, name it ACCOUNT/{name})") }
}

/// Turns a node's address, with or without a scheme, into a URL.
pub(super) fn base_url(typed: &str) -> String {
    let url = typed.trim_end_matches('/');
    if url.contains("://") { url.to_owned() } else { format!("http://{url}") }
}

/// The nodes to ask: those in `urls` or, if there is only one, all the members that it knows.
pub(super) async fn members(client: &AdminClient, urls: &[String]) -> Vec<Member> {
    let named = |url: &String| {
        let url = base_url(url);
        Member { name: without_login(url.split("://").last().unwrap_or(&url)), url }
    };
    let members: Vec<Member> = urls.iter().map(named).collect();
    if let [only] = members.as_slice()
        && let Ok(known) = client.members(&only.url).await
        && !known.is_empty()
    {
        return known;
    }
    members
}

/// Asks every node at once.
pub(crate) async fn poll(client: &AdminClient, members: &[Member]) -> Vec<Seen> {
    poll_in_detail(client, members).await.iter().map(Seen::without_details).collect()
}

async fn poll_in_detail(client: &AdminClient, members: &[Member]) -> Vec<Seen<FullReport>> {
    join_all(members.iter().map(|member| async {
        let report = client.full_recovery(&member.url).await;
        let name = report.as_ref().map_or_else(|_| member.name.clone(), |r| r.detailed.report.node.clone());
        Seen { name, url: member.url.clone(), report: report.map_err(|error| Arc::new(error.into())) }
    }))
    .await
}

/// The table, the recovery records and, if the table has a replica, its legend.
fn render_text(seen: &[Seen], detailed: &[Seen<FullReport>]) -> String {
    let has_replicas = seen.iter().any(|node| node.report.as_ref().is_ok_and(|report| !report.groups.is_empty()));
    let replays = detailed.iter().filter_map(|node| node.report.as_ref().ok()).flat_map(|full| &full.replays);
    let in_memory: BTreeSet<u64> =
        replays.filter(|(_, now)| now.replay.is_some_and(|replay| replay.in_memory)).map(|(group, _)| *group).collect();
    let mut text = render_table(seen, None, &in_memory);
    for (node, group) in check::unreported_voters(seen) {
        text += &format!("{node}: {}: has not opened its replica yet\n", stream_name(group));
    }
    format!("{text}{}{}", render_records(detailed), if has_replicas { LEGEND } else { "" })
}

/// The lines on each replica's last recovery, on a running one, and on what a crash would replay.
fn render_records(seen: &[Seen<FullReport>]) -> String {
    let mut text = String::new();
    for FullReport { detailed, replays, .. } in seen.iter().filter_map(|node| node.report.as_ref().ok()) {
        let DetailedReport { report, details, .. } = detailed;
        for group in &report.groups {
            let last = details.get(&group.group).and_then(|details| details.last_recovery);
            let now = replays.get(&group.group).copied().unwrap_or_default();
            let lines = [
                last.map(|record| LastRecovery::from(record).to_string()),
                now.progress.map(|progress| progress.to_string()),
                now.replay.map(|replay| replay.to_string()),
            ];
            for line in lines.into_iter().flatten() {
                text += &format!("{}: {}: {line}\n", report.node, stream_name(group));
            }
        }
    }
    text
}

fn render_json<R: serde::Serialize>(seen: &[Seen<R>]) -> String {
    let nodes: Vec<_> = seen
        .iter()
        .map(|node| match &node.report {
            Ok(report) => json!({"url": without_login(&node.url), "report": report}),
            Err(why) => json!({"url": without_login(&node.url), "name": node.name, "error": why.to_string()}),
        })
        .collect();
    format!("{}\n", json!(nodes))
}

/// The table, with one row per replica, sorted by stream. Warnings follow it.
pub(crate) fn render(seen: &[Seen], only: Option<&str>) -> String {
    render_table(seen, only, &BTreeSet::new())
}

/// `in_memory` has the groups of the streams that live in memory.
fn render_table(seen: &[Seen], only: Option<&str>, in_memory: &BTreeSet<u64>) -> String {
    let mut table = Table::new(&[
        ("NODE", false),
        ("STREAM", false),
        ("ROLE", false),
        ("PHASE", false),
        ("APPLIED", true),
        ("PERSISTED", true),
        ("BEHIND", true),
        ("SNAPSHOT", false),
        ("FLUSH", false),
        ("SYNC", false),
        ("PROMISE", false),
    ]);
    let wanted = |group: &&GroupReport| only.is_none_or(|name| group.qualified_name() == name);
    let mut rows: Vec<(&str, &GroupReport)> = seen
        .iter()
        .filter_map(|node| Some((node.name.as_str(), node.report.as_ref().ok()?)))
        .flat_map(|(name, report)| report.groups.iter().filter(wanted).map(move |group| (name, group)))
        .collect();
    rows.sort_by_cached_key(|(node, group)| (group.qualified_name(), *node));
    let mut committed: HashMap<u64, u64> = HashMap::new();
    for (_, group) in &rows {
        let highest = committed.entry(group.group).or_default();
        *highest = group.watermarks.committed.max(*highest);
    }
    for (node, group) in &rows {
        table.row(cells(node, group, committed[&group.group], in_memory.contains(&group.group)));
    }
    for node in seen {
        if let Err(why) = &node.report {
            table.remark(node.name.clone(), format!("unreachable: {why}"));
        }
    }
    let mut text = table.render();
    for node in seen {
        if let Some(space) = node.report.as_ref().ok().and_then(|report| report.space).filter(|space| space.is_low) {
            text += &format!(
                "{}: rejects new messages: {} bytes free on the store's file system, less than {}\n",
                node.name, space.free_bytes, space.min_free_bytes
            );
        }
    }
    for (node, group) in &rows {
        if let Some(why) = &group.phase_why {
            text += &format!("{node}: {}: {}\n", stream_name(group), escape(why));
        }
        for loss in &group.losses {
            text += &format!("{node}: {}: LOST: {loss}\n", stream_name(group));
        }
    }
    text
}

fn stream_name(group: &GroupReport) -> String {
    if group.stream.is_empty() { CATALOG_ROW.to_owned() } else { escape(&group.qualified_name()) }
}

fn cells(node: &str, group: &GroupReport, committed: u64, is_in_memory: bool) -> Vec<String> {
    let marks = &group.watermarks;
    let promise = if group.knows_promise() { group.promise.to_string() } else { "-".to_owned() };
    vec![
        node.to_owned(),
        stream_name(group),
        role(group.role).to_owned(),
        group.phase.as_str().to_owned(),
        marks.applied.to_string(),
        marks.persisted.to_string(),
        // Entries known to be committed anywhere that this replica has not applied.
        committed.saturating_sub(marks.applied).to_string(),
        group.snapshot.map_or_else(|| "-".to_owned(), snapshot),
        if group.effective.allow_async_flush { "async" } else { "sync" }.to_owned(),
        sync(group.effective),
        if is_in_memory { "memory".to_owned() } else { promise },
    ]
}

pub(super) fn role(role: ReplicaRole) -> &'static str {
    match role {
        ReplicaRole::Leader => "leader",
        ReplicaRole::Follower => "follower",
        ReplicaRole::Candidate => "candidate",
        ReplicaRole::Learner => "learner",
        ReplicaRole::Unknown => "unknown",
    }
}

fn snapshot(snapshot: Snapshot) -> String {
    if snapshot.r#async {
        format!("{} async, {} in WAL", snapshot.index, snapshot.missing)
    } else {
        snapshot.index.to_string()
    }
}

fn sync(durability: Durability) -> String {
    match durability.sync_interval_ms {
        Some(ms) => format!("{}({})", durability.sync_mode, headwater_crds::GoDuration::from_millis(ms)),
        None => durability.sync_mode.to_string(),
    }
}

/// Whether every replica of the stream answers, has recovered, and knows a leader.
pub(crate) fn is_recovered(seen: &[Seen], stream: &str) -> bool {
    seen.iter().all(|node| {
        let group = node.report.as_ref().ok().and_then(|r| r.stream(headwater_plan::ACCOUNT, stream));
        group.is_some_and(|g| g.phase == ReplicaPhase::Recovered && g.leader.is_some())
    })
}

#[cfg(test)]
mod tests {
    use headwater_crds::SyncMode;
    use headwater_plan::wire::replay::{Replay, ReplayDetails};
    use headwater_plan::wire::{StoreSpace, Voter, Watermarks};

    use super::*;

    fn seen(name: &str, role: ReplicaRole, applied: u64, snapshot: Snapshot) -> Seen {
        let durability =
            Durability { sync_mode: SyncMode::Interval, sync_interval_ms: Some(120_000), allow_async_flush: true };
        let group = GroupReport {
            group: 3,
            stream: "ORDERS".into(),
            account: "$G".into(),
            role,
            leader: Some("n1".into()),
            term: 1,
            watermarks: Watermarks { applied, committed: applied, persisted: 5, ..Watermarks::default() },
            snapshot: Some(snapshot),
            phase: ReplicaPhase::Recovered,
            phase_why: None,
            losses: Vec::new(),
            effective: durability,
            desired: durability,
            promise: durability,
            generation: 1,
            barrier: None,
            quorum_acked_ms: None,
            voters: vec![Voter { node: "n1".into(), node_id: 1, effective: durability, generation: 1, granted: None }],
            learners: Vec::new(),
        };
        let report = RecoveryReport {
            cluster_id: "c".into(),
            node: name.into(),
            node_id: 1,
            boot_id: "b".into(),
            groups: vec![group],
            space: Some(StoreSpace { free_bytes: 90, min_free_bytes: 100, is_low: name == "n2" }),
            format_level: 1,
        };
        Seen { name: name.into(), url: "http://x".into(), report: Ok(report) }
    }

    #[test]
    fn a_table_with_replicas_has_a_legend() {
        let mut all = [seen("n1", ReplicaRole::Leader, 7, Snapshot { index: 5, r#async: false, missing: 0 })];
        assert!(render_text(&all, &[]).contains("\nBEHIND: committed entries"));
        keep_only(&mut all, "OTHER");
        assert!(!render_text(&all, &[]).contains("BEHIND:"));
    }

    #[tokio::test]
    async fn a_voter_whose_node_is_still_starting_fails_the_check() {
        let snapshot = Snapshot { index: 5, r#async: false, missing: 0 };
        let mut all = ["n1", "n2", "n3"].map(|name| seen(name, ReplicaRole::Follower, 7, snapshot));
        assert!(check::unreported_voters(&all).is_empty());
        all[0].report.iter_mut().for_each(|report| report.groups.clear());
        assert!(check::unreported_voters(&all[1..]).is_empty(), "n1 was not asked");
        assert_eq!(render_text(&all, &[]).matches("n1: ORDERS: has not opened its replica yet").count(), 1);

        let client = AdminClient::new(None).unwrap();
        for (asked, why) in [(&all[..], "n1 has not opened its replica of ORDERS"), (&all[..1], "no node has opened")] {
            let error = check::check(&client, asked).await.unwrap_err().to_string();
            assert!(error.starts_with(why), "{error}");
        }
    }

    #[test]
    fn a_replica_that_does_not_know_the_voters_shows_no_promise() {
        let snapshot = Snapshot { index: 5, r#async: false, missing: 0 };
        let mut all = [seen("n1", ReplicaRole::Unknown, 7, snapshot), seen("n2", ReplicaRole::Learner, 7, snapshot)];
        all[1].report.iter_mut().for_each(|report| report.groups[0].voters.clear());
        let table = render(&all, None);
        assert_eq!(table.lines().filter(|row| row.ends_with(" -")).count(), 2, "{table}");
    }

    #[test]
    fn an_in_memory_stream_does_not_promise_its_sync_mode() {
        let node = seen("n1", ReplicaRole::Leader, 7, Snapshot { index: 5, r#async: false, missing: 0 });
        let report = node.report.as_ref().unwrap().clone();
        let detailed = DetailedReport { report, details: Default::default(), resources: None };
        let replays = [(3, ReplayDetails { replay: Some(Replay::IN_MEMORY), ..ReplayDetails::default() })].into();
        let sent = serde_json::to_string(&FullReport { detailed, replays, paused_streams: None }).unwrap();
        let full: FullReport = serde_json::from_str(&sent).unwrap();
        let text = render_text(&[node], &[Seen { name: "n1".into(), url: String::new(), report: Ok(full) }]);
        assert!(text.lines().nth(1).unwrap().trim_end().ends_with(" memory"), "{text}");
        assert!(text.contains("n1: ORDERS: lives in memory") && !text.contains("would replay"), "{text}");
    }

    #[test]
    fn every_replica_is_a_row_and_so_is_an_unreachable_node() {
        let mut all = vec![
            seen("n1", ReplicaRole::Leader, 120, Snapshot { index: 110, r#async: true, missing: 105 }),
            seen("n2", ReplicaRole::Follower, 90, Snapshot { index: 5, r#async: false, missing: 0 }),
        ];
        assert!(is_recovered(&all, "ORDERS"));
        all.push(Seen {
            name: "n3".into(),
            url: "http://y".into(),
            report: Err(anyhow::anyhow!("connection refused").into()),
        });
        assert!(!is_recovered(&all, "ORDERS"));
        let expected = "\
NODE  STREAM  ROLE      PHASE      APPLIED  PERSISTED  BEHIND  SNAPSHOT               FLUSH  SYNC          PROMISE
n1    ORDERS  leader    Recovered      120          5       0  110 async, 105 in WAL  async  interval(2m)  interval(2m)+async
n2    ORDERS  follower  Recovered       90          5      30  5                      async  interval(2m)  interval(2m)+async
n3    unreachable: connection refused
n2: rejects new messages: 90 bytes free on the store's file system, less than 100
";
        assert_eq!(render(&all, None), expected);
        assert!(!render(&all, Some("OTHER")).contains("ORDERS"));
        assert_eq!(keep_only(&mut all, "ORDERS"), 2);
        assert_eq!(render(&all, None), expected);
        assert_eq!(keep_only(&mut all, "OTHER"), 0);
        assert!(!render(&all, None).contains("ORDERS") && !render_json(&all).contains("ORDERS"));
    }
}
