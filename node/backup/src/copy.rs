//! Makes a backup of a cluster, from the first request to the manifest. The command line and the nodes call [`copy`].
//!
//! 1. Choose the *base*: an earlier backup whose rows need not be copied again (`base.rs`).
//! 2. Begin a backup, or continue an interrupted one that had the same options.
//! 3. If the cluster has ever had a transaction, take a snapshot of its linearizable buckets (`snapshot.rs`).
//! 4. *Survey* the partitions: one replica of each catches up with the others, and reports a digest of its rows
//!    (`survey.rs`).
//! 5. Copy the partitions whose digests differ from the base's (`workers.rs`). The others are *shared* with the base,
//!    and get no files.
//! 6. Decide whether the backup may contain half of a transaction, and write the manifest (`writer.rs`).
//!
//! Half of a transaction comes about like this: the backup copies key `a`, a transaction moves 10 from `a` to `b`, and
//! the backup copies `b`. A snapshot prevents that. Without one, the *witness* compares the members' transaction
//! activity before and after the copy, which can show that no transaction ran in between.
//!
//! A backup has partitions of its own, each of which covers one or more of the cluster's. Say it has 4, and only
//! partition 2 has changed since the base. It then gets files for partition 2, and shares 0, 1 and 3.
//!
//! Rarely, a backup is made while regions are unreachable. Its *gaps* then say which buckets it lacks entirely, and of
//! which regions it lacks the latest writes.

mod workers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use rondo_api::backup::{Definitions, Finding, Gaps, LiveCount, Transactions};

use crate::source::Source;
use crate::survey::Survey;
use crate::throttle::Throttle;
use crate::transactions::TransactionWitness;
use crate::{
    BackupName, BackupReader, BackupWriter, Depth, Error, Manifest, Plan, Recipients, StoredBackups, Target, Verifier,
    base, snapshot,
};
use workers::{PageFlags, Workers};

/// How far another machine's clock may have been ahead when it named the last backup. A new backup waits this long for
/// its own clock to pass that name.
const CLOCK_SKEW_MAX: SignedDuration = SignedDuration::from_secs(30);

/// The pause before a new backup tries again to get a name. There is only one name for each second.
const NAME_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// What to copy, and how.
#[derive(Debug, Default)]
pub struct CopyOptions {
    /// Id of the cluster, 32 hex digits.
    pub cluster: String,

    /// The number of the cluster's partitions.
    pub partitions: u16,

    /// Whether the cluster version supports surveys. Only then may the backup leave out unchanged partitions, and
    /// choose its own number of partitions. That needs backup format 3, which every release of such a cluster can read.
    pub supports_surveys: bool,

    /// The approximate size of the cluster's data, if it is known. It determines the backup's number of partitions.
    pub size: Option<LiveCount>,

    /// Whether the last backup in the target may be of another cluster.
    pub takes_over: bool,

    /// The backup to build on, if it is usable. `None` makes a full backup.
    pub since: Option<Since>,

    /// How closely the base is checked for damage before it is used.
    pub depth: Depth,

    /// The public keys to encrypt to. `None`: nothing is encrypted.
    pub encrypt_to: Option<Recipients>,

    /// The maximum rate. `None`: after each request, the copy pauses for as long as the request took.
    pub mib_per_second: Option<u32>,
}

/// The choice of an earlier backup.
#[derive(Clone, Debug)]
pub enum Since {
    /// The last complete one.
    Latest,

    /// The one with this name.
    Named(BackupName),
}

