//! Divides the process's limit of open files, so that no user of descriptors can starve another.

use rustix::process::{Resource, getrlimit};

/// More open block files would save no measurable time.
const BLOCK_FILES_MAX: usize = 4096;
const ADMIN_CONNECTIONS_MAX: usize = 256;

/// The shares of the limit. What they leave is for the WAL, peer links, snapshot transfers and files opened briefly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DescriptorBudget {
    /// The limit of open files.
    pub limit: usize,
    /// Client connections.
    pub clients: usize,
    /// Block files that stay open, for any number of streams.
    pub block_files: usize,
    /// Connections to the admin API.
    pub admin: usize,
}

impl DescriptorBudget {
    /// Raises the soft limit to the hard limit, and divides it.
    pub fn of_process() -> Self {
        if let Err(error) = headwater_platform::platform().raise_open_files_limit() {
            tracing::warn!(%error, "the limit of open files cannot be raised");
        }
        let limit = getrlimit(Resource::Nofile).current;
        Self::new(limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX))
    }

    fn new(limit: usize) -> Self {
        let reserved = (limit / 4).max(256.min(limit / 2));
        Self {
            limit,
            clients: limit - reserved,
            block_files: (reserved / 4).min(BLOCK_FILES_MAX),
            admin: (reserved / 8).min(ADMIN_CONNECTIONS_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_leave_descriptors_for_the_wal_and_peers() {
        let shares = [256, 1024, 1 << 20].map(DescriptorBudget::new).map(|b| (b.clients, b.block_files, b.admin));
        assert_eq!(shares, [(128, 32, 16), (768, 64, 32), (786_432, 4096, 256)]);
    }
}
