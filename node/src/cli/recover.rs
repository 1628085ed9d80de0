//! `headwater recover`: forces a stream or the catalog to continue from its surviving replicas, after its Raft group
//! has permanently lost its quorum. Entries that only the lost nodes had are discarded.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail};
use headwater_admin::table::escape;
use headwater_plan::wire::{GroupRecover, GroupRecovered};
use serde_json::json;

use super::home;
use super::recovery::{base_url, members, poll};
use crate::cli::planner::{AdminClient, AdminToken, ClientError};

/// How long to wait for the catalog to accept the request, and for the recovered group to elect a leader.
const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_millis(500);
/// The id of the catalog's Raft group.
const CATALOG: u64 = 0;

/// Arguments of `headwater recover`.
#[derive(clap::Args)]
#[command(after_help = "Use this only when nodes are permanently lost; `headwater recovery` is the read-only \
report. This command does nothing while a quorum is reachable. Without --accept-loss it is a dry run that reports what \
would be lost. Catalog voters that are not named are removed permanently and can rejoin only with an empty data \
directory.\n\n\
Exit code: 0 if recovery succeeded or was not needed; 1 otherwise.")]
#[command(group(clap::ArgGroup::new("what").required(true).multiple(false)))]
pub(crate) struct RecoverArgs {
    /// Stream to recover, as ACCOUNT/NAME outside $G
    #[arg(value_name = "STREAM", group = "what")]
    stream: Option<String>,
    /// Print JSON: one line per group
    #[arg(long)]
    json: bool,
    /// Recover the catalog, which must have a quorum before any stream can be recovered
    #[arg(long, visible_alias = "catalogue", group = "what", help_heading = "Recovery")]
    catalog: bool,
    /// Recover the catalog and every stream that has a replica on the named nodes
    #[arg(long, group = "what", help_heading = "Recovery")]
    all: bool,
    /// Comma-separated surviving nodes; recovery continues from the one with the most advanced Raft log
    #[arg(long, value_name = "NAMES", required = true, value_delimiter = ',', help_heading = "Recovery")]
    voters: Vec<String>,
    /// Perform the recovery, discarding entries that only the lost nodes had
    #[arg(long, help_heading = "Recovery")]
    accept_loss: bool,
    /// Recover from the named nodes even if another reachable node has more entries
    #[arg(long, help_heading = "Recovery")]
    force: bool,
    /// Admin URL of a surviving node
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:8222", help_heading = "Connection")]
    url: String,
    /// File containing the admin token
    #[arg(long, value_name = "FILE", value_parser = home::text(), help_heading = "Connection")]
    admin_token_file: Option<String>,
}