/// Makes a backup of `source`, the cluster.
///
/// It goes to the verifier's *target*, the directory or S3 prefix that holds the backups. The verifier lists the
/// earlier backups there, and checks the base for damage.
pub async fn copy<S: Source>(source: &S, verifier: &mut Verifier, options: CopyOptions) -> Result<Manifest, S::Error> {
    // The definitions are the bucket properties, the access tokens and the gaps.
    let mut definitions = source.definitions().await?;
    let gaps = definitions.gaps.clone().unwrap_or_default();
    // This is the list of the backups in the target, not the cluster's catalogue.
    let catalogue = verifier.catalogue().await?;
    check_target(source, &verifier.target, &catalogue, &options, &gaps).await?;

    let base = base::choose(source, verifier, &catalogue, &options, &gaps).await?;
    let base_manifest = base.as_ref().map(BackupReader::manifest);

    // The witness finds out whether the cluster uses transactions, and whether any runs during the copy.
    let mut witness = TransactionWitness::begin(source).await?;
    let plan = new_plan(base_manifest, &options, &gaps);
    let writer = begin_or_continue(source, &verifier.target, &catalogue, plan, &options, &witness).await?;

    // The snapshot is taken after the backup is named, because a backup has every write from before the time in its
    // name.
    let needs_snapshot = witness.cluster_has_transactions() && !gaps.lacks_buckets();
    let snapshot = if needs_snapshot { snapshot::take(source).await? } else { None };
    if snapshot.is_none() {
        // Wait briefly for running transactions to end, so that the backup can be consistent without a snapshot.
        witness.settle(source).await?;
    }

    // A continued backup already has files for some partitions. `copied` reports their values as progress.
    source.copied(writer.live());
    // `missing` lists the partitions that have no files yet. In a new backup, that is all of them.
    let is_continued = writer.missing().len() < usize::from(writer.partitions());
    // The manifest needs the number and size of the values in the shared partitions, which are not read. These counts
    // begin as the base's totals, and the workers subtract each partition that has changed.
    let shared_counts = Mutex::new(base_manifest.map(counts_by_bucket).unwrap_or_default());
    // The workers note here what the copied pages show about transactions.
    let page_flags = PageFlags::default();

    let copy_partitions = async {
        // The survey follows the snapshot, so that the replicas catch up with everything in the snapshot.
        let mut survey = Survey::take(source, &options, &gaps).await?;
        if let Some(snapshot) = &snapshot {
            // Discard the digests that may not describe the snapshot. Their partitions then count as changed.
            survey.discard_unfit_for_snapshot(snapshot, &gaps);
        }

        // A region may have become unreachable since the start.
        if let Some(known) = &mut definitions.gaps {
            add_gaps(known, source.definitions().await?.gaps);
        }

        let workers = Workers {
            verifier: &*verifier,
            survey,
            writer: &writer,
            base: base.as_ref(),
            snapshot: snapshot.as_ref(),
            queue: Mutex::new((0..writer.partitions()).collect()),
            missing: writer.missing(),
            throttle: Mutex::new(Throttle::new(options.mib_per_second)),
            shared_counts: &shared_counts,
            page_flags: &page_flags,
        };
        workers.run(source, &gaps.absent_regions).await
    };
    // The snapshot expires unless it is renewed. This renews it during the copy, and then releases it.
    snapshot::keep_during(source, snapshot.as_ref(), copy_partitions).await?;

    witness.end(source).await?;
    refresh_definitions(source, &mut definitions).await?;

    // `has_left_snapshot` says that a page was requested from the snapshot, but did not come from it.
    let evidence = TransactionEvidence {
        is_from_snapshot: snapshot.is_some() && !page_flags.has_left_snapshot.into_inner(),
        has_copied_commit: page_flags.has_commit.into_inner(),
        is_continued,
        has_gaps: definitions.gaps.as_ref().is_some_and(|gaps| !gaps.is_empty()),
    };
    let transactions = evidence.verdict(&witness);
    let shared = shared_buckets(shared_counts.into_inner(), &writer, &options);
    let finished = Timestamp::now().strftime("%FT%TZ").to_string();
    let manifest = writer.finish(definitions, shared, transactions, finished).await?;

    warn_if_unencrypted(source, &catalogue, &options);
    Ok(manifest)
}

/// Refuses a target that is not for this cluster's backups.
///
/// A target belongs to the cluster that made its last backup. If a second cluster wrote there too, its new backups
/// would make `--keep` remove those of the first.
async fn check_target<S: Source>(
    source: &S,
    target: &Target,
    catalogue: &StoredBackups,
    options: &CopyOptions,
    gaps: &Gaps,
) -> Result<(), S::Error> {
    catalogue.check_is_for_backups()?;

    let Some(latest) = catalogue.latest() else { return Ok(()) };
    if latest.cluster == options.cluster {
        return Ok(());
    }

    let advice = if options.takes_over {
        // Backups of an empty cluster must not replace backups with data.
        let survey = Survey::take(source, options, gaps).await?;
        let is_cluster_empty = (0..options.partitions).all(|partition| survey.is_empty(partition));
        let would_replace_data = is_cluster_empty && latest.live().keys > 0;
        if !would_replace_data {
            return Ok(());
        }
        "this cluster is empty, so run `rondo restore` before you take over the location"
    } else {
        "choose another location or, if that cluster is permanently gone, run `rondo backup` once with --take-over"
    };

    // Besides failing, report the other cluster's backups as a *finding*, a problem that the cluster shows.
    source.found(Finding::Foreign);
    let why = format!("this location holds another cluster's backups ({}); {advice}", latest.cluster);
    Err(Error::Target { target: target.to_string(), why }.into())
}

