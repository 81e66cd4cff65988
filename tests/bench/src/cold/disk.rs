//! The disk of one server: an ext4 image on a loop device. It uses direct I/O, so the only page cache is the server's own.

pub(super) mod slow_file;

use std::fs::{self, File};
use std::iter::Sum;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::Result;
use crate::process::wait;
use slow_file::{Delays, SlowFile};

/// The kernel's usual default.
const READ_AHEAD_KIB: u32 = 128;

/// What a mounted image adds to the latency of the disk beneath it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Speed {
    Real,
    /// Like `Real`, and the blocks of deleted files are returned at once. A load writes its data several times.
    Loading,
    Slow(Delays),
}

impl Speed {
    pub(super) const SLOW: Self = Self::Slow(Delays { read: Duration::from_millis(1), sync: Duration::from_millis(1) });

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Real | Self::Loading => "real",
            Self::Slow(_) => "slow",
        }
    }
}

/// Makes a sparse image with an empty file system.
pub(super) fn make_image(image: &Path, bytes: u64) -> Result<()> {
    File::create(image)?.set_len(bytes)?;
    // With a journal, a sync would flush the device twice, and take two delays.
    run(Command::new("mkfs.ext4")
        .args(["-q", "-b", "4096", "-m", "0", "-T", "largefile", "-O", "^has_journal"])
        .arg(image))?;
    Ok(())
}

pub(super) fn copy_image(from: &Path, to: &Path) -> Result<()> {
    // Shared blocks would make later writes dearer.
    run(Command::new("cp").args(["--reflink=never", "--sparse=auto"]).arg(from).arg(to))?;
    Ok(File::open(to)?.sync_all()?)
}

/// A mounted image. It is unmounted on drop.
pub(super) struct Disk {
    pub(super) directory: PathBuf,
    /// The loop device's directory in sysfs.
    device: PathBuf,
    slow_file: Option<SlowFile>,
}

impl Disk {
    pub(super) fn mount(image: &Path, speed: Speed) -> Result<Self> {
        let slow_file = match speed {
            Speed::Slow(delays) => Some(SlowFile::mount(image, delays)?),
            Speed::Real | Speed::Loading => None,
        };
        let backing = slow_file.as_ref().map_or(image, SlowFile::path);
        let directory = image.with_extension("mounted");
        fs::create_dir_all(&directory)?;

        // `mount` makes a loop device that ends with the mount.
        let options = format!("loop,noatime,noinit_itable{}", if speed == Speed::Loading { ",discard" } else { "" });
        run(Command::new("mount").args(["-t", "ext4", "-o", &options]).arg(backing).arg(&directory))?;
        let mut disk = Self { directory, device: PathBuf::new(), slow_file };

        let device = run(Command::new("findmnt").args(["--noheadings", "--output", "SOURCE"]).arg(&disk.directory))?;
        run(Command::new("losetup").args(["--direct-io=on", &device]))?;
        disk.device = format!("/sys/block/{}", device.trim_start_matches("/dev/")).into();
        // A loop device keeps this setting from its earlier uses.
        fs::write(disk.device.join("queue/read_ahead_kb"), READ_AHEAD_KIB.to_string())?;
        Ok(disk)
    }

    pub(super) fn usage(&self) -> Result<Usage> {
        let statistics = fs::read_to_string(self.device.join("stat"))?;
        let field = |at| statistics.split_whitespace().nth(at).unwrap_or_default().parse::<f64>();
        let cpu_seconds = self.slow_file.as_ref().map_or(Ok(0.0), SlowFile::cpu_seconds)?;
        Ok(Usage { reads: field(0)?, read_bytes: field(2)? * 512.0, cpu_seconds })
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Otherwise the image would grow with every run.
        let _ = run(Command::new("fstrim").arg(&self.directory));
        if let Err(error) = unmount(&self.directory) {
            eprintln!("{error}");
        }
    }
}

/// What disks have done since some time.
#[derive(Clone, Copy, Default)]
pub(super) struct Usage {
    pub(super) reads: f64,
    pub(super) read_bytes: f64,
    /// The CPU time of the process that makes the disk slow.
    pub(super) cpu_seconds: f64,
}

impl Usage {
    pub(super) fn since(self, before: Self) -> Self {
        Self {
            reads: self.reads - before.reads,
            read_bytes: self.read_bytes - before.read_bytes,
            cpu_seconds: self.cpu_seconds - before.cpu_seconds,
        }
    }
}

impl Sum for Usage {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        let mut sum = Self::default();
        for part in parts {
            sum.reads += part.reads;
            sum.read_bytes += part.read_bytes;
            sum.cpu_seconds += part.cpu_seconds;
        }
        sum
    }
}

/// Unmounts the images and slow files of the data sets in a directory, the latest first.
pub(super) fn unmount_all(directory: &Path) -> Result<()> {
    let targets = run(Command::new("findmnt").args(["--noheadings", "--list", "--output", "TARGET"]))?;
    for target in targets.lines().rev().map(Path::new) {
        let is_ours = target.extension().is_some_and(|extension| extension == "mounted" || extension == "slow");
        if is_ours && target.starts_with(directory) {
            unmount(target)?;
        }
    }
    Ok(())
}

/// Retries, because a loop device releases its file some time after its own mount has ended.
fn unmount(target: &Path) -> Result<()> {
    wait(|| run(Command::new("umount").arg(target)).is_ok(), &format!("{} is still mounted", target.display()))?;
    Ok(())
}

/// Runs a program, and returns what it prints.
fn run(command: &mut Command) -> Result<String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim()).into());
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
