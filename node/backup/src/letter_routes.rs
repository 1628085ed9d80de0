//! Warns about dead letters that will not reach their target after a restore.

use std::collections::BTreeMap;

use bytes::Bytes;
use headwater_core::stream::StreamState;
use headwater_protocol::api::dead_letters;
use headwater_protocol::count::counted;

use crate::manifest::StreamBackup;
use crate::{Cluster, Reason, StreamName, blocking};

/// The held letters and the consumers of one stream that depend on one target.
#[derive(Default)]
pub(crate) struct Senders {
    pub(crate) held: u64,
    consumers: Vec<String>,
}

/// Reads a stream's targets from the parts of its image.
pub(crate) async fn targets_in(image: Vec<Bytes>, has_consumers: bool) -> BTreeMap<String, Senders> {
    blocking(move || {
        let mut targets = BTreeMap::<String, Senders>::new();
        // The node has accepted the image, so only a later release can have written one that is unreadable here.
        let Ok(state) = StreamState::from_image(&image.concat()) else { return targets };
        for (target, queue) in state.consumers().letters().queues().filter(|(_, queue)| queue.messages() > 0) {
            targets.entry(target.to_owned()).or_default().held = queue.messages();
        }
        for (_, consumer) in state.consumers().iter().filter(|_| has_consumers) {
            if let Some(target) = &consumer.config().dead_letter_stream {
                targets.entry(target.clone()).or_default().consumers.push(consumer.config().name.clone());
            }
        }
        targets
    })
    .await
}

/// The routes of the restored streams, by target and then by source.
#[derive(Default)]
pub(crate) struct Routes(BTreeMap<StreamName, BTreeMap<StreamName, Senders>>);

impl Routes {
    pub(crate) fn add(&mut self, source: &StreamName, targets: BTreeMap<String, Senders>) {
        for (target, senders) in targets {
            self.0.entry(StreamName::new(&source.account, &target)).or_default().insert(source.clone(), senders);
        }
    }

    /// Asks the cluster, because a target may have existed before the restore.
    pub(crate) async fn warn_of_broken(&self, cluster: &Cluster) {
        for (target, sources) in &self.0 {
            let config = cluster.config(target).await;
            for (source, senders) in sources {
                let why = match &config {
                    Ok(config) if dead_letters::sources(config).any(|name| name == source.name) => continue,
                    Ok(_) => dead_letters::not_listed(&target.name, &source.name),
                    Err(error) if error.reason == Reason::NotFound => {
                        format!("stream {target} does not exist: restore or create it")
                    }
                    Err(error) => {
                        tracing::warn!("could not check the dead-letter targets from stream {target} on: {error}");
                        return;
                    }
                };
                if senders.held > 0 {
                    tracing::warn!("stream {source} holds {}, and {why}", counted(senders.held, "dead letter"));
                }
                for consumer in &senders.consumers {
                    tracing::warn!("stream {source} will hold the dead letters of consumer {consumer}, because {why}");
                }
            }
        }
    }
}

/// Consumers find their target by its name, in their own account.
pub(crate) fn warn_if_renamed_target(backup: &StreamBackup, name: &StreamName) {
    let old = &backup.stream;
    for source in dead_letters::sources(&backup.config).filter(|_| name != old) {
        let source = StreamName::new(&old.account, source);
        tracing::warn!("the dead letters that stream {source} sends to {old} will not reach stream {name}");
    }
}
