//! Identifies the mounted file systems under a store, to tell whether their page cache outlived the last process.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use headwater_platform::{Journal, platform};
use headwater_storage::hard_state::DATA_FOLDERS;

/// The identity of the file systems that hold a store, or `None` if the kernel offers none for one of them.
pub(crate) fn identity(store: &Path) -> Option<String> {
    if fs::File::open(store).and_then(|dir| platform().journal(&dir)).is_ok_and(|journal| journal == Journal::Missing) {
        tracing::warn!(dir = %store.display(), "ext4 has no journal here: a power loss can destroy fsynced files; use a journaled file system in production");
    }
    // A data directory may be a volume of its own.
    let dirs = DATA_FOLDERS.iter().map(|name| store.join(name)).filter(|dir| dir.exists()).chain([store.to_owned()]);
    let all: BTreeSet<String> = dirs.map(|dir| platform().mount_id(&dir)).collect::<Option<_>>()?;
    Some(Vec::from_iter(all).join(","))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_data_directory_changes_the_identity_only_on_another_file_system() {
        let store = tempfile::tempdir_in("/dev/shm").unwrap();
        let empty = identity(store.path()).unwrap();
        fs::create_dir(store.path().join("streams")).unwrap();
        assert_eq!(identity(store.path()).unwrap(), empty);
        symlink("/proc", store.path().join("wal")).unwrap();
        assert_ne!(identity(store.path()), Some(empty));
    }
}
