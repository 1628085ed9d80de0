//! `headwater redrive`: lists the dead letters in a stream, and sends them back.
//!
//! The command is an ordinary client, so the user's permissions apply to all that it does. It keeps no state: a letter
//! is deleted only after its copy is acknowledged, and the copy's message id makes a second attempt a duplicate.

mod args;
mod interest;
mod letter;
mod output;
mod redirect;
mod retry;
mod routes;
mod sender;

use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, ensure};
use headwater_remote::{Connection, Error, Reader, Selection, StreamInfo};

pub(crate) use self::args::RedriveArgs;
use self::letter::Letter;
use self::output::Output;
use self::redirect::Redirect;
use self::retry::retry;
use self::routes::Routes;
use self::sender::Sender;

pub(crate) async fn run(args: RedriveArgs) -> anyhow::Result<ExitCode> {
    let (endpoint, redirect) = match (args.endpoint(), args.redirect()) {
        (Ok(endpoint), Ok(redirect)) => (endpoint, redirect),
        (Err(why), _) | (_, Err(why)) => return Ok(super::reject(&[why.to_string()], super::USAGE)),
    };
    let connection = Connection::new(endpoint, "headwater redrive".to_owned());
    Box::pin(redrive(&args, &connection, redirect)).await
}

async fn redrive(
    args: &RedriveArgs,
    connection: &Arc<Connection>,
    redirect: Option<Redirect>,
) -> anyhow::Result<ExitCode> {
    let server = connection.server().await.map_err(|error| match error {
        Error::Denied(_) => anyhow!("{error}; check the login in --server or --nkey, and any files in --tls-dir"),
        _ => anyhow!("{error}; check that the node is running, and that --server is its client address"),
    })?;
    let target = &args.target;
    let info = retry(args.retry_for, async || connection.stream_info(target).await).await;
    let info = info.with_context(|| format!("stream {target}"))?;
    let denies_delete = info.config["deny_delete"] == true || info.config["sealed"] == true;
    ensure!(
        !denies_delete || !args.send || args.keep,
        "stream {target} does not allow deleting messages; add --keep to send its letters and leave them there"
    );
    let routes = Routes::new(args, connection, redirect, server.max_payload);
    let mut sender = args.send.then(|| Sender::new(args, connection, routes));
    let filters = args.subject.iter().cloned().collect();
    let mut reader = Reader::new(connection, Selection { stream: target.clone(), filters, ..Selection::default() });
    let mut output = Output::begin(args);
    let outcome = Box::pin(walk(args, &info, &mut reader, sender.as_mut(), &mut output)).await;
    reader.close().await;
    let is_complete = output.end(outcome.as_ref().err());
    outcome.map(|()| if is_complete { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Handles one batch at a time. It ends at the last sequence in `info`, so a message that dies again is not sent twice.
async fn walk(
    args: &RedriveArgs,
    info: &StreamInfo,
    reader: &mut Reader,
    mut sender: Option<&mut Sender<'_>>,
    output: &mut Output<'_>,
) -> anyhow::Result<()> {
    let (target, last) = (&args.target, info.state.last_seq);
    let (mut after, mut left) = (0, args.limit.map_or(usize::MAX, usize::from));
    while let Some(from) = args.next_seq(after).filter(|from| *from <= last && left > 0) {
        let batch = retry(args.retry_for, async || reader.next(from - 1).await).await;
        let batch = batch.with_context(|| format!("cannot read stream {target}"))?;
        ensure!(
            batch.incarnation == info.incarnation() && batch.through >= from,
            "stream {target} was recreated while it was being read"
        );
        after = batch.through;
        let mut letters = Vec::new();
        for message in batch.messages.into_iter().filter(|message| message.seq <= last && args.has_seq(message.seq)) {
            match Letter::parse(message) {
                _ if left == 0 => break,
                Some(letter) if args.selects(&letter) => {
                    letters.push(letter);
                    left -= 1;
                }
                Some(_) => {}
                None => output.count_other_message(),
            }
        }
        match &mut sender {
            Some(sender) => Box::pin(sender.send(&letters, output)).await?,
            None => letters.iter().for_each(|letter| output.list(letter)),
        }
    }
    Ok(())
}
