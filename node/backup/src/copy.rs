//! Copies every partition of a cluster, several at a time. The next run with the same options continues an interrupted
//! backup.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use rondo_api::backup::{Finding, Gaps, LiveCount, PageRequest, RowId, Snapshot, Transactions};

use crate::index::Index;
use crate::pace::Pace;
use crate::source::{Pages, Source};
use crate::survey::Survey;
use crate::transactions::Witness;
use crate::{
    BackupName, BackupReader, BackupWriter, Catalogue, Depth, Error, Manifest, PartitionWriter, Plan, Recipients,
    Target, Verifier, base, snapshot,
};

/// Maximum number of partitions that are copied at the same time.
const PARTITIONS_MAX: usize = 2;
/// How far another machine's clock may have been ahead when it named the last backup. A new backup waits for so long.
const CLOCK_GAP_MAX: SignedDuration = SignedDuration::from_secs(30);
/// Pause before the next name is tried. Each second has one.
const NAME_PAUSE: Duration = Duration::from_millis(100);

const SNAPSHOT_LOST: &str = "continuing without the snapshot of the linearizable buckets: too few members still hold it, \
    because they have restarted, left or run short of disk space";

/// What to copy, and how.
#[derive(Debug, Default)]
pub struct CopyOptions {
    /// Id of the cluster, 32 hex digits.
    pub cluster: String,
    /// The number of its partitions.
    pub partitions: u16,
    /// Whether its version has surveys. It then cannot go back to a release that lacks the latest format of backups.
    pub has_surveys: bool,
    /// About what it holds, if that is known.
    pub size: Option<LiveCount>,
    /// Whether the last backup in the target may be of another cluster.
    pub takes_over: bool,
    /// The backup to build on, if it is fit for that.
    pub since: Option<Since>,
    /// How closely that backup is checked.
    pub depth: Depth,
    /// `None`: nothing is encrypted.
    pub encrypt_to: Option<Recipients>,
    /// `None`: the copy rests for as long as it works.
    pub mib_per_second: Option<u32>,
}

/// An earlier backup.
#[derive(Clone, Debug)]
pub enum Since {
    /// The last complete one.
    Latest,
    /// The one with this name.
    Named(BackupName),
}

/// A running copy, which its workers share.
struct Copy<'a> {
    verifier: &'a Verifier,
    survey: Survey,
    writer: &'a BackupWriter,
    /// The backup that this one builds on.
    earlier: Option<&'a BackupReader>,
    /// The partitions that no worker has begun.
    waiting: Mutex<Vec<u16>>,
    /// The partitions that no earlier run has completed, sorted.
    missing: Vec<u16>,
    /// What the earlier backup holds, by bucket, without the partitions that this one has itself.
    shared: &'a Mutex<BTreeMap<String, LiveCount>>,
    pace: Mutex<Pace>,
    seen: &'a Seen,
    snapshot: Option<&'a Snapshot>,
}

/// What the pages have shown about transactions.
#[derive(Default)]
struct Seen {
    /// Whether a page had the committed primary of a transaction.
    has_commit: AtomicBool,
    /// Whether a page was not from the snapshot.
    has_left_snapshot: AtomicBool,
}