/// The properties that the backup has from its start. An interrupted backup is continued only if they match. An
/// incremental backup must have the partitions of its base.
fn new_plan(base: Option<&Manifest>, options: &CopyOptions, gaps: &Gaps) -> Plan {
    let partitions = match base {
        Some(base) => base.partitions,
        // A number that suits the size of the data, or else the cluster's number.
        None => options.fitting_partitions().unwrap_or(options.partitions),
    };

    Plan {
        cluster: options.cluster.clone(),
        partitions,
        builds_on: base.map(|base| base.name.clone()),
        encrypted_to: options.encrypt_to.clone(),
        lacks: gaps.latest_writes_of.clone(),
    }
}

/// Continues an interrupted backup with the same plan, or begins one that is named after the present second.
async fn begin_or_continue(
    source: &impl Source,
    target: &Arc<Target>,
    catalogue: &StoredBackups,
    plan: Plan,
    options: &CopyOptions,
    witness: &TransactionWitness,
) -> Result<BackupWriter, Error> {
    let refused = |why| Error::Target { target: target.to_string(), why };

    // This number tells the files of this run from those of other runs that write the same backup.
    let run = getrandom::u64().map_err(|error| refused(format!("cannot get random numbers: {error}")))?;

    // Continue only if the cluster has no transactions. The interrupted run copied its partitions from another
    // snapshot, so mixing them with this run's could leave half of a transaction in the backup.
    let may_continue = !witness.cluster_has_transactions();
    if may_continue
        && let Some((name, partitions)) = catalogue.to_continue(&plan, Timestamp::now())
        && options.allows_partitions(partitions)
    {
        source.notice(&format!("continuing the backup {name}"));
        return BackupWriter::resume(target.clone(), name.clone(), Plan { partitions, ..plan }, run).await;
    }

    // Retry until the clock has passed the last backup's name, and no other run has taken the new name.
    loop {
        if let Some(name) = new_name(catalogue, Timestamp::now()).map_err(refused)?
            && let Some(writer) = BackupWriter::begin(target.clone(), name, plan.clone(), run).await?
        {
            return Ok(writer);
        }
        tokio::time::sleep(NAME_RETRY_PAUSE).await;
    }
}

/// Returns the name of a backup that begins at `now`, or `None` if the caller should wait for a later name. The name
/// must follow all others, because no backup can build on a later one.
fn new_name(catalogue: &StoredBackups, now: Timestamp) -> Result<Option<BackupName>, String> {
    let name = BackupName::of(now);
    let Some(last) = catalogue.backups().keys().next_back() else { return Ok(Some(name)) };

    if *last < name {
        return Ok(Some(name));
    }
    if last.started().duration_since(now) <= CLOCK_SKEW_MAX {
        return Ok(None);
    }

    let why = format!("this machine's clock is wrong: it shows {name}, but the backup {last} already exists");
    Err(format!("{why}; correct the clock, or remove that backup if its name is wrong"))
}

/// The number and size of a backup's live values, by bucket.
fn counts_by_bucket(manifest: &Manifest) -> BTreeMap<String, LiveCount> {
    manifest.buckets.iter().map(|(name, bucket)| (name.clone(), bucket.live)).collect()
}

/// Returns the counts of the live values in the shared partitions, by bucket, for the manifest. `counts` is what the
/// workers have left of the base's totals. Returns `None` if the cluster version does not allow sharing.
fn shared_buckets(
    counts: BTreeMap<String, LiveCount>,
    writer: &BackupWriter,
    options: &CopyOptions,
) -> Option<BTreeMap<String, LiveCount>> {
    if !options.supports_surveys {
        return None;
    }

    // The workers have finished, so the partitions that are still `missing` are the shared ones.
    let has_copied_all_partitions = writer.missing().is_empty();
    if has_copied_all_partitions {
        return Some(BTreeMap::new());
    }

    // Buckets without live keys stay in the list. They may still have rows in a shared partition, and a restore reads
    // only the listed buckets.
    Some(counts)
}

