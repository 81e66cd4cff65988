//! Writes the keys of a plan, several batches at a time.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_client::Version;

use super::batch::{self, Outcome, Replacing};
use super::compare::Comparison;
use super::conditional;
use super::plan::{BucketPlan, Plan, Writing};
use super::policy::{Fate, Policy};
use super::selection::{Entries, Entry, Selection};
use crate::bulk::nodes::Nodes;
use crate::bulk::sender::{Lane, Queue, in_batches};
use crate::terminal::failure::Failure;
use crate::terminal::progress::Progress;

/// Number of refused keys that are named. Further ones are only counted.
const NAMED_MAX: usize = 20;

/// What became of the keys.
#[derive(Debug, Default)]
pub(super) struct Written {
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) expired: u64,
    pub(super) refused: u64,
    /// The first refused keys, each with the reason.
    pub(super) named: Vec<String>,
    /// The keys that were left as they are in the cluster.
    pub(super) spared: Comparison,
    /// The first of those whose old value the cluster lacks, each with the reason.
    pub(super) named_spared: Vec<String>,
    /// The buckets that have taken no writes for too long, each with the reason.
    pub(super) given_up: BTreeMap<String, String>,
}

impl Written {
    /// Whether no key has failed.
    pub(super) fn is_complete(&self) -> bool {
        self.refused == 0 && self.given_up.is_empty()
    }

    fn spare(&mut self, entry: &Entry, bucket: &str, policy: &Policy, fate: Fate) {
        self.spared.count(fate);
        let why = match (fate, policy) {
            // An operator who asks for the missing keys expects the others to stay.
            (Fate::Known | Fate::Added | Fate::Replaces, _) | (_, Policy::Missing) => return,
            (Fate::Diverged, _) => "has changed",
            (Fate::Withheld, _) => "is missing",
            (Fate::TooLate, _) => "was saved too late",
        };
        if self.named_spared.len() < NAMED_MAX {
            self.named_spared.push(format!("key {:?} in bucket {bucket} {why}", entry.key.key()));
        }
    }
}

struct Run<'a> {
    plan: &'a Plan,
    nodes: &'a Nodes<'a>,
    written: Mutex<Written>,
    progress: Mutex<Progress>,
}

pub(super) async fn all(selection: &Selection, plan: &Plan, nodes: &Nodes<'_>) -> Result<Written, Failure> {
    let run =
        &Run { plan, nodes, written: Mutex::default(), progress: Progress::new(Some(plan.keys()), "keys").into() };
    let mut entries = selection.entries()?;
    let feed = async |queue| run.feed(&mut entries, queue).await;
    in_batches(nodes, feed, async |lane, batch| run.write(lane, batch).await).await?;
    match entries.damage().files.into_iter().find(|file| !plan.damage.files.contains(file)) {
        Some(file) => Err(Failure::Failed(format!("the backup has changed since it was checked: {file}"))),
        None => Ok(std::mem::take(&mut run.written.lock())),
    }
}