/// Makes a backup in the target of the verifier.
pub async fn copy<S: Source>(source: &S, verifier: &mut Verifier, options: CopyOptions) -> Result<Manifest, S::Error> {
    let mut definitions = source.definitions().await?;
    let gaps = definitions.gaps.clone().unwrap_or_default();
    let catalogue = verifier.catalogue().await?;
    check_place(source, &verifier.target, &catalogue, &options, &gaps).await?;
    let earlier = base::choose(source, verifier, &catalogue, &options, &gaps).await?;
    let base = earlier.as_ref().map(BackupReader::manifest);
    let mut witness = Witness::begin(source).await?;
    let writer = begin(source, &verifier.target, &catalogue, base, &options, &gaps, &witness).await?;
    // This follows the choice of the name, which promises all earlier writes.
    let needs_snapshot = witness.has_seen_any() && !gaps.lacks_buckets();
    let snapshot = if needs_snapshot { snapshot::take(source).await? } else { None };
    if snapshot.is_none() {
        witness.settle(source).await?;
    }
    source.copied(writer.live());
    let shared = base.iter().flat_map(|base| &base.buckets).map(|(name, bucket)| (name.clone(), bucket.live));
    let (shared, seen) = (Mutex::new(shared.collect::<BTreeMap<_, _>>()), Seen::default());
    let is_continued = writer.missing().len() < usize::from(writer.partitions());
    let copying = async {
        // This follows the snapshot, so that the replicas catch up with all that it has.
        let mut survey = Survey::take(source, &options, &gaps).await?;
        snapshot.iter().for_each(|snapshot| survey.limit_to(snapshot, &gaps));
        let copy = Copy {
            verifier: &*verifier,
            survey,
            waiting: Mutex::new((0..writer.partitions()).collect()),
            missing: writer.missing(),
            shared: &shared,
            pace: Pace::new(options.mib_per_second).into(),
            earlier: earlier.as_ref(),
            writer: &writer,
            seen: &seen,
            snapshot: snapshot.as_ref(),
        };
        // A region may have gone away since the beginning.
        if let Some(known) = &mut definitions.gaps {
            add_gaps(known, source.definitions().await?.gaps);
        }
        let pages = |reader| Pages { source, reader, without: &gaps.absent_regions };
        try_join_all((0..PARTITIONS_MAX).map(|reader| copy.work(pages(reader)))).await.map(drop)
    };
    snapshot::keep_during(source, snapshot.as_ref(), copying).await?;
    witness.end(source).await?;
    // The backup can have rows of buckets that were made meanwhile, and of those that were dropped and reset.
    let latest = source.definitions().await?;
    add_gaps(definitions.gaps.get_or_insert_default(), latest.gaps);
    definitions.buckets.extend(latest.buckets);
    definitions.recoveries = definitions.recoveries.max(latest.recoveries);
    definitions.tokens = latest.tokens.or(definitions.tokens);
    if definitions.tokens.is_none() {
        source.notice("this backup has no access tokens, because the node runs an earlier release");
    }
    let (mut shared, shares_any) = (shared.into_inner(), !writer.missing().is_empty());
    // A bucket without live keys may still have rows in a shared partition, and a restore reads only the listed buckets.
    shared.retain(|_, _| shares_any);
    let finished = Timestamp::now().strftime("%FT%TZ").to_string();
    // The marks say nothing of the rows that an earlier run has copied, nor of those that the backup lacks.
    let is_witnessed = !is_continued && definitions.gaps.as_ref().is_none_or(Gaps::is_empty);
    let is_from_snapshot = snapshot.is_some() && !seen.has_left_snapshot.into_inner();
    let transactions = match seen.has_commit.into_inner() {
        // A committed primary in a snapshot is only waiting for its release.
        _ if is_from_snapshot => Some(Transactions::Whole),
        true => Some(Transactions::MaybeSplit),
        false if !witness.has_seen_any() => None,
        false if is_witnessed => Some(witness.verdict()),
        false => Some(Transactions::MaybeSplit),
    };
    let manifest = writer.finish(definitions, options.has_surveys.then_some(shared), transactions, finished).await?;
    if options.encrypt_to.is_none() && catalogue.complete().any(|other| other.encrypted_to.is_some()) {
        source.notice("warning: this backup is not encrypted, although others in the same location are");
        source.found(Finding::Plain);
    }
    Ok(manifest)
}

/// Adds the regions that are behind by now. No further bucket can be missing: a request for its rows would have failed.
fn add_gaps(known: &mut Gaps, later: Option<Gaps>) {
    known.latest_writes_of.extend(later.into_iter().flat_map(|later| later.latest_writes_of));
    known.latest_writes_of.sort_unstable();
    known.latest_writes_of.dedup();
}

