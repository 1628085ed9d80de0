"""The test that notices the omission of each fsync. `fsyncs.py` explains their names.

A test is a filter for the simulator's tests, or `CRATE/FILTER` for the unit tests of a crate.
"""

import re
from collections.abc import Iterable, Iterator
from pathlib import Path

import fsyncs

WITNESSES: dict[str, list[str]] = {
    "platform/linux::tests::every_sync_reaches_the_kernel": [
        "platform::linux::sync_data:fdatasync",
        "platform::linux::sync_dir:sync_dir",
        "platform::portable::sync_data:full_sync",
        "platform::portable::sync_dir:full_sync",
    ],
    # The disk, and small files
    "storage/disk::real::tests::every_sync_reaches_the_kernel": [
        "storage::disk::real::counted:sync",
        "storage::disk::real::sync_dir:sync_dir",
        "storage::disk::real::hold_dir:sync_dir",
        "storage::disk::real::sync_data:sync_data",
    ],
    "storage/disk::real::tests::creating_a_directory_syncs": ["storage::disk::real::create_dir_all:sync_dir"],
    "storage/disk::memory::tests::a_file_that_is_published_outside": ["storage::disk::memory::sync_dir:sync_dir"],
    "storage/disk::sim::tests::publish_is_old_or_new": [
        "storage::disk::publish_with:sync_data",
        "storage::disk::publish_with:sync_dir",
    ],
    "storage/replica_file::tests::a_removal_that_is_repeated": ["storage::disk::remove_durably:sync_dir"],
    "storage/failure_note::tests::setting_and_clearing": [
        "storage::failure_note::open:sync_dir",
        "storage::failure_note::set:sync_data",
    ],
    "storage/hard_state::tests::a_store_that_is_emptied": [
        "storage::hard_state::empty_store:sync_dir",
        "storage::hard_state::empty_store:sync",
        "storage::hard_state::empty_store:sync:2",
    ],
    "storage/set_aside::tests::a_power_loss_at_any_step": ["storage::set_aside::set_aside:sync_dir"],
    "storage/set_aside::tests::parts_that_do_not_fit": ["storage::set_aside::set_aside:sync_dir:2"],
    "storage/set_aside::tests::deleting_what_was_set_aside": ["storage::set_aside::delete:sync_dir"],
    "storage/wal_volume::tests::a_raised_mark": ["storage::wal_volume::advance_mark:sync_data"],
    "storage/wal_volume::tests::a_removed_wal": ["storage::wal_volume::remove:sync_dir"],
    "storage/wal_volume::tests::a_power_loss_while_a_store": ["storage::wal_volume::set_aside:sync_dir"],
    "storage/wal_volume::relocate::tests::a_power_loss_at_any_step": [
        "storage::wal_volume::relocate::resume:sync_dir",
        "storage::wal_volume::relocate::resume:sync_dir:2",
    ],
    # The WAL
    "storage/wal::tests::during_sync::an_fsync_acknowledges": ["storage::wal::shared::end_sync:sync_data"],
    "storage/wal::tests::crash::a_crash_at_every_operation_keeps_acknowledged_writes_below": [
        "storage::wal::segment_files::name_segment:sync_data",
        "storage::wal::segment_files::sync_name:sync_dir",
        "storage::wal::shared::sync_dir:sync_dir",
    ],
    "storage/wal::tests::crash::a_directory_that_is_held_open": ["storage::wal::shared::sync_dir:sync"],
    "storage/wal::tests::crash::segments_that_are_retired_together": [
        "storage::wal::segment_files::end_retire:sync_dir",
    ],
    "storage/wal::tests::crash::a_segment_that_an_open_has_found": ["storage::wal::open::start:sync_dir"],
    "storage/wal::tests::crash::records_that_a_failed_sync_skipped": ["storage::wal::open::seal:sync_data"],
    "storage/wal::tests::roll::a_crash_at_every_operation_of_that": ["storage::wal::open::start:sync_dir:2"],
    # Sideloading
    "storage/blocks::tests::sideload::crash::a_crash_at_every_operation_loses": [
        "storage::wal::references::sync_unproven:sync_data",
        "storage::wal::sideload::sync_links:sync_data",
        "storage::wal::sideload::sync_links:sync_dir",
        "storage::blocks::roll::roll:sync_dir",
    ],
    "storage/blocks::tests::sideload::crash::a_file_of_the_wal": ["storage::wal::link::link_to:sync_data"],
    "storage/blocks::tests::sideload::crash::recalled_payloads": ["storage::wal::recall::truncate:sync_data"],
    "storage/blocks::tests::sideload::behaviour::a_stream_that_becomes_r1": [
        "storage::blocks::sideload::truncate_beyond:sync_dir",
        "storage::blocks::sideload::truncate_beyond:sync_data",
    ],
    # Blocks
    "storage/blocks::tests::crash::an_r1_store_survives_a_crash": [
        "storage::blocks::job::sync:sync_blocks",
        "storage::blocks::roll::roll:sync_blocks",
        "storage::blocks::roll::roll:sync_data",
        "storage::blocks::roll::roll:sync_dir:2",
        "storage::blocks::roll::sync_blocks:sync_data",
        "storage::blocks::roll::sync_blocks:sync_data:2",
        "storage::blocks::roll::sync_blocks:sync_dir",
    ],
    "storage/blocks::tests::overlap::a_store_without_a_file_permit": ["storage::blocks::job::write:sync_blocks"],
    "storage/blocks::tests::overlap::what_an_open_has_found": [
        "storage::blocks::open::apply_changes:sync_data",
        "storage::blocks::roll::make_durable:sync_data",
    ],
    "storage/blocks::tests::overlap::a_power_loss_during_an_open": ["storage::blocks::roll::run:sync_dir"],
    "storage/blocks::tests::crash::frames_synced_after_a_fault": ["storage::blocks::open::apply_changes:sync_dir"],
    "storage/blocks::tests::rewrite::a_crash_at_every_operation": [
        "storage::blocks::rewrite::finish:sync_data",
        "storage::blocks::rewrite::finish:sync_dir",
    ],
    "storage/blocks::remove::tests::no_file_of_a_removed_stream": ["storage::blocks::remove::remove_stream:sync_dir"],
    "storage/blocks::tests::salvage::a_power_loss_keeps": ["storage::blocks::salvage::prepare_salvage:sync_dir"],
    # Snapshots
    "raft/transfer::tests::received_files_survive": [
        "raft::transfer::receive:sync_data",
        "raft::transfer::staging::finish:sync_tree",
        "raft::transfer::staging::sync_tree:sync_tree",
        "raft::transfer::staging::sync_tree:sync_dir",
    ],
    "replica/files::folders::tests::an_exchange_and_its_rollback": [
        "replica::files::folders::exchange:sync_names",
        "replica::files::folders::roll_back:sync_names",
        "replica::files::folders::sync_names:sync_dir",
    ],
    "replica/files::folders::tests::an_exchange_that_a_restart": [
        "replica::files::folders::recover_install:sync_names",
    ],
    "replica/files::log_check::tests::setting_and_clearing": [
        "replica::files::log_check::mark_installed:sync_dir",
        "replica::files::log_check::clear_installed:sync_dir",
    ],
    # Restarts and restores
    "crashes::a_file_that_a_restart_has_read": [
        "replica::files::claim::claim:sync_dir",
        "server::meta::replica::open:sync_dir",
        "storage::blocks::open::open_within:sync_dir",
    ],
    "restores::a_power_cut_at_any_directory_fsync": [
        "storage::blocks::bulk::syncer::start:sync_data",
        "storage::blocks::bulk::finish:sync_dir",
    ],
    "restores::a_restore_that_has_reported_success": ["replica::files::claim::claim:sync_dir:2"],
}

