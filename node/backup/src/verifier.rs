//! Checks that backups are intact, and removes old ones only if those that stay are intact (invariant B4 in `lib.rs`).
//!
//! A backup's *manifest* lists its files with their sizes and checksums. A check compares the files with that, so it
//! needs no private key. The *catalogue* here is the list of stored backups with their manifests.
//!
//! A *run* is one execution of the backup command. Reading all earlier backups in every run would cost too much, so
//! each run reads only a *slice* of them again, 1/40 of the data. The *ledger*, a file beside the backups, records what
//! earlier runs have checked. For a backup of 40 GiB, `Depth::Recent` works like this:
//!
//! 1. The first run reads every file whole. For each slice of 1 GiB, or the shorter rest of a file, it records a
//!    checksum and the time.
//! 2. A later run is about to build an incremental backup on this one. `base.rs` marks 1 GiB of slices as *due*: those
//!    that have gone unchecked for longest. A slice also becomes due 30 days after its last check.
//! 3. The verifier reads only the due slices, and records the time again.
//!
//! `Verifier::catalogue` comes first, and loads the ledger. `damage` then checks one backup, and `prune` uses it to
//! remove old ones. `save_ledger` keeps the results for the next run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use jiff::Timestamp;

use crate::catalogue::{State, StoredBackups};
use crate::error::Error;
use crate::file::FileInfo;
use crate::ledger::{self, DueCheck, Ledger};
use crate::manifest::{self, Manifest};
use crate::name::BackupName;
use crate::reader::Damage;
use crate::target::Target;

/// Maximum number of files or slices that are read at the same time.
const CONCURRENT_CHECKS_MAX: usize = 4;

/// How closely files are checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Depth {
    /// The files must exist and have the right sizes.
    Sizes,

    /// Only what the ledger does not list as recently intact is read: new or changed backups, and due slices.
    Recent,

    /// All files are read, and compared with their checksums.
    #[default]
    Content,
}

/// Checks the backups in a *target*, a directory or an S3 prefix.
///
/// An incremental backup *builds on* earlier ones, which are checked with it. The results are cached, so if 2 and 3
/// both build on 1, checking both reads 1 only once.
pub struct Verifier {
    pub(crate) target: Arc<Target>,

    /// The results so far: a message for each of a backup's own files that is damaged or missing.
    damaged_files: BTreeMap<(BackupName, Depth), Vec<String>>,

    /// What earlier runs have checked. It is empty until [`catalogue`](Self::catalogue) is called.
    pub(crate) ledger: Ledger,

    files_read: u64,
    on_progress: Box<dyn FnMut(u64)>,
}

/// The result of [`Verifier::prune`].
#[derive(Debug, Default)]
pub struct Pruned {
    /// The number of backups that were removed.
    pub removed: usize,

    /// Why more backups are kept than were asked for.
    pub warnings: Vec<String>,
}

/// A read of a file, or of one of its slices.
struct FileCheck {
    /// The file's position in the manifest, by which the ledger knows it.
    position: usize,
    path: String,
    expected: FileInfo,
    /// What to read: the whole file, or one slice.
    due: DueCheck,
}

impl FileCheck {
    /// Reads the bytes. For a whole file, this returns the checksums of its slices.
    async fn run(&self, target: &Target, slice_bytes: u64) -> Result<Vec<u64>, Error> {
        match &self.due {
            DueCheck::File => target.check_in_slices(&self.path, self.expected, slice_bytes).await,
            DueCheck::Slice { bytes, checksum, .. } => {
                target.check_slice(&self.path, bytes.clone(), *checksum).await?;
                Ok(Vec::new())
            }
        }
    }
}

impl Verifier {
    /// `on_progress` gets the number of files that were read so far.
    pub fn new(target: Arc<Target>, on_progress: impl FnMut(u64) + 'static) -> Self {
        Self {
            target,
            damaged_files: BTreeMap::new(),
            ledger: Ledger::default(),
            files_read: 0,
            on_progress: Box::new(on_progress),
        }
    }

    /// The number of files that were read so far. A slice that was read by itself counts as a file.
    pub fn files(&self) -> u64 {
        self.files_read
    }

    /// Returns the backups that the target has at present. Also loads the ledger, and brings it up to date with them.
    /// The manifests of unchanged backups come from the ledger.
    pub async fn catalogue(&mut self) -> Result<StoredBackups, Error> {
        let mut listing = self.target.list().await?;
        if self.ledger.is_empty() && !listing.backups.is_empty() {
            self.ledger = Ledger::read(&self.target).await?;
        }

        // A backup's *fingerprint* is a hash of its files' names, sizes and times. Some S3 servers go on listing the
        // directories of removed backups, each of which would cost requests. Such a directory has no files, and
        // therefore no fingerprint.
        let fingerprints = self.target.fingerprints(&listing).await?;
        listing.backups.retain(|name| fingerprints.contains_key(name));

        // Earlier checks do not count for a backup whose files have changed since.
        self.ledger.keep_unchanged(&fingerprints);
        let catalogue = StoredBackups::read_with_ledger(self.target.clone(), listing, &self.ledger).await?;
        self.ledger.add_new_backups(&catalogue, &fingerprints);
        Ok(catalogue)
    }

