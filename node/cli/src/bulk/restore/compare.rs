//! Compares the keys of a backup with what the cluster has under them.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;

use futures_util::{TryStreamExt, stream};
use http::StatusCode;
use jiff::Timestamp;
use rondo_client::Answer;
use rondo_lines::content_type;
use rondo_storage::versions::Sibling;
use serde::Serialize;

use super::plan::BucketPlan;
use super::salvage::{self, Fate};
use super::selection::{Entry, Selection};
use crate::bulk::nodes::Nodes;
use crate::terminal::failure::Failure;
use crate::terminal::progress::Progress;

/// Numbers of keys, without those that have expired.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Comparison {
    /// The cluster has no value.
    pub(super) new: u64,
    /// It has another value, or one side has siblings.
    pub(super) replaced: u64,
    /// It has the same value, type and metadata.
    pub(super) equal: u64,
    /// Only if no newer value is replaced: the key has [diverged](Fate::Diverged).
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) diverged: u64,
    /// The same for a key that is [withheld](Fate::Withheld).
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) withheld: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Comparison {
    pub(super) fn count(&mut self, fate: Fate) {
        *match fate {
            Fate::Added => &mut self.new,
            Fate::Replaces => &mut self.replaced,
            Fate::Known => &mut self.equal,
            Fate::Diverged => &mut self.diverged,
            Fate::Withheld => &mut self.withheld,
        } += 1;
    }
}

/// Gives the wanted buckets their comparison, or a failure.
pub(super) async fn all(
    selection: &Selection,
    buckets: &mut BTreeMap<String, BucketPlan>,
    nodes: &Nodes<'_>,
    is_wanted: impl Fn(&BucketPlan) -> bool,
) -> Result<(), Failure> {
    // For each bucket that has to be read: its name in the cluster, and whether it is linearizable.
    let mut read = BTreeMap::new();
    for (name, bucket) in buckets.iter_mut().filter(|(_, bucket)| bucket.failure.is_none() && is_wanted(bucket)) {
        // A deleted key matters too, if no newer state is replaced.
        let is_read = bucket.holds_keys || bucket.salvage.is_some();
        let new = if is_read { 0 } else { bucket.content.keys - bucket.content.expired };
        bucket.comparison = Some(Comparison { new, ..Comparison::default() });
        read.extend(is_read.then(|| (name.clone(), (bucket.name.clone(), bucket.properties.before.is_linearizable()))));
    }
    if read.is_empty() {
        return Ok(());
    }
    let (read, now) = (&read, Timestamp::now());
    let requests = stream::try_unfold(selection.entries()?, |mut entries| async move {
        while let Some(entry) = entries.next().await? {
            let Some((name, is_linearizable)) = read.get(entry.key.bucket()).filter(|_| entry.is_live(now)) else {
                continue;
            };
            let request = salvage::request(name, *is_linearizable, &entry);
            return Ok(Some((async move { Ok::<_, Failure>((entry, nodes.send(&request).await?)) }, entries)));
        }
        Ok(None)
    });
    let mut answers = pin!(requests.try_buffer_unordered(nodes.options.concurrency.into()));
    let (mut progress, mut keys) = (Progress::new(None, "keys compared"), 0);
    while let Some((entry, answer)) = answers.try_next().await? {
        count(buckets.get_mut(entry.key.bucket()).expect("invariant: the bucket is selected"), &entry, &answer);
        keys += 1;
        progress.set(keys, None);
    }
    Ok(())
}

fn count(bucket: &mut BucketPlan, entry: &Entry, answer: &Answer) {
    let fate = match (bucket.salvage, answer.status, &entry.versions[..]) {
        (Some(salvage), ..) => salvage.fate(entry, answer),
        (None, StatusCode::NOT_FOUND, _) => Some(Fate::Added),
        (None, StatusCode::OK, [only]) if is_equal(only, answer) => Some(Fate::Known),
        (None, StatusCode::OK | StatusCode::CONFLICT, _) => Some(Fate::Replaces),
        _ => None,
    };
    match fate {
        Some(fate) => bucket.comparison.get_or_insert_default().count(fate),
        None => bucket.failure = Some(format!("its keys cannot be read: {}", answer.error())),
    }
}

pub(super) fn is_equal(Sibling { value, metadata, .. }: &Sibling, answer: &Answer) -> bool {
    let fields = answer
        .headers
        .iter()
        .filter_map(|(name, value)| Some((name.as_str().strip_prefix("rondo-meta-")?.as_bytes(), value.as_bytes())));
    let saved = metadata.user.iter().map(|(name, value)| (&name[..], &value[..]));
    value.as_ref() == Some(&answer.body)
        && answer.header("Content-Type") == Some(&content_type(metadata))
        && BTreeSet::from_iter(fields) == BTreeSet::from_iter(saved)
}