/// A target belongs to the cluster of its last backup. The backups of another one would push that cluster's out.
async fn check_place<S: Source>(
    source: &S,
    target: &Target,
    catalogue: &Catalogue,
    options: &CopyOptions,
    gaps: &Gaps,
) -> Result<(), S::Error> {
    catalogue.check_place()?;
    let Some(other) = catalogue.latest().filter(|latest| latest.cluster != options.cluster) else { return Ok(()) };
    let advice = if options.takes_over {
        let survey = Survey::take(source, options, gaps).await?;
        if other.live().keys == 0 || !(0..options.partitions).all(|partition| survey.is_empty(partition)) {
            return Ok(());
        }
        "this cluster is empty, so run `rondo restore` before you take over the location"
    } else {
        "choose another location or, if that cluster is permanently gone, run `rondo backup` once with --take-over"
    };
    source.found(Finding::Foreign);
    let why = format!("this location holds another cluster's backups ({}); {advice}", other.cluster);
    Err(Error::Target { target: target.to_string(), why }.into())
}

/// Continues an interrupted backup, or begins one that has the name of the present second.
async fn begin(
    source: &impl Source,
    target: &Arc<Target>,
    catalogue: &Catalogue,
    base: Option<&Manifest>,
    options: &CopyOptions,
    gaps: &Gaps,
    witness: &Witness,
) -> Result<BackupWriter, Error> {
    let plan = Plan {
        cluster: options.cluster.clone(),
        partitions: base.map(|base| base.partitions).or(options.fitting_partitions()).unwrap_or(options.partitions),
        builds_on: base.map(|base| base.name.clone()),
        encrypted_to: options.encrypt_to.clone(),
        lacks: gaps.latest_writes_of.clone(),
    };
    let refused = |why| Error::Target { target: target.to_string(), why };
    let run = getrandom::u64().map_err(|error| refused(format!("cannot get random numbers: {error}")))?;
    if let Some((name, partitions)) = catalogue.to_continue(&plan, Timestamp::now())
        && options.allows_partitions(partitions)
        // The partitions of the interrupted run are from another snapshot.
        && !witness.has_seen_any()
    {
        source.notice(&format!("continuing the backup {name}"));
        return BackupWriter::resume(target.clone(), name.clone(), Plan { partitions, ..plan }, run).await;
    }
    loop {
        if let Some(name) = new_name(catalogue, Timestamp::now()).map_err(refused)?
            && let Some(writer) = BackupWriter::begin(target.clone(), name, plan.clone(), run).await?
        {
            return Ok(writer);
        }
        tokio::time::sleep(NAME_PAUSE).await;
    }
}

/// The name of a backup that begins now. It must follow all others, because no backup can build on a later one. `None`
/// if it will soon.
fn new_name(catalogue: &Catalogue, now: Timestamp) -> Result<Option<BackupName>, String> {
    let name = BackupName::of(now);
    let Some(last) = catalogue.backups().keys().next_back().filter(|last| **last >= name) else {
        return Ok(Some(name));
    };
    if last.started().duration_since(now) <= CLOCK_GAP_MAX {
        return Ok(None);
    }
    let why = format!("this machine's clock is wrong: it shows {name}, but the backup {last} already exists");
    Err(format!("{why}; correct the clock, or remove that backup if its name is wrong"))
}

