//! Finds the copies that a restore uses. What a partial backup lacks comes from the newest earlier backup that has it.

use std::collections::{BTreeMap, BTreeSet};

use headwater_protocol::rfc3339::ApiTime;

use crate::manifest::StreamBackup;
use crate::{BackupId, Missing, Repository, Result, Selection, StreamName};

/// A stream that comes from an earlier backup than the chosen one.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct EarlierCopy {
    pub stream: StreamName,
    pub id: BackupId,
    pub started: ApiTime,
}

pub(crate) struct Sources {
    pub(crate) id: BackupId,
    pub(crate) started: ApiTime,
    pub(crate) is_partial: bool,
    /// The copies of the selected streams, including the earlier ones.
    pub(crate) streams: Vec<StreamBackup>,
    pub(crate) earlier: Vec<EarlierCopy>,
    /// The selected streams that have no copy.
    pub(crate) missing: Vec<Missing>,
}

impl Sources {
    pub(crate) async fn find(repository: &Repository, id: Option<&BackupId>, selection: &Selection) -> Result<Self> {
        let (id, manifest) = repository.resolve(id).await?;
        let (mut streams, mut missing) = (manifest.streams, manifest.missing);
        let is_partial = !missing.is_empty();
        let names = streams.iter().map(|copy| &copy.stream).chain(missing.iter().map(|each| &each.stream));
        let names: Vec<StreamName> = names.cloned().collect();
        selection.warn_of_unknown_exclusions(|name| names.contains(name));
        let selected = BTreeSet::from_iter(selection.pick(names, |name| name, &format!("backup {id}"))?);
        streams.retain(|copy| selected.contains(&copy.stream));
        missing.retain(|each| selected.contains(&each.stream));
        let mut sources = Self { id, started: manifest.started, is_partial, streams, earlier: Vec::new(), missing };
        if !sources.missing.is_empty() {
            sources.add_earlier_copies(repository, &manifest.cluster).await?;
            sources.warn_of_older_origins();
        }
        Ok(sources)
    }

    async fn add_earlier_copies(&mut self, repository: &Repository, cluster: &str) -> Result<()> {
        let (backups, unreadable) = repository.list_with_partial().await?;
        unreadable.iter().for_each(|error| tracing::warn!("not searched for the missing streams: {error}"));
        for backup in backups.iter().rev().skip_while(|backup| backup.summary.id != self.id) {
            let found = self.missing.extract_if(.., |each| backup.has(cluster, &each.stream));
            let found: BTreeSet<_> = found.map(|each| each.stream).collect();
            if found.is_empty() {
                continue;
            }
            let (id, manifest) = repository.resolve(Some(&backup.summary.id)).await?;
            for copy in manifest.streams.into_iter().filter(|copy| found.contains(&copy.stream)) {
                self.earlier.push(EarlierCopy {
                    stream: copy.stream.clone(),
                    id: id.clone(),
                    started: manifest.started,
                });
                self.streams.push(copy);
            }
        }
        Ok(())
    }

    /// The order in which a backup captures streams protects only those that it has.
    fn warn_of_older_origins(&self) {
        let times: BTreeMap<_, _> = self.earlier.iter().map(|copy| (&copy.stream, copy.started)).collect();
        for StreamBackup { stream, config, .. } in &self.streams {
            for origin in config.origins().filter(|origin| origin.external.is_none()) {
                let origin = StreamName::new(&stream.account, &origin.name);
                if times.get(&origin).is_some_and(|older| times.get(stream).is_none_or(|own| older < own)) {
                    tracing::warn!("stream {stream} may be ahead of its origin {origin}, whose copy is older");
                }
            }
        }
    }
}
