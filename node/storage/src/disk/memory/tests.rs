use std::io::{ErrorKind, IoSlice};
use std::path::PathBuf;

use headwater_core::hash::mix64;
use headwater_core::memory::Limits;

use super::file::PAGE_BYTES;
use super::*;
use crate::blocks::passes;
use crate::disk::{RealDisk, SimDisk, publish, read_file};

fn in_memory(name: &str) -> PathBuf {
    Path::new(MEMORY_ROOT).join(name)
}

fn over(real: &SimDisk) -> Arc<dyn Disk> {
    with_memory(Arc::new(real.clone()), MemoryBudget::unlimited())
}

fn error_of<T>(result: io::Result<T>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

/// Every directory and file below `dir`, with its content.
fn tree(disk: &dyn Disk, dir: &Path) -> String {
    let describe = |entry: DiskEntry| {
        let path = dir.join(&entry.name);
        let content =
            if entry.is_dir { tree(disk, &path) } else { String::from_utf8(read_file(disk, &path).unwrap()).unwrap() };
        format!("{}:{}({content})", entry.name, entry.len)
    };
    disk.list(dir).unwrap().into_iter().map(describe).collect()
}

/// What a replica does when it installs a snapshot, with some mistakes. Returns each step's error and the files then.
fn transcript(disk: &dyn Disk, root: &Path) -> Vec<(Option<ErrorKind>, String)> {
    let at = |name: &str| root.join(name);
    let mut steps = Vec::new();
    let mut step = |result: io::Result<()>| steps.push((error_of(result), tree(disk, root)));
    step(disk.create(&at("7/checkpoint")).map(drop));
    step(disk.list(&at("7")).map(drop));
    for dir in ["7/blocks", "7/blocks", "7.incoming/blocks", "70"] {
        step(disk.create_dir_all(&at(dir)));
    }
    step(publish(disk, &at("7/checkpoint"), b"first"));
    step(publish(disk, &at("7/checkpoint"), b"second"));
    step(disk.create(&at("7/checkpoint")).map(drop));
    step(disk.create(&at("7/blocks/1.blk")).and_then(|file| file.write_at(0, b"block")));
    step(disk.hard_link(&at("7/blocks/1.blk"), &at("7.incoming/blocks/1.blk")));
    step(disk.hard_link(&at("7/checkpoint"), &at("7.incoming/blocks/1.blk")));
    step(disk.hard_link(&at("7/blocks/2.blk"), &at("7.incoming/blocks/2.blk")));
    step(disk.open(&at("7/blocks/1.blk")).and_then(|file| file.write_at(5, b" of both")));
    step(disk.rename(&at("7"), &at("7.replaced")));
    step(disk.open_read(&at("7/checkpoint")).map(drop));
    step(disk.rename(&at("7"), &at("8")));
    step(disk.rename(&at("7.incoming"), &at("7")));
    step(disk.sync_dir(root));
    for _ in 0..2 {
        step(disk.remove(&at("7.replaced/checkpoint")));
        step(disk.remove_dir_all(&at("7.replaced")));
    }
    step(disk.remove_dir_all(&at("9/blocks")));
    steps
}

#[test]
fn names_behave_as_on_the_real_and_the_simulated_disk() {
    let (below, sim, temp) = (SimDisk::new(), SimDisk::new(), tempfile::tempdir().unwrap());
    let steps = transcript(&*over(&below), Path::new(MEMORY_ROOT));
    assert_eq!(steps.last().unwrap().1, "7:0(blocks:0(1.blk:13(block of both)))70:0()");
    assert_eq!(below.ops(), 0);
    sim.create_dir_all(Path::new("/store")).unwrap();
    assert_eq!(steps, transcript(&sim, Path::new("/store")));
    assert_eq!(steps, transcript(&RealDisk, temp.path()));
}

#[test]
fn no_operation_replaces_a_directory_that_has_files() {
    let disk = over(&SimDisk::new());
    let [full, empty, file] = ["full", "empty", "file"].map(in_memory);
    disk.create_dir_all(&full.join("below")).unwrap();
    disk.create_dir_all(&empty).unwrap();
    publish(&*disk, &file, b"x").unwrap();
    for (result, kind) in [
        (disk.rename(&empty, &full), ErrorKind::DirectoryNotEmpty),
        (disk.rename(&file, &full), ErrorKind::IsADirectory),
        (disk.rename(&full, &file), ErrorKind::NotADirectory),
        (disk.rename(&full, &full.join("below")), ErrorKind::InvalidInput),
        (disk.remove(&full), ErrorKind::IsADirectory),
        (disk.create(&full).map(drop), ErrorKind::AlreadyExists),
        (disk.create_dir_all(&file.join("below")), ErrorKind::NotADirectory),
        (disk.create_dir_all(&in_memory("../outside")), ErrorKind::InvalidInput),
        (disk.remove_dir_all(Path::new(MEMORY_ROOT)), ErrorKind::InvalidInput),
    ] {
        assert_eq!(error_of(result), Some(kind));
    }
    assert_eq!(tree(&*disk, Path::new(MEMORY_ROOT)), "empty:0()file:1(x)full:0(below:0())");
}

#[test]
fn content_is_as_on_the_simulated_disk_around_page_boundaries() {
    let sim = SimDisk::new();
    let disk = over(&sim);
    sim.create_dir_all(Path::new("/store")).unwrap();
    let paths = [in_memory("file"), PathBuf::from("/store/file")];
    let files = paths.each_ref().map(|path| disk.create(path).unwrap());
    for step in 0..300_u64 {
        // A multiple of half a page, or up to two bytes beside one.
        let near_boundary = |salt: u64, halves: u64| {
            let at = mix64(step, salt) % halves * (PAGE_BYTES as u64 / 2);
            (at + mix64(step, salt + 1) % 5).saturating_sub(2)
        };
        let (offset, len) = (near_boundary(1, 7), near_boundary(3, 4).max(1) as usize);
        let bytes: Vec<u8> = (0..len as u64).map(|nth| ((nth + step) % 251) as u8).collect();
        let (front, back) = bytes.split_at(len / 3);
        let [in_ram, expected] = files.each_ref().map(|file| {
            let changed = match mix64(step, 5) % 5 {
                0 => file.set_len(offset),
                1 => file.reserve(offset),
                2 => file.write_at(offset, &bytes),
                _ => file.write_vectored_at(offset, &[IoSlice::new(front), IoSlice::new(back)]),
            };
            changed.unwrap();
            let mut part = vec![1; len];
            (file.read_at(near_boundary(6, 9), &mut part).unwrap(), part)
        });
        assert!(in_ram == expected, "a read after step {step}");
        assert_eq!(files[0].try_read_at(near_boundary(6, 9), &mut vec![0; len]), expected.0 == len, "step {step}");
        assert!(read_file(&*disk, &paths[0]).unwrap() == read_file(&sim, &paths[1]).unwrap(), "step {step}");
    }
}

#[test]
fn other_paths_keep_the_optional_features_of_their_disk() {
    let sim = SimDisk::new();
    let (disk, dir) = (over(&sim), PathBuf::from(format!("{MEMORY_ROOT}-not")));
    let (file, link) = (dir.join("file"), dir.join("link"));
    disk.create_dir_all(&dir).unwrap();
    disk.create_preallocated(&file, 100).unwrap();
    assert_eq!(sim.unused_bytes(&file), 100);
    disk.trim(&file).unwrap();
    assert_eq!(sim.unused_bytes(&file), 0);
    disk.hard_link(&file, &link).unwrap();
    assert_eq!(disk.open(&link).unwrap().name_count().unwrap(), 2);
    let temp = tempfile::tempdir().unwrap();
    assert!(with_memory(Arc::new(RealDisk), MemoryBudget::unlimited()).hold_dir(temp.path()).unwrap().is_some());
}

#[test]
fn no_file_moves_between_memory_and_the_disk() {
    let disk = over(&SimDisk::new());
    let (here, there) = (in_memory("file"), PathBuf::from("/store/file"));
    disk.create_dir_all(Path::new("/store")).unwrap();
    for (from, to) in [(&here, &there), (&there, &here)] {
        disk.create(from).unwrap();
        assert_eq!(error_of(disk.hard_link(from, to)), Some(ErrorKind::Unsupported));
        assert_eq!(error_of(disk.rename(from, to)), Some(ErrorKind::Unsupported));
        disk.remove(from).unwrap();
    }
}

#[test]
fn at_critical_pressure_only_the_staging_of_a_snapshot_in_memory_fails_and_may_be_retried() {
    let budget = MemoryBudget::new(1000, Limits::default());
    let disk = with_memory(Arc::new(SimDisk::new()), Arc::clone(&budget));
    let staging = in_memory("streams/7.incoming/blocks");
    let others = [in_memory("streams/7/blocks"), PathBuf::from("/store/streams/8.incoming")];
    disk.create_dir_all(&staging).unwrap();
    budget.observe(800);
    let begun = disk.create(&staging.join("1.blk")).unwrap();
    begun.write_at(0, b"x").unwrap();

    budget.observe(900);
    assert!(passes(&begun.write_at(1, b"x").unwrap_err()));
    assert!(disk.create(&staging.join("2.blk")).is_err_and(|error| passes(&error)));
    for dir in others {
        disk.create_dir_all(&dir).unwrap();
        publish(&*disk, &dir.join("file"), b"x").unwrap();
    }

    budget.observe(500);
    publish(&*disk, &staging.join("2.blk"), b"x").unwrap();
}

#[test]
fn a_file_that_is_published_outside_memory_survives_a_power_loss() {
    let (real, path) = (SimDisk::new(), Path::new("/d/f"));
    real.create_dir_all(Path::new("/d")).unwrap();
    publish(&*over(&real), path, b"kept").unwrap();
    real.crash(0);
    assert_eq!(read_file(&real, path).unwrap(), b"kept");
}
