//! Writes keys on the condition that they are still as they were read, so that a concurrent client never loses.

use jiff::Timestamp;
use rondo_storage::versions::{ActorId, Dot, ETag};

use super::batch::{self, Outcome, Replacing};
use super::plan::{BucketPlan, Plan};
use super::policy::Fate;
use super::present::Present;
use super::selection::Entry;
use crate::bulk::nodes::Nodes;
use crate::bulk::sender::Lane;
use crate::terminal::failure::Failure;

/// The keys that are read one after the other, and then written in one batch. More would make their reads old.
pub(super) const KEYS_MAX: usize = 16;

/// Decides on each key by the policy of its bucket, and writes those that it lets through. Returns their outcomes in order.
pub(super) async fn write(
    plan: &Plan,
    nodes: &Nodes<'_>,
    lane: &Lane,
    entries: &[Entry],
) -> Result<Vec<Outcome>, Failure> {
    // `None` stands for the outcome of the next line.
    let (mut outcomes, mut lines) = (Vec::new(), Vec::new());
    for entry in entries {
        let bucket = &plan.buckets[entry.key.bucket()];
        outcomes.push(match (decide(nodes, bucket, entry).await?, &entry.versions[..]) {
            (Err(outcome), _) => Some(outcome),
            (Ok(Present { context, etag, .. }), [only]) => {
                let replacing = Replacing::Unchanged { context: &context, etag: etag.as_deref() };
                lines.push(batch::line(bucket, entry.key.key(), only, replacing));
                None
            }
            (Ok(present), _) => Some(write_siblings(lane, bucket, entry, present).await?),
        });
    }
    let mut sent = batch::send(lane, &lines).await?.into_iter();
    Ok(outcomes.into_iter().filter_map(|outcome| outcome.or_else(|| sent.next())).collect())
}

/// Returns the state that a write replaces, or else the outcome of the key.
async fn decide(nodes: &Nodes<'_>, bucket: &BucketPlan, entry: &Entry) -> Result<Result<Present, Outcome>, Failure> {
    if !entry.is_live(Timestamp::now()) {
        return Ok(Err(Outcome::Expired));
    }
    let present = Present::read(nodes, (&bucket.name, entry.key.key()), bucket.properties.during_r()).await?;
    Ok(match present.and_then(|present| Ok((bucket.policy.fate(entry, &present)?, present))) {
        Ok((Fate::Added | Fate::Replaces, present)) => Ok(present),
        Ok((fate, _)) => Err(Outcome::Spared(fate)),
        Err(why) => Err(Outcome::Refused(why)),
    })
}

/// Writes the versions one by one. All have the context of the read, so none replaces another. Each has the condition that the key
/// shows exactly those before it, so none appears beside what a client has written in between.
async fn write_siblings(lane: &Lane, bucket: &BucketPlan, entry: &Entry, present: Present) -> Result<Outcome, Failure> {
    let Present { context, mut etag, .. } = present;
    let (mut stored, mut outcome) = (Vec::new(), Outcome::Expired);
    for version in &entry.versions {
        let replacing = Replacing::Unchanged { context: &context, etag: etag.as_deref() };
        match batch::send(lane, &[batch::line(bucket, entry.key.key(), version, replacing)]).await?.remove(0) {
            Outcome::Stored(written) => {
                stored.extend(written.etag.as_deref().and_then(dot));
                etag = ETag::of(stored.iter().copied()).map(|etag| etag.to_string());
                outcome = Outcome::Stored(written);
            }
            Outcome::Expired => {}
            failed => return Ok(failed),
        }
    }
    Ok(outcome)
}

/// The version that the ETag of a write names.
fn dot(etag: &str) -> Option<Dot> {
    let (actor, counter) = etag.split_once('-')?;
    Some(Dot { actor: ActorId(u64::from_str_radix(actor, 16).ok()?), counter: u64::from_str_radix(counter, 16).ok()? })
}
