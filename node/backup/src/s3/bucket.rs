//! Requests to a bucket. They use checksums and bulk deletes until the service turns out to lack them.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore as _, ObjectStoreExt as _, PutPayload};

use super::retry::Retry;
use crate::store::{is_absent, is_child, read};
use crate::{Error, Result};

/// An attempt at deleting many objects ends after this many have failed.
const DELETE_FAILURES_MAX: usize = 20;

pub(crate) struct Bucket {
    /// Sends the checksums that Object Lock requires, and deletes in bulk.
    full: AmazonS3,
    /// Does neither.
    basic: AmazonS3,
    sends_checksums: AtomicBool,
    deletes_in_bulk: AtomicBool,
    prefix: Path,
    retry: Retry,
}

impl Bucket {
    pub(super) fn new(builder: AmazonS3Builder, prefix: Path, retry: Retry) -> Result<Self> {
        Ok(Self {
            full: builder.clone().with_checksum_algorithm(Checksum::SHA256).build()?,
            basic: builder.with_disable_bulk_delete(true).build()?,
            sends_checksums: AtomicBool::new(true),
            deletes_in_bulk: AtomicBool::new(true),
            prefix,
            retry,
        })
    }

    fn key(&self, path: &Path) -> Path {
        self.prefix.parts().chain(path.parts()).collect()
    }

    pub(crate) async fn list(&self, dir: &Path, mut visit: impl FnMut(&ObjectMeta)) -> Result<()> {
        let dir = self.key(dir);
        let (prefix, mut options) = (format!("{dir}/"), PaginatedListOptions::default());
        loop {
            let request = || async { Ok(self.basic.list_paginated(Some(&prefix), options.clone()).await?) };
            let page = self.retry.run(request).await?;
            page.result.objects.iter().filter(|meta| is_child(meta, &dir)).for_each(&mut visit);
            options.page_token = page.page_token.filter(|token| !token.is_empty());
            if options.page_token.is_none() {
                return Ok(());
            }
        }
    }

    pub(crate) async fn get(&self, path: &Path, size: Option<u64>) -> Result<Option<Bytes>> {
        let key = self.key(path);
        self.retry.run(|| read(&self.basic, &key, size)).await
    }

    pub(crate) async fn put(&self, path: &Path, payload: PutPayload) -> Result<()> {
        let key = self.key(path);
        self.retry.run(|| self.put_once(&key, &payload)).await
    }

    async fn put_once(&self, key: &Path, payload: &PutPayload) -> Result<()> {
        if !self.sends_checksums.load(Relaxed) {
            return put(&self.basic, key, payload).await;
        }
        let rejected = match put(&self.full, key, payload).await {
            Err(error) if !error.reason.is_transient() => error,
            result => return result,
        };
        // Services reject the header with various errors, so only a request without it shows whether it was the cause.
        match put(&self.basic, key, payload).await {
            Err(error) if error.reason.is_transient() => Err(error),
            Err(_) => Err(rejected),
            Ok(()) => {
                if self.sends_checksums.swap(false, Relaxed) {
                    tracing::info!("the storage rejects the header x-amz-checksum-sha256, so it is left out");
                }
                Ok(())
            }
        }
    }

    pub(crate) async fn delete(&self, paths: &[Path]) -> Result<()> {
        let remaining = RefCell::new(paths.iter().map(|path| self.key(path)).collect());
        self.retry.run(|| self.delete_once(&remaining)).await
    }

    async fn delete_once(&self, remaining: &RefCell<BTreeSet<Path>>) -> Result<()> {
        let count = remaining.borrow().len();
        // The flag is cleared first, so that it stays clear if the request times out.
        if count > 1 && self.deletes_in_bulk.swap(false, Relaxed) {
            if delete(&self.full, remaining).await.is_ok() && remaining.borrow().is_empty() {
                self.deletes_in_bulk.store(true, Relaxed);
                return Ok(());
            }
            tracing::info!("DeleteObjects failed, so objects are deleted one by one");
        }
        delete(&self.basic, remaining).await
    }
}

async fn put(client: &AmazonS3, key: &Path, payload: &PutPayload) -> Result<()> {
    Ok(client.put(key, payload.clone()).await.map(drop)?)
}

/// Removes from `remaining` what the service says it has deleted.
async fn delete(client: &AmazonS3, remaining: &RefCell<BTreeSet<Path>>) -> Result<()> {
    let keys: Vec<_> = remaining.borrow().iter().cloned().map(Ok).collect();
    let (mut results, mut failures) = (client.delete_stream(stream::iter(keys).boxed()), Vec::new());
    while failures.len() < DELETE_FAILURES_MAX
        && let Some(result) = results.next().await
    {
        match result {
            Ok(key) => {
                remaining.borrow_mut().remove(&key);
            }
            Err(error) if is_absent(&error) => {}
            Err(error) => failures.push(Error::from(error)),
        }
    }
    failures.pop().map_or(Ok(()), Err)
}
