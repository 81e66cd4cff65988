//! The ledger: a file beside the backups that caches their manifests, and records when their files were last checked.
//!
//! A new backup must not build on a damaged one, but reading all earlier data in every run would cost too much. So each
//! run reads only a *share* of it again, about 1/40. For a backup with 40 GiB of data, a share is 1 GiB:
//!
//! 1. The first time, the `Verifier` reads each file completely. `record_file` stores a checksum and the time for each
//!    *slice* of it: each piece of 1 GiB, and the shorter rest.
//! 2. Each later run calls `expire_share`, which clears the time of the slices that have gone unchecked for longest, up
//!    to 1 GiB in total.
//! 3. `due` then returns those slices, and any whose last check was over 30 days ago. The verifier reads them, and
//!    `record_slice` sets their time again.
//!
//! The ledger only saves work. Without it, everything is read again.

use std::collections::BTreeMap;
use std::ops::Range;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::manifest::{self, Manifest};
use crate::survey::estimated_row_bytes;
use crate::{BackupName, Error, StoredBackups, Target};

/// The name of the file. It is hidden, so that earlier releases ignore it. A change of its format needs another name.
pub(crate) const FILE: &str = ".ledger";

/// A check is valid for 30 days.
const CHECK_VALID_MS: u64 = 30 * 24 * 3_600 * 1_000;

/// The data is divided into this many shares.
const SHARES: u64 = 40;

/// Minimum size of a share.
const SHARE_BYTES_MIN: u64 = 256 << 10;

/// A smaller slice counts as this many bytes of a share, which limits the number of requests.
const SLICE_BYTES_MIN: u64 = 32 << 10;

/// What earlier runs have read of each complete backup.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Ledger(BTreeMap<BackupName, Entry>);

/// The ledger's record of one backup.
#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    /// A hash of the names, sizes and times of the backup's files, from [`Target::fingerprints`].
    #[serde(rename = "stamp")]
    fingerprint: u64,

    manifest: Manifest,

    /// The slices of each file that was found intact. A file is identified by its position in the manifest. The
    /// manifest itself counts as one more file, after the last.
    slices: BTreeMap<usize, Vec<Slice>>,
}

/// A part of a file that can be checked by itself. Slices exist because a file can be far larger than a share, and the
/// manifest has only the checksum of the whole file. JSON has a slice as an array.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Slice(
    /// The XXH3 checksum that the slice had when the whole file matched the manifest.
    u64,
    /// When the slice was last found intact, in ms since 1970. `None`: it must be read again.
    Option<i64>,
);

/// A read that is necessary before a file counts as intact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DueCheck {
    /// The whole file.
    File,

    /// The bytes of one slice, which must have this checksum.
    Slice { number: usize, bytes: Range<u64>, checksum: u64 },
}

/// A slice that could be part of the next share. The order puts those first that have gone unchecked for longest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ShareCandidate<'a> {
    checked_ms: Option<i64>,
    backup: &'a BackupName,
    file: usize,
    number: usize,
    bytes: u64,
}

/// The size of a share: how many bytes a run reads again if it builds on this backup. The backup's own files are cut
/// into slices of this size too.
pub(crate) fn share_bytes(manifest: &Manifest) -> u64 {
    // An incremental backup stores little itself. Its `live` keys stand for the data in the backups before it.
    let data_bytes = estimated_row_bytes(manifest.live()).max(manifest.stored_bytes());
    (data_bytes / SHARES).max(SHARE_BYTES_MIN)
}

