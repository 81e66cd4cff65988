//! The recorded files of a release.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use flate2::read::GzDecoder;
use rondo_tests::{own_ip, workspace};
use serde_json::Value;
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_64;

pub(super) const FIRST: &str = "167efcc";
pub(super) const NODES: [&str; 3] = ["n1", "n2", "n3"];

pub(super) fn folder(release: &str) -> PathBuf {
    workspace().join("tests/faults/tests/upgrade/fixtures").join(release)
}

/// The names of all recorded releases. Each is printed when its turn comes, so that a failure names it.
pub(super) fn releases() -> impl Iterator<Item = String> {
    let folders = fs::read_dir(folder("")).unwrap();
    let mut names: Vec<_> = folders.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    assert!(names.len() >= 3, "{names:?}");
    names.into_iter().inspect(|name| eprintln!("release {name}"))
}

/// The time of this machine, in seconds since 1970.
pub(super) fn now_s() -> i64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs().try_into().unwrap()
}

/// All files below a directory, in order.
pub(super) fn files_in(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.into_iter().flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

/// A copy of what a cluster has left behind.
pub(super) struct Fixture {
    root: TempDir,
    /// What [`sample::write`](super::sample::write) has returned.
    pub(super) seen: Value,
}

impl Fixture {
    /// `ending` is `clean` or `killed`. Nodes call the addresses that they remember, so these get an IP of this test.
    pub(super) fn unpack(release: &str, ending: &str) -> Self {
        let (root, archive) = (TempDir::new().unwrap(), File::open(folder(release).join(format!("{ending}.tar.gz"))));
        tar::Archive::new(GzDecoder::new(archive.unwrap())).unpack(&root).unwrap();
        let seen: Value = serde_json::from_slice(&fs::read(root.path().join("seen.json")).unwrap()).unwrap();
        replace_in_records(root.path(), seen["ip"].as_str().unwrap(), &own_ip().to_string());
        Self { root, seen }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }
}

/// Replaces a text in the JSON files of all nodes.
pub(super) fn replace_in_records(root: &Path, from: &str, to: &str) {
    for file in NODES.iter().flat_map(|node| files_in(&root.join(node))) {
        if let Some(text) = fs::read_to_string(&file).ok().filter(|text| text.contains(from)) {
            fs::write(file, replace_sealed(&text, from, to)).unwrap();
        }
    }
}

/// Replaces a text and the seal, if the file has one. The fields stay as the release wrote them.
pub(super) fn replace_sealed(file: &str, from: &str, to: &str) -> String {
    let seal = |file: &str| {
        let compact: String = file.lines().map(|line| line.trim().replacen("\": ", "\":", 1)).collect();
        Some(format!("{:016x}", xxh3_64(compact.split_once("\"content\":")?.1.strip_suffix('}')?.as_bytes())))
    };
    let changed = file.replace(from, to);
    seal(file).zip(seal(&changed)).map_or(changed.clone(), |(old, new)| changed.replacen(&old, &new, 1))
}