impl Run<'_> {
    /// Queues the keys that need a write.
    async fn feed(&self, entries: &mut Entries<'_>, queue: Queue<Entry>) -> Result<(), Failure> {
        while let Some(entry) = entries.next().await? {
            let bucket = &self.plan.buckets[entry.key.bucket()];
            if bucket.obstacle().is_some() || self.written.lock().given_up.contains_key(&bucket.name) {
                continue;
            }
            let siblings_max = bucket.properties.during.max_siblings;
            if bucket.writing == Writing::Needless {
                let is_live = entry.is_live(jiff::Timestamp::now());
                self.note(&entry, if is_live { Outcome::Stored(Version::default()) } else { Outcome::Expired });
            } else if entry.versions.len() > siblings_max.into() {
                self.note(&entry, Outcome::Refused(format!("it has more versions than max_siblings={siblings_max}")));
            } else {
                let key = entry.key.clone();
                queue.push(key.key(), entry.sizes().sum(), entry).await;
            }
        }
        Ok(())
    }

    async fn write(&self, lane: &Lane, mut entries: Vec<Entry>) -> Result<(), Failure> {
        // If the largest version is refused, the key stays as it was.
        entries
            .iter_mut()
            .for_each(|entry| entry.versions.sort_by_key(|version| Reverse(version.value.as_ref().map(Bytes::len))));
        let is_conditional = |entry: &Entry| self.plan.buckets[entry.key.bucket()].policy.is_conditional();
        let (conditional, plain): (Vec<_>, Vec<_>) = entries.into_iter().partition(is_conditional);
        for entries in conditional.chunks(conditional::KEYS_MAX) {
            let outcomes = conditional::write(self.plan, self.nodes, lane, entries).await?;
            entries.iter().zip(outcomes).for_each(|(entry, outcome)| self.note(entry, outcome));
        }
        if plain.is_empty() { Ok(()) } else { self.replace(lane, &plain).await }
    }

    async fn replace(&self, lane: &Lane, entries: &[Entry]) -> Result<(), Failure> {
        let lines = Vec::from_iter(entries.iter().map(|entry| self.line(entry, 0, Replacing::Everything)));
        for (entry, first) in entries.iter().zip(batch::send(lane, &lines).await?) {
            let outcome = if entry.versions.len() > 1 { self.write_siblings(lane, entry, first).await? } else { first };
            self.note(entry, outcome);
        }
        Ok(())
    }

    async fn send(&self, lane: &Lane, line: Bytes) -> Result<Outcome, Failure> {
        Ok(batch::send(lane, &[line]).await?.remove(0))
    }

    /// Writes the versions one by one, because together they can be larger than a batch. One of them first replaces what
    /// the key had. Then all are written with the context of that write, so that none replaces another.
    async fn write_siblings(&self, lane: &Lane, entry: &Entry, mut first: Outcome) -> Result<Outcome, Failure> {
        for version in 1..entry.versions.len() {
            if matches!(first, Outcome::Expired) {
                first = self.send(lane, self.line(entry, version, Replacing::Everything)).await?;
            }
        }
        let Outcome::Stored(Version { context: Some(context), .. }) = &first else { return Ok(first) };
        for version in 0..entry.versions.len() {
            match self.send(lane, self.line(entry, version, Replacing::Context(context))).await? {
                Outcome::Stored(_) | Outcome::Expired => {}
                failed => return Ok(failed),
            }
        }
        Ok(first)
    }

    fn line(&self, Entry { key, versions, .. }: &Entry, version: usize, replacing: Replacing<'_>) -> Bytes {
        batch::line(&self.plan.buckets[key.bucket()], key.key(), &versions[version], replacing)
    }

    fn note(&self, entry: &Entry, outcome: Outcome) {
        let BucketPlan { name: bucket, policy, .. } = &self.plan.buckets[entry.key.bucket()];
        let written = &mut *self.written.lock();
        match outcome {
            Outcome::Stored(_) => {
                written.keys += 1;
                written.bytes += entry.sizes().sum::<u64>();
            }
            Outcome::Expired => written.expired += 1,
            Outcome::Overtaken(_) if policy.is_conditional() => written.spare(entry, bucket, policy, Fate::Diverged),
            Outcome::Overtaken(why) | Outcome::Refused(why) => {
                written.refused += 1;
                written.named.push(format!("key {:?} in bucket {bucket}: {why}", entry.key.key()));
                written.named.truncate(NAMED_MAX);
            }
            Outcome::Unavailable(why) => drop(written.given_up.insert(bucket.clone(), why)),
            Outcome::Spared(fate) => written.spare(entry, bucket, policy, fate),
        }
        let done = written.keys + written.expired + written.refused + written.spared.spared();
        self.progress.lock().set(done, Some(written.bytes));
    }
}