pub(crate) async fn run(args: RecoverArgs) -> anyhow::Result<ExitCode> {
    let client = admin_client(args.admin_token_file.as_deref())?;
    let url = base_url(&args.url);
    let mut done = true;
    if args.catalog || args.all {
        done &= recover_group(&client, &url, CATALOG, &args).await?;
    }
    if !args.catalog {
        let groups = groups(&client, &url, args.stream.as_deref()).await;
        if let (Some(name), []) = (&args.stream, groups.as_slice()) {
            bail!(
                "no node that answers has a replica of {}; `headwater recovery` lists the streams",
                super::recovery::with_hint(name)
            );
        }
        for group in groups {
            done &= recover_group(&client, &url, group, &args).await?;
        }
    }
    if !done {
        eprintln!("headwater: nothing was changed; add --accept-loss to recover");
    }
    Ok(if done { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// A client with the token of `--admin-token-file`, if that is given.
pub(super) fn admin_client(token_file: Option<&str>) -> anyhow::Result<AdminClient> {
    let Some(path) = token_file else { return Ok(AdminClient::new(None)?) };
    let flag = || format!("--admin-token-file {path:?}");
    let bytes = headwater_admin_client::files::read(path.as_ref()).with_context(flag)?;
    let (token, warnings) = AdminToken::with_warnings(&bytes).with_context(flag)?;
    for warning in warnings {
        eprintln!("headwater: warning: {}: {warning}", flag());
    }
    Ok(AdminClient::new(Some(token))?)
}

/// The streams' groups on the nodes that answer.
async fn groups(client: &AdminClient, url: &str, stream: Option<&str>) -> Vec<u64> {
    let seen = poll(client, &members(client, &[url.to_owned()]).await).await;
    let reports = seen.iter().filter_map(|node| node.report.as_ref().ok());
    let wanted = reports.flat_map(|report| &report.groups).filter(|group| match stream {
        Some(name) => group.qualified_name() == name,
        None => group.group != CATALOG,
    });
    let mut groups: Vec<u64> = wanted.map(|group| group.group).collect();
    groups.sort_unstable();
    groups.dedup();
    groups
}

/// Recovers one group, and waits until it has a leader. Returns false if it needs recovery and this was a dry run.
async fn recover_group(client: &AdminClient, url: &str, group: u64, args: &RecoverArgs) -> anyhow::Result<bool> {
    let name = if group == CATALOG { "the catalog".to_owned() } else { format!("group {group}") };
    let request = GroupRecover { voters: args.voters.clone(), accept_loss: args.accept_loss, force: args.force };
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    let answer = loop {
        match client.recover_group(url, group, &request).await {
            Ok(answer) => break answer,
            // The catalog may be in the middle of an election.
            Err(ClientError::Refused { code, .. }) if code == "no_leader" && tokio::time::Instant::now() < deadline => {
                tokio::time::sleep(RETRY).await;
            }
            Err(ClientError::Refused { status, code, message }) if !matches!(status, 401 | 403) => {
                let nothing_to_do = matches!(code.as_str(), "majority_answers" | "one_replica");
                if nothing_to_do && args.all {
                    match args.json {
                        true => println!("{}", json!({"group": group, "skipped": code, "message": message})),
                        false => println!("{name}: {message}"),
                    }
                    return Ok(true);
                }
                bail!("{name}: {message}");
            }
            Err(error) => return Err(error).context(name),
        }
    };
    match args.json {
        true => println!("{}", json!(answer)),
        false => print!("{}", text(&name, &answer)),
    }
    if !answer.done {
        return Ok(false);
    }
    let new_group = answer.goes_on_as.unwrap_or(group);
    while !has_leader(client, url, new_group, &answer.source).await {
        if tokio::time::Instant::now() > deadline {
            bail!("{name} has no leader yet: see `headwater recovery`, and the log of {}", answer.source);
        }
        tokio::time::sleep(RETRY).await;
    }
    if !args.json {
        println!("{} has a leader", if group == CATALOG { name } else { format!("group {new_group}") });
    }
    Ok(true)
}

/// Whether `source`, the node that the group was recovered from, reports a leader for it.
async fn has_leader(client: &AdminClient, url: &str, group: u64, source: &str) -> bool {
    let seen = poll(client, &members(client, &[url.to_owned()]).await).await;
    let report = seen.iter().filter(|node| node.name == source).find_map(|node| node.report.as_ref().ok());
    report.is_some_and(|report| {
        let is_led = |g: &headwater_plan::wire::GroupReport| g.group == group && g.leader.is_some();
        // `source` is the only voter until the other replicas have caught up.
        report.groups.iter().any(|g| is_led(g) && g.voters.iter().any(|voter| voter.node == source))
    })
}

fn text(name: &str, answer: &GroupRecovered) -> String {
    let of = if answer.stream.is_empty() { name.to_owned() } else { format!("{} ({name})", escape(&answer.stream)) };
    let verb = if answer.done { "continues" } else { "would continue" };
    let as_group = match answer.goes_on_as {
        Some(group) if group != answer.group => format!(" as group {group}"),
        _ => String::new(),
    };
    let lost_streams = match escape(&answer.lost_streams.join(", ")) {
        names if names.is_empty() => String::new(),
        names => format!("  lost streams, whose replicas were all on those nodes: {names}\n"),
    };
    format!(
        "{of} {verb}{as_group} from {}, whose Raft log ends at entry {} of term {}\n  removed voters: {}\n{lost_streams}  may be lost: {}\n",
        answer.source,
        answer.last_index,
        answer.last_term,
        if answer.given_up.is_empty() { "none".to_owned() } else { answer.given_up.join(", ") },
        answer.may_be_lost
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dry_run_says_what_would_be_lost() {
        let answer = GroupRecovered {
            done: false,
            group: 3,
            goes_on_as: None,
            stream: "ORDERS".into(),
            source: "n1".into(),
            last_index: 90,
            last_term: 4,
            given_up: vec!["n2".into(), "n3".into()],
            lost_streams: vec![],
            missing_entries: 0,
            heard_ms: Some(1200),
            may_be_lost: "a little".into(),
        };
        let expected = "ORDERS (group 3) would continue from n1, whose Raft log ends at entry 90 of term 4\n  removed voters: n2, n3\n  \
                        may be lost: a little\n";
        assert_eq!(text("group 3", &answer), expected);
        let with_streams = GroupRecovered { lost_streams: vec!["A".into(), "B".into()], ..answer.clone() };
        assert!(
            text("the catalog", &with_streams)
                .contains("n3\n  lost streams, whose replicas were all on those nodes: A, B\n  may")
        );
        let done = text("group 3", &GroupRecovered { done: true, goes_on_as: Some(7), ..answer });
        assert!(done.starts_with("ORDERS (group 3) continues as group 7 from n1"), "{done}");
    }
}