impl Ledger {
    /// Reads the ledger of a target. One that is missing or damaged counts as empty.
    pub(crate) async fn read(target: &Target) -> Result<Self, Error> {
        let read = target.read(FILE, manifest::BYTES_MAX).await;
        match read.and_then(|bytes| manifest::unseal(FILE, &bytes)) {
            Ok(json) => Ok(serde_json::from_str(json.get()).unwrap_or_default()),
            Err(error) if error.is_damage() => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Forgets the backups in which a file was added, removed or changed, and those of a later release.
    pub(crate) fn keep_unchanged(&mut self, fingerprints: &BTreeMap<BackupName, u64>) {
        self.0.retain(|name, entry| {
            let is_unchanged = fingerprints.get(name) == Some(&entry.fingerprint);
            is_unchanged && entry.manifest.format <= manifest::LATEST_FORMAT
        });
    }

    /// Adds the complete backups that the ledger lacks. Their files count as unchecked.
    pub(crate) fn add_new_backups(&mut self, catalogue: &StoredBackups, fingerprints: &BTreeMap<BackupName, u64>) {
        for manifest in catalogue.complete() {
            let Some(&fingerprint) = fingerprints.get(&manifest.name) else { continue };
            let new_entry = || Entry { fingerprint, manifest: manifest.clone(), slices: BTreeMap::new() };
            self.0.entry(manifest.name.clone()).or_insert_with(new_entry);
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

    /// Returns what has to be read of a file whose slices have `slice_bytes`.
    pub(crate) fn due(&self, name: &BackupName, file: usize, slice_bytes: u64, now: Timestamp) -> Vec<DueCheck> {
        let Some(slices) = self.slices(name, file) else { return vec![DueCheck::File] };
        let has_expired = |checked_ms: i64| checked_ms.abs_diff(now.as_millisecond()) > CHECK_VALID_MS;

        let mut due = Vec::new();
        for (number, &Slice(checksum, checked_ms)) in slices.iter().enumerate() {
            if checked_ms.is_none_or(has_expired) {
                let bytes = slice_start(number, slice_bytes)..slice_start(number + 1, slice_bytes);
                due.push(DueCheck::Slice { number, bytes, checksum });
            }
        }
        due
    }

    /// Records that a whole file is intact, and the checksums of its slices.
    pub(crate) fn record_file(&mut self, name: &BackupName, file: usize, checksums: &[u64], now: Timestamp) {
        let Some(entry) = self.0.get_mut(name) else { return };
        let slices = checksums.iter().map(|&checksum| Slice(checksum, Some(now.as_millisecond()))).collect();
        entry.slices.insert(file, slices);
    }

    /// Records when a slice was found intact. `None` makes it due.
    pub(crate) fn record_slice(&mut self, name: &BackupName, file: usize, number: usize, checked: Option<Timestamp>) {
        if let Some(entry) = self.0.get_mut(name)
            && let Some(slices) = entry.slices.get_mut(&file)
            && let Some(Slice(_, checked_ms)) = slices.get_mut(number)
        {
            *checked_ms = checked.map(Timestamp::as_millisecond);
        }
    }

    /// Marks one share of slices to be read again: those that have gone unchecked for longest.
    ///
    /// `chain` is a backup, followed by the earlier ones that it builds on.
    pub(crate) fn expire_share(&mut self, chain: &[Manifest]) {
        let mut candidates = self.share_candidates(chain);
        candidates.sort_unstable();

        let bytes_max = chain.first().map_or(0, share_bytes);
        let mut total_bytes = 0_u64;
        for (position, slice) in candidates.into_iter().enumerate() {
            total_bytes = total_bytes.saturating_add(slice.bytes.max(SLICE_BYTES_MIN));

            // The first slice is always taken, because a slice of an older backup can be larger than the share.
            if position > 0 && total_bytes > bytes_max {
                break;
            }
            self.record_slice(slice.backup, slice.file, slice.number, None);
        }
    }

    /// Returns all recorded slices of a chain.
    fn share_candidates<'a>(&self, chain: &'a [Manifest]) -> Vec<ShareCandidate<'a>> {
        let mut candidates = Vec::new();
        for manifest in chain {
            let backup = &manifest.name;
            let slice_bytes = share_bytes(manifest);

            // The appended 0 stands for the manifest itself, which counts as the last file.
            let file_sizes = manifest.files.values().map(|file| file.bytes).chain([0]);

            for (file, file_bytes) in file_sizes.enumerate() {
                let slices = self.slices(backup, file).unwrap_or_default();
                for (number, &Slice(_, checked_ms)) in slices.iter().enumerate() {
                    let bytes = file_bytes.saturating_sub(slice_start(number, slice_bytes)).min(slice_bytes);
                    candidates.push(ShareCandidate { checked_ms, backup, file, number, bytes });
                }
            }
        }
        candidates
    }
}

/// The offset of a slice in its file.
fn slice_start(number: usize, slice_bytes: u64) -> u64 {
    slice_bytes.saturating_mul(number as u64)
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
            Ledger([(name.clone(), Entry { fingerprint: 1, manifest: manifest.clone(), slices: [].into() })].into());
        for file in 0..2 {
            assert_eq!(ledger.due(&name, file, SHARE_BYTES_MIN, at(1)), [DueCheck::File]);
            ledger.record_file(&name, file, &[0, 1].map(|number| 10 * file as u64 + number), at(1));
        }
        let read = [2, 3, 4, 5, 6, 40].map(|day| {
            ledger.expire_share(std::slice::from_ref(&manifest));
            let mut checksums = Vec::new();
            for file in 0..2 {
                for due in ledger.due(&name, file, SHARE_BYTES_MIN, at(day)) {
                    let DueCheck::Slice { number, bytes, checksum } = due else { panic!("the file was read before") };
                    assert_eq!(bytes, number as u64 * SHARE_BYTES_MIN..(number as u64 + 1) * SHARE_BYTES_MIN);
                    ledger.record_slice(&name, file, number, Some(at(day)));
                    checksums.push(checksum);
                }
            }
            checksums
        });
        assert_eq!(read, [&[0][..], &[1], &[10], &[11], &[0], &[0, 1, 10, 11]]);
    }
}
