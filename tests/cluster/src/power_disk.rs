//! Simulates power cuts. Each node's store is a file system in an image file. A copy of the image, taken while the node
//! is paused under load, holds what a power cut would leave.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

/// A file system image on a loop device, mounted over a directory; unmounted when dropped.
///
/// With `SYNCS_ONLY`, only fsyncs write to the image during a test, so a copy of it shows a single point in time.
#[derive(Debug)]
pub struct PowerDisk {
    dir: PathBuf,
    image: PathBuf,
    device: String,
    /// Mount options.
    options: String,
    copies: u32,
    /// The previous image, which stays mounted until the copy replaces it.
    replaced: Option<PathBuf>,
}

/// An ext4 commit interval, in seconds, that is longer than any test.
pub(crate) const SYNCS_ONLY: u32 = 600;
/// The default commit interval of ext4.
pub(crate) const COMMITS: u32 = 5;

fn run(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    ensure!(output.status.success(), "{command:?}: {} {stderr}", output.status);
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// With a journal, an fsync of any file also persists new directory entries. Without one, only an fsync of the
/// directory does, which `make mutants` relies on. Such a file system needs `e2fsck` before it is mounted again.
fn has_journal() -> bool {
    std::env::var_os("HEADWATER_NO_JOURNAL").is_none()
}

/// Keeps other test processes from taking a loop device until the result is dropped.
fn lock_loop_devices() -> anyhow::Result<File> {
    let control =
        File::open("/dev/loop-control").context("/dev/loop-control: power cuts need root and loop devices")?;
    control.lock()?;
    Ok(control)
}

/// Mounts an image on the given loop device, or on a free one.
fn attach(image: &Path, device: Option<&str>, dir: &Path, options: &str) -> anyhow::Result<String> {
    let device = run(Command::new("losetup").args(["--show", device.unwrap_or("--find")]).arg(image))?;
    if let Err(error) = run(Command::new("mount").args(["-o", options, &device]).arg(dir)) {
        let _detached = run(Command::new("losetup").args(["--detach", &device]));
        return Err(error);
    }
    Ok(device)
}

impl PowerDisk {
    pub(crate) fn mount(dir: &Path, bytes: u64, commit: u32) -> anyhow::Result<PowerDisk> {
        let (journal, options) = match has_journal() {
            true => ("has_journal", format!("commit={commit}")),
            false => ("^has_journal", "noatime".to_owned()),
        };
        PowerDisk::format(dir, bytes, Command::new("mkfs.ext4").args(["-q", "-F", "-O", journal]), options)
    }

    /// Makes a file system with `mkfs`, and mounts it with `options`.
    pub(crate) fn format(dir: &Path, bytes: u64, mkfs: &mut Command, options: String) -> anyhow::Result<PowerDisk> {
        std::fs::create_dir_all(dir)?;
        let image = dir.with_extension("img");
        File::create(&image)?.set_len(bytes)?;
        run(mkfs.arg(&image))?;
        let _devices = lock_loop_devices()?;
        let device = attach(&image, None, dir, &options)?;
        Ok(PowerDisk { dir: dir.to_owned(), image, device, options, copies: 0, replaced: None })
    }

    /// Copies the image. Every process that writes to the file system must be paused.
    pub(crate) fn cut(&mut self) -> anyhow::Result<()> {
        self.copies += 1;
        let copy = self.image.with_extension(format!("img{}", self.copies));
        run(Command::new("cp").arg("--sparse=always").arg(&self.image).arg(&copy))?;
        if !has_journal() {
            let checked = Command::new("e2fsck").args(["-f", "-y"]).arg(&copy).output()?;
            ensure!(checked.status.code().is_some_and(|code| code < 4), "e2fsck: {checked:?}");
        }
        self.replaced = Some(std::mem::replace(&mut self.image, copy));
        Ok(())
    }

    /// Mounts the copy under the same device number, as happens to a volume that is attached again. Neither that number
    /// nor the boot id tells the node that the page cache is gone.
    pub(crate) fn power_on(&mut self) -> anyhow::Result<()> {
        run(Command::new("umount").arg(&self.dir))?;
        let _devices = lock_loop_devices()?;
        run(Command::new("losetup").args(["--detach", &self.device]))?;
        // The kernel detaches the device when its last user, such as udev, has closed it.
        let attached = Path::new("/sys/block").join(self.device.trim_start_matches("/dev/")).join("loop");
        let deadline = Instant::now() + Duration::from_secs(30);
        while attached.exists() {
            ensure!(Instant::now() < deadline, "{} is still in use, perhaps in another mount namespace", self.device);
            std::thread::sleep(Duration::from_millis(10));
        }
        attach(&self.image, Some(&self.device), &self.dir, &self.options)?;
        if let Some(replaced) = self.replaced.take() {
            std::fs::remove_file(replaced)?;
        }
        Ok(())
    }
}

impl Drop for PowerDisk {
    fn drop(&mut self) {
        // Unmounts lazily, because a process of a failed test may still be running.
        let unmounted = run(Command::new("umount").arg("-l").arg(&self.dir));
        let detached = run(Command::new("losetup").args(["--detach", &self.device]));
        if let Err(error) = unmounted.and(detached) {
            let _closed = writeln!(std::io::stderr(), "{error:#}");
        }
    }
}