/// Merges the cluster's present bucket properties, access tokens and gaps into those from the start of the backup.
async fn refresh_definitions<S: Source>(source: &S, definitions: &mut Definitions) -> Result<(), S::Error> {
    let latest = source.definitions().await?;
    add_gaps(definitions.gaps.get_or_insert_default(), latest.gaps);

    // Both lists are needed. The backup can have rows of buckets that were created during the copy, and of buckets that
    // were dropped and reset during it.
    definitions.buckets.extend(latest.buckets);
    definitions.recoveries = definitions.recoveries.max(latest.recoveries);

    if latest.tokens.is_some() {
        definitions.tokens = latest.tokens;
    }
    if definitions.tokens.is_none() {
        source.notice("this backup has no access tokens, because the node runs an earlier release");
    }
    Ok(())
}

/// Adds the regions whose latest writes have gone missing since `known` was read. No further bucket can be missing,
/// because a request for its rows would have failed.
fn add_gaps(known: &mut Gaps, later: Option<Gaps>) {
    if let Some(later) = later {
        known.latest_writes_of.extend(later.latest_writes_of);
    }

    known.latest_writes_of.sort_unstable();
    known.latest_writes_of.dedup();
}

/// What a finished copy knows about transactions, apart from its [`TransactionWitness`].
struct TransactionEvidence {
    /// Whether all keys of linearizable buckets came from one snapshot.
    is_from_snapshot: bool,

    /// Whether a copied row had a committed *primary*: the intent that records its transaction's decision.
    has_copied_commit: bool,

    /// Whether an earlier run has copied some of the partitions.
    is_continued: bool,

    /// Whether the backup lacks buckets, or the latest writes of a region.
    has_gaps: bool,
}

impl TransactionEvidence {
    /// Decides whether each transaction is whole in the backup (B8). Returns `None` if the cluster has seen none.
    fn verdict(&self, witness: &TransactionWitness) -> Option<Transactions> {
        // No transaction is half done in a snapshot. One with a committed primary there only has yet to remove it.
        if self.is_from_snapshot {
            return Some(Transactions::Whole);
        }

        // A transaction had committed but not finished, so its other keys may have been copied with their old values.
        if self.has_copied_commit {
            return Some(Transactions::MaybeSplit);
        }

        if !witness.cluster_has_transactions() {
            return None;
        }

        // The witness knows nothing of the rows that an earlier run has copied, nor of those that the backup lacks.
        if self.is_continued || self.has_gaps {
            return Some(Transactions::MaybeSplit);
        }

        // `Whole` if the witness can rule out that a transaction ran during the copy.
        Some(witness.verdict())
    }
}

fn warn_if_unencrypted(source: &impl Source, catalogue: &StoredBackups, options: &CopyOptions) {
    if options.encrypt_to.is_none() && catalogue.complete().any(|other| other.encrypted_to.is_some()) {
        source.notice("warning: this backup is not encrypted, although others in the same location are");
        source.found(Finding::Plain);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_new_name_follows_all_others_whatever_the_clock_says() {
        let folder = tempfile::tempdir().unwrap();
        let earlier = folder.path().join("2026-12-22T17-05-00Z");
        std::fs::create_dir(&earlier).unwrap();
        std::fs::write(earlier.join("begun.json"), "").unwrap();
        let target = Arc::new(Target::open(folder.path().to_str().unwrap()).unwrap());
        let catalogue = StoredBackups::read(target).await.unwrap();
        let named = |time: &str| new_name(&catalogue, time.parse().unwrap());
        assert_eq!(named("2026-12-22T17:05:01Z").unwrap().unwrap().to_string(), "2026-12-22T17-05-01Z");
        assert_eq!(named("2026-12-22T17:05:00.9Z").unwrap(), None);
        assert_eq!(named("2026-12-22T17:04:30Z").unwrap(), None);
        assert!(named("2026-12-22T17:04:29Z").unwrap_err().contains("this machine's clock is wrong"));
    }
}