impl Copy<'_> {
    async fn work<S: Source>(&self, pages: Pages<'_, S>) -> Result<(), S::Error> {
        loop {
            let Some(partition) = self.waiting.lock().pop() else { return Ok(()) };
            self.partition(partition, &pages).await?;
        }
    }

    async fn partition<S: Source>(&self, partition: u16, pages: &Pages<'_, S>) -> Result<(), S::Error> {
        let is_missing = self.missing.binary_search(&partition).is_ok();
        let known = match self.earlier {
            Some(earlier) if is_missing && self.survey.is_unchanged(earlier, partition) => return Ok(()),
            Some(earlier) => self.unshare(earlier, partition).await?,
            None => Vec::new(),
        };
        if !is_missing {
            return Ok(());
        }
        let mut writer = self.writer.partition(partition).await?;
        let first_of = |within| known.partition_point(|(token, _)| self.survey.partition_of(*token) < within);
        for within in
            self.survey.within(partition, self.writer.partitions()).filter(|within| !self.survey.is_empty(*within))
        {
            self.rows(within, &known[first_of(within)..first_of(within + 1)], pages, &mut writer).await?;
        }
        let began = Instant::now();
        self.writer.complete(writer).await?;
        self.rest(0, began).await;
        Ok(())
    }

    /// Notes that this backup has a partition itself. Returns the rows that the earlier one has there.
    async fn unshare(&self, earlier: &BackupReader, partition: u16) -> Result<Vec<RowId>, Error> {
        let index = earlier.index(partition).await;
        if index.as_ref().is_err_and(Error::is_damage) {
            self.verifier.distrust().await;
        }
        let (Index { summary, ids }, mut shared) = (index?, self.shared.lock());
        for (bucket, LiveCount { keys, bytes }) in summary.buckets {
            let live = shared.entry(bucket).or_default();
            *live = LiveCount { keys: live.keys.saturating_sub(keys), bytes: live.bytes.saturating_sub(bytes) };
        }
        Ok(ids)
    }

    /// Copies one of the cluster's partitions.
    async fn rows<S: Source>(
        &self,
        partition: u16,
        known: &[RowId],
        pages: &Pages<'_, S>,
        writer: &mut PartitionWriter,
    ) -> Result<(), S::Error> {
        let first = PageRequest { source: self.survey.source(partition), ..PageRequest::default() };
        let (mut wanted, mut began) = (Some(first), Instant::now());
        while let Some(request) = wanted {
            let snapshot = self.snapshot.filter(|_| !self.seen.has_left_snapshot.load(Ordering::Relaxed));
            let snapshot = snapshot.map(|snapshot| snapshot.id);
            let (page, size) = pages.get(partition, PageRequest { snapshot, ..request }, known).await?;
            let next = |after| PageRequest { source: Some(page.source), after, ..PageRequest::default() };
            wanted = page.next.clone().map(next);
            page.buckets.values().for_each(|live| pages.source.copied(*live));
            self.seen.has_commit.fetch_or(page.has_commit, Ordering::Relaxed);
            let has_left = snapshot.is_some() && !page.is_from_snapshot;
            if has_left && !self.seen.has_left_snapshot.swap(true, Ordering::Relaxed) {
                pages.source.notice(SNAPSHOT_LOST);
            }
            writer.add(page).await?;
            began = self.rest(size, began).await;
        }
        Ok(())
    }

    /// Waits after work that began at this time and has brought so many bytes. Returns when the next work begins.
    async fn rest(&self, bytes: u64, began: Instant) -> Instant {
        let pause = self.pace.lock().pause(bytes, began, Instant::now());
        tokio::time::sleep(pause).await;
        Instant::now()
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
        let catalogue = Catalogue::read(target).await.unwrap();
        let named = |time: &str| new_name(&catalogue, time.parse().unwrap());
        assert_eq!(named("2026-12-22T17:05:01Z").unwrap().unwrap().to_string(), "2026-12-22T17-05-01Z");
        assert_eq!(named("2026-12-22T17:05:00.9Z").unwrap(), None);
        assert_eq!(named("2026-12-22T17:04:30Z").unwrap(), None);
        assert!(named("2026-12-22T17:04:29Z").unwrap_err().contains("this machine's clock is wrong"));
    }
}
