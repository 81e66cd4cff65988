//! What earlier runs have read in a target. It only saves work: without it, everything is read again.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::manifest::{self, Manifest};
use crate::survey::stored_bytes;
use crate::{BackupName, Catalogue, Error, Target};

/// The name of the file. Earlier releases ignore hidden files. A change of its form needs another name.
pub(crate) const FILE: &str = ".ledger";
/// A check counts for 30 days.
const VALID_MS: u64 = 30 * 24 * 3_600 * 1_000;
/// A run reads one of so many parts of the data again, or so many bytes if that is more.
const SHARES: u64 = 40;
const SHARE_BYTES_MIN: u64 = 256 << 10;
/// A smaller file counts as this many bytes, which limits the number of requests.
const FILE_BYTES_MIN: u64 = 32 << 10;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Ledger(BTreeMap<BackupName, Entry>);

#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    /// See [`Target::stamps`].
    stamp: u64,
    manifest: Manifest,
    /// When files were last found intact, in ms since 1970, by their position in the manifest. The manifest itself is last.
    intact: BTreeMap<usize, i64>,
}

impl Ledger {
    /// A ledger that is missing or damaged is empty.
    pub(crate) async fn read(target: &Target) -> Result<Self, Error> {
        match target.read(FILE, manifest::BYTES_MAX).await.and_then(|bytes| manifest::unseal(FILE, &bytes)) {
            Err(error) if error.is_damage() => Ok(Self::default()),
            text => Ok(serde_json::from_str(text?.get()).unwrap_or_default()),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Forgets the backups in which a file has come, gone or changed, and those of a later release.
    pub(crate) fn keep_unchanged(&mut self, stamps: &BTreeMap<BackupName, u64>) {
        self.0
            .retain(|name, entry| stamps.get(name) == Some(&entry.stamp) && entry.manifest.format <= manifest::FORMAT);
    }

    /// Adds the complete backups that it lacks.
    pub(crate) fn learn(&mut self, catalogue: &Catalogue, stamps: &BTreeMap<BackupName, u64>) {
        for manifest in catalogue.complete() {
            let Some(&stamp) = stamps.get(&manifest.name) else { continue };
            let entry = || Entry { stamp, manifest: manifest.clone(), intact: BTreeMap::new() };
            self.0.entry(manifest.name.clone()).or_insert_with(entry);
        }
    }

    pub(crate) fn forget(&mut self, name: &BackupName) {
        self.0.remove(name);
    }

    pub(crate) fn manifest(&self, name: &BackupName) -> Option<&Manifest> {
        Some(&self.0.get(name)?.manifest)
    }

    fn intact_at(&self, name: &BackupName, file: usize) -> Option<i64> {
        self.0.get(name)?.intact.get(&file).copied()
    }

    /// Whether a file has to be read before it counts as intact.
    pub(crate) fn is_due(&self, name: &BackupName, file: usize, now: Timestamp) -> bool {
        self.intact_at(name, file).is_none_or(|at| at.abs_diff(now.as_millisecond()) > VALID_MS)
    }

    pub(crate) fn note_intact(&mut self, name: &BackupName, file: usize, now: Timestamp) {
        self.0.entry(name.clone()).and_modify(|entry| _ = entry.intact.insert(file, now.as_millisecond()));
    }

    /// Makes a share of a chain's files due: those that were not read for longest, and at least one.
    pub(crate) fn expire_share(&mut self, chain: &[Manifest]) {
        let mut files = Vec::new();
        for Manifest { name, files: own, .. } in chain {
            let sizes = own.values().map(|file| file.bytes).chain([0]).enumerate();
            files.extend(sizes.map(|(file, bytes)| (self.intact_at(name, file), name, file, bytes)));
        }
        files.sort_unstable();
        let share = chain.first().map_or(0, |latest| stored_bytes(latest.live()) / SHARES).max(SHARE_BYTES_MIN);
        let mut taken = 0_u64;
        for (earlier, (_, name, file, bytes)) in files.into_iter().enumerate() {
            taken = taken.saturating_add(bytes.max(FILE_BYTES_MIN));
            if earlier > 0 && taken > share {
                break;
            }
            self.0.entry(name.clone()).and_modify(|entry| _ = entry.intact.remove(&file));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FileInfo;

    #[test]
    fn the_files_take_turns_and_no_check_counts_for_ever() {
        let mut manifest = manifest::tests::manifest("2026-12-22T17-05-00Z", None);
        let file = |number: u8| (number.to_string(), FileInfo { bytes: 1 << 20, ..FileInfo::of(b"") });
        manifest.files = (0..3).map(file).collect();
        let (name, at) = (manifest.name.clone(), |day: i64| Timestamp::from_second(day * 86_400).unwrap());
        let mut ledger =
            Ledger([(name.clone(), Entry { stamp: 1, manifest: manifest.clone(), intact: [].into() })].into());
        let read = [1, 2, 3, 4, 5, 6, 40].map(|day| {
            ledger.expire_share(std::slice::from_ref(&manifest));
            let due = Vec::from_iter((0..4).filter(|file| ledger.is_due(&name, *file, at(day))));
            due.iter().for_each(|file| ledger.note_intact(&name, *file, at(day)));
            due
        });
        assert_eq!(read, [&[0, 1, 2, 3][..], &[0], &[1], &[2], &[3], &[0], &[0, 1, 2, 3]]);
    }
}
