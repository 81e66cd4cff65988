//! What earlier runs have read in a target. It only saves work: without it, everything is read again.

use std::collections::BTreeMap;
use std::ops::Range;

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
/// A smaller slice counts as this many bytes, which limits the number of requests.
const SLICE_BYTES_MIN: u64 = 32 << 10;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Ledger(BTreeMap<BackupName, Entry>);

#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    /// See [`Target::stamps`].
    stamp: u64,
    manifest: Manifest,
    /// The files that were found intact, by their position in the manifest. The manifest itself is last.
    slices: BTreeMap<usize, Vec<Slice>>,
}

/// A part of a file that can be checked by itself. A file can be far larger than a run's share, and the manifest has only the
/// checksum of the whole.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Slice(
    /// The XXH3 checksum that it had when the whole file matched the manifest.
    u64,
    /// When it was last found intact, in ms since 1970. `None`: it is due.
    Option<i64>,
);

/// What has to be read of a file before it counts as intact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    /// All of it.
    File,
    /// The bytes of one slice, which must have this checksum.
    Slice { number: usize, bytes: Range<u64>, checksum: u64 },
}

/// The bytes that a run reads again if it builds on this backup. This is also the size of the slices of its own files.
pub(crate) fn share_bytes(manifest: &Manifest) -> u64 {
    (stored_bytes(manifest.live()).max(manifest.stored_bytes()) / SHARES).max(SHARE_BYTES_MIN)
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
            let entry = || Entry { stamp, manifest: manifest.clone(), slices: BTreeMap::new() };
            self.0.entry(manifest.name.clone()).or_insert_with(entry);
        }
    }

    pub(crate) fn forget(&mut self, name: &BackupName) {
        self.0.remove(name);
    }

    pub(crate) fn manifest(&self, name: &BackupName) -> Option<&Manifest> {
        Some(&self.0.get(name)?.manifest)
    }

    fn slices(&self, name: &BackupName, file: usize) -> Option<&[Slice]> {
        self.0.get(name)?.slices.get(&file).map(Vec::as_slice)
    }

    /// What has to be read of a file whose slices have `slice_bytes`.
    pub(crate) fn due(&self, name: &BackupName, file: usize, slice_bytes: u64, now: Timestamp) -> Vec<Due> {
        let Some(slices) = self.slices(name, file) else { return vec![Due::File] };
        let is_old = |at: i64| at.abs_diff(now.as_millisecond()) > VALID_MS;
        let start = |number: usize| slice_bytes.saturating_mul(number as u64);
        let due = slices.iter().enumerate().filter(|(_, Slice(_, intact))| intact.is_none_or(is_old));
        due.map(|(number, &Slice(checksum, _))| Due::Slice {
            number,
            bytes: start(number)..start(number + 1),
            checksum,
        })
        .collect()
    }

    /// Notes that a whole file is intact, and the checksums of its slices.
    pub(crate) fn note_file(&mut self, name: &BackupName, file: usize, checksums: &[u64], now: Timestamp) {
        let slices = checksums.iter().map(|&checksum| Slice(checksum, Some(now.as_millisecond()))).collect();
        self.0.entry(name.clone()).and_modify(|entry| _ = entry.slices.insert(file, slices));
    }

    /// Notes when a slice was found intact. `None` makes it due.
    pub(crate) fn note_slice(&mut self, name: &BackupName, file: usize, number: usize, intact: Option<Timestamp>) {
        if let Some(slice) = self.0.get_mut(name).and_then(|entry| entry.slices.get_mut(&file)?.get_mut(number)) {
            slice.1 = intact.map(Timestamp::as_millisecond);
        }
    }

    /// Makes a share of a chain's slices due: those that were not read for longest, and at least one.
    pub(crate) fn expire_share(&mut self, chain: &[Manifest]) {
        let mut slices = Vec::new();
        for manifest in chain {
            let (name, slice_bytes) = (&manifest.name, share_bytes(manifest));
            for (file, size) in manifest.files.values().map(|file| file.bytes).chain([0]).enumerate() {
                let bytes = |number| size.saturating_sub(slice_bytes.saturating_mul(number as u64)).min(slice_bytes);
                let known = self.slices(name, file).unwrap_or_default().iter().enumerate();
                slices.extend(known.map(|(number, Slice(_, intact))| (*intact, name, file, number, bytes(number))));
            }
        }
        slices.sort_unstable();
        let (share, mut taken) = (chain.first().map_or(0, share_bytes), 0_u64);
        for (earlier, (_, name, file, number, bytes)) in slices.into_iter().enumerate() {
            taken = taken.saturating_add(bytes.max(SLICE_BYTES_MIN));
            if earlier > 0 && taken > share {
                break;
            }
            self.note_slice(name, file, number, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FileInfo;

    #[test]
    fn the_slices_take_turns_and_no_check_counts_for_ever() {
        let mut manifest = manifest::tests::manifest("2026-12-22T17-05-00Z", None);
        let file = |number: u8| (number.to_string(), FileInfo { bytes: 2 * SHARE_BYTES_MIN, ..FileInfo::of(b"") });
        manifest.files = (0..2).map(file).collect();
        let (name, at) = (manifest.name.clone(), |day: i64| Timestamp::from_second(day * 86_400).unwrap());
        let mut ledger =
            Ledger([(name.clone(), Entry { stamp: 1, manifest: manifest.clone(), slices: [].into() })].into());
        for file in 0..2 {
            assert_eq!(ledger.due(&name, file, SHARE_BYTES_MIN, at(1)), [Due::File]);
            ledger.note_file(&name, file, &[0, 1].map(|number| 10 * file as u64 + number), at(1));
        }
        let read = [2, 3, 4, 5, 6, 40].map(|day| {
            ledger.expire_share(std::slice::from_ref(&manifest));
            let mut checksums = Vec::new();
            for file in 0..2 {
                for due in ledger.due(&name, file, SHARE_BYTES_MIN, at(day)) {
                    let Due::Slice { number, bytes, checksum } = due else { panic!("the file was read before") };
                    assert_eq!(bytes, number as u64 * SHARE_BYTES_MIN..(number as u64 + 1) * SHARE_BYTES_MIN);
                    ledger.note_slice(&name, file, number, Some(at(day)));
                    checksums.push(checksum);
                }
            }
            checksums
        });
        assert_eq!(read, [&[0][..], &[1], &[10], &[11], &[0], &[0, 1, 10, 11]]);
    }
}