# No test can notice these omissions. The comment above each fsync says why it is needed, and has these words.
EXPLAINED = {
    # The simulated disk creates a directory and syncs its name in one step.
    "storage::recovery_file::save:sync_dir": "may have created the directory",
    "storage::replica_file::save:sync_dir": "may have created the directory",
    "server::jetstream::backup::staging::seal:sync_dir": "unless an earlier attempt created the directory",
    # Its omission costs time, and no data.
    "storage::wal::segment_files::sync_size:sync_data": "has to commit this allocation",
    # A backup's repository is not on a `Disk`, and an ext4 journal commits names in order.
    "backup::location::create_durably:sync_all": "must not take a new repository",
    "backup::location::directory:with_fsync": "could take a finished backup",
    "backup::prune::clean_up_directory:sync_all": "could revive a manifest",
}


def omissions() -> list[tuple[str, str]]:
    """The name of each fsync that has a witness, and that test."""
    return [(f"fsync:{name}", test) for test, names in WITNESSES.items() for name in names]


def problems(root: Path) -> Iterator[str]:
    """What keeps the tables from listing exactly the fsyncs of the tree."""
    found = {fsync.name: fsync for fsync in fsyncs.in_tree(root)}
    explained = {f"fsync:{name}": words for name, words in EXPLAINED.items()}
    listed = [name for name, _ in omissions()] + list(explained)
    for file, flag in fsyncs.flags_in_tree(root):
        yield f"{file} syncs with {flag}, which tests/mutants/fsyncs.py cannot omit"
    for name in sorted({*found, *listed}):
        if name not in listed:
            yield f"{name} has no witness: add the test that notices its omission to tests/mutants/witnesses.py"
        elif name not in found:
            yield f"{name} is in tests/mutants/witnesses.py, but not in the source"
        elif listed.count(name) > 1:
            yield f"{name} is in tests/mutants/witnesses.py more than once"
        elif explained.get(name, "") not in found[name].comment:
            yield f"{name} has no witness, so the comment above it must say why it is needed: {explained[name]!r}"


def missing_tests(root: Path, tests: Iterable[str]) -> Iterator[str]:
    """Names each filter that ends in the name of no function."""
    functions: dict[str, list[str]] = {}
    for test in tests:
        crate, _, path = test.rpartition("/")
        sources = f"node/{crate}/src" if crate else "tests/sim/tests"
        if sources not in functions:
            text = "".join(file.read_text() for file in (root / sources).rglob("*.rs"))
            functions[sources] = re.findall(r"\bfn (\w+)", text)
        if not any(function.startswith(path.split()[0].split("::")[-1]) for function in functions[sources]):
            yield f"{sources} has no test {path}"