    /// Stores the ledger, for later runs.
    pub async fn save_ledger(&self) -> Result<(), Error> {
        self.target.write(ledger::FILE, manifest::seal(&self.ledger)).await
    }

    /// Removes the stored ledger, which may list a damaged file as intact, so that the next run reads everything. This
    /// has no effect without permission to write.
    pub(crate) async fn discard_ledger(&self) {
        self.target.discard(ledger::FILE).await;
    }

    /// Checks a backup and those that it builds on. Returns a message for each damaged or missing file, so an empty
    /// list means that the backup is intact.
    pub async fn damage(
        &mut self,
        catalogue: &StoredBackups,
        name: &BackupName,
        depth: Depth,
    ) -> Result<Vec<String>, Error> {
        let mut damage = Damage::default();
        // Damage is a finding, and not a failure. `record_if_damage(result)?` gives `Some` for a success. For a damaged
        // or missing file, it adds a message to `damage.files` and gives `None`. Any other error, such as a network
        // failure, ends the check.
        //
        // `chain` is the backup and those that it builds on. It is empty if one of their manifests is damaged.
        let chain = damage.record_if_damage(catalogue.chain(name))?.unwrap_or_default();

        for manifest in chain {
            let key = (manifest.name.clone(), depth);
            if !self.damaged_files.contains_key(&key) {
                let found = match depth {
                    Depth::Sizes => self.check_sizes(&manifest).await?,
                    Depth::Recent | Depth::Content => self.check_content(&manifest, depth).await?,
                };
                self.damaged_files.insert(key.clone(), found.files);
            }
            damage.files.extend_from_slice(&self.damaged_files[&key]);
        }

        // A full check can find damage in a file that the ledger lists as recently intact.
        if depth == Depth::Content && !damage.files.is_empty() {
            self.discard_ledger().await;
        }
        Ok(damage.files)
    }

    async fn check_sizes(&self, manifest: &Manifest) -> Result<Damage, Error> {
        let name = &manifest.name;
        let sizes = self.target.files(name).await?;

        let mut damage = Damage::default();
        for (file, expected) in &manifest.files {
            let full_path = self.target.full_path(&format!("{name}/{file}"));
            damage.record_if_damage(expected.check_size(&full_path, sizes.get(file).copied()))?;
        }
        Ok(damage)
    }

    /// Reads a backup's own files as far as the depth requires, and records in the ledger what is intact.
    async fn check_content(&mut self, manifest: &Manifest, depth: Depth) -> Result<Damage, Error> {
        let name = &manifest.name;
        // The size of a slice is 1/40 of the backup's data, which is as much as one run reads again.
        let slice_bytes = ledger::share_bytes(manifest);
        let now = Timestamp::now();
        // What must be read of the file at this position in the manifest: all of it, some slices, or nothing. The
        // ledger asks for the whole file if it has no record of it. (`Sizes` never gets here.)
        let due_checks = |position| match depth {
            Depth::Content => vec![DueCheck::File],
            Depth::Sizes | Depth::Recent => self.ledger.due(name, position, slice_bytes, now),
        };

        // The manifest is checked too. The ledger counts it as one more file, after those that it lists.
        let manifest_position = manifest.files.len();
        let is_manifest_due = !due_checks(manifest_position).is_empty();

        let mut checks = Vec::new();
        for (position, (file, &expected)) in manifest.files.iter().enumerate() {
            for due in due_checks(position) {
                checks.push(FileCheck { position, path: format!("{name}/{file}"), expected, due });
            }
        }

        let target = &self.target;
        let reads = checks.iter().map(|check| async move { (check, check.run(target, slice_bytes).await) });
        let mut results = stream::iter(reads).buffered(CONCURRENT_CHECKS_MAX);

        let mut damage = Damage::default();
        while let Some((check, result)) = results.next().await {
            if let Some(checksums) = damage.record_if_damage(result)? {
                match check.due {
                    DueCheck::File => self.ledger.record_file(name, check.position, &checksums, now),
                    DueCheck::Slice { number, .. } => self.ledger.record_slice(name, check.position, number, Some(now)),
                }
            }

            self.files_read += 1;
            (self.on_progress)(self.files_read);
        }

        if is_manifest_due {
            let is_intact = damage.record_if_damage(check_manifest(target, name).await)?.is_some();
            if is_intact {
                // A manifest is one slice. It carries its own checksum, so the ledger gets a placeholder.
                self.ledger.record_file(name, manifest_position, &[0], now);
            } else {
                // The ledger has a copy of the manifest, which would hide the damage from later runs.
                self.ledger.forget(name);
            }
        }
        Ok(damage)
    }

    /// Removes the backups before the last `keep` intact ones, except those that are still needed.
    ///
    /// `catalogue.expendable` lists the backups that can go if `keep` are to stay. With the backups 1 to 5 and `keep` =
    /// 2, these are 1 to 3, unless a later one builds on them. If 4 turns out to be damaged, 3 stays in its place.
    ///
    /// If any backup is expendable but the newest is damaged, this fails and removes nothing.
    pub async fn prune(&mut self, catalogue: &StoredBackups, mut keep: usize) -> Result<Pruned, Error> {
        let now = Timestamp::now();
        let mut warnings = warn_of_unreadable(catalogue);

        // Each iteration checks one of the backups that stay, which `catalogue.kept` lists newest first. A damaged one
        // raises `keep`, so that one more backup stays, and is checked too. If nothing is expendable, no check is
        // needed.
        let mut checked = BTreeSet::new();
        while !catalogue.expendable(keep, now).is_empty() {
            let mut kept = catalogue.kept(keep).into_iter().map(|manifest| &manifest.name);
            let Some(name) = kept.find(|name| !checked.contains(name)) else { break };
            let is_newest = checked.is_empty();
            checked.insert(name);

            let Some(why) = self.damage(catalogue, name, Depth::Recent).await?.pop() else { continue };
            if is_newest {
                return Err(Error::damaged(format!("the backup {name}"), format!("{why}; nothing was removed")));
            }
            warnings.push(format!("{name} does not count among the kept backups: {why}"));
            keep += 1;
        }
        warnings.extend(warn_of_extra_backups(catalogue, keep));

        // The newest is removed first, so that an interruption leaves no backup that builds on a removed one.
        let expendable = catalogue.expendable(keep, now);
        for name in expendable.iter().rev() {
            self.target.remove(name).await?;
            self.ledger.forget(name);
        }
        Ok(Pruned { removed: expendable.len(), warnings })
    }
}

/// Returns a warning for each backup whose manifest cannot be read. Such a backup may build on any older one.
fn warn_of_unreadable(catalogue: &StoredBackups) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, state) in catalogue.backups() {
        if let State::Unreadable(error) = state {
            warnings.push(format!("{name} and older backups are kept, because some of them may be needed: {error}"));
        }
    }
    warnings
}

/// Returns warnings that explain why backups stay although they are not among the last `keep`. Usually there are none.
///
/// There are two reasons. With the backups 1 to 5 and `keep` = 2, the warning is about 3 in both of these cases:
///
/// - 5 has *gaps*: it lacks buckets or writes, because a region was unreachable. The last two backups without gaps stay
///   too, which are 4 and 3. Likewise, the last one that is known to have only whole transactions stays.
/// - The cluster had a *recovery* between 4 and 5: it gave up on lost nodes, whose data only earlier backups may still
///   have. So each *period* between recoveries keeps two backups of its own. `since_recovery` is `[5]`, and
///   `before_recovery` is `[4, 3]`.
fn warn_of_extra_backups(catalogue: &StoredBackups, keep: usize) -> Vec<String> {
    // The backups that each period keeps. Periods and backups are ordered newest first.
    let mut periods = catalogue.kept_by_period(keep).into_iter();
    let since_recovery = periods.next().unwrap_or_default();
    let before_recovery: Vec<_> = periods.flatten().collect();

    // The first reason: gaps or transactions. If the last `keep` backups have no gaps, any further one stays because of
    // transactions.
    let has_gaps = since_recovery.iter().take(keep).any(|manifest| !manifest.gaps.is_empty());
    let flaw = if has_gaps { "are missing buckets or writes" } else { "may contain half of a transaction" };

    let mut warnings = Vec::new();
    for manifest in since_recovery.iter().skip(keep) {
        warnings.push(format!("{} is kept as well, because later backups {flaw}", manifest.name));
    }

    // The second reason: a recovery. Skip the backups that are among the last `keep` anyway. In the example,
    // `within_keep` is 1, which skips 4 and leaves 3.
    let within_keep = keep.saturating_sub(since_recovery.len());
    if let Some(manifest) = before_recovery.get(within_keep) {
        warnings.push(format!(
            "{} and earlier backups are kept as well, because keys or writes were lost in a later recovery. Once \
             you have restored what you need, run the backup once with --drop-before-recovery",
            manifest.name
        ));
    }
    warnings
}

/// Reads a backup's manifest and its copy. The catalogue may have taken the manifest from the ledger without reading
/// either.
async fn check_manifest(target: &Target, name: &BackupName) -> Result<(), Error> {
    for file in [manifest::FILE, manifest::COPY] {
        let path = format!("{name}/{file}");
        let bytes = match target.read(&path, manifest::BYTES_MAX).await {
            Ok(bytes) => bytes,
            // Release 0.1.0 writes no copy.
            Err(Error::Missing { .. }) if file == manifest::COPY => continue,
            Err(error) => return Err(error),
        };
        Manifest::decode(&target.full_path(&path), &bytes)?;
    }
    Ok(())
}
