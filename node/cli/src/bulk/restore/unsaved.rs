//! The keys that were written in the window of `--undo-from`, and that the backup lacks.
//!
//! A restore never deletes them. Such a key may have been created after the backup and only changed in the window, and then it is
//! the only copy. So they are counted and listed, and the operator decides.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use rondo_api::listing::Page;
use rondo_client::{Request, encoded};

use super::diff;
use super::plan::{BucketPlan, Plan};
use super::policy::Policy;
use super::present::{Present, parse_us};
use super::selection::Selection;
use crate::bulk::backup::arguments::RestoreArgs;
use crate::bulk::nodes::Nodes;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

/// The number of keys that are looked up in the backup. Their names are held in memory.
const KEYS_MAX: usize = 1_000_000;
const PAGE_KEYS: &str = "1000";

/// Counts these keys in the buckets that are restored. With `--diff`, it also prints them.
pub(super) async fn count(
    args: &RestoreArgs,
    selection: &Selection,
    plan: &Plan,
    nodes: &Nodes<'_>,
) -> Result<u64, Failure> {
    let (mut found, mut room) = (BTreeMap::new(), KEYS_MAX);
    for bucket in plan.buckets.values().filter(|it| it.holds_keys && it.obstacle().is_none() && args.key.is_none()) {
        let Policy::Undo(undo) = &bucket.policy else { continue };
        let keys = written_in(&undo.window, bucket, &args.prefix, room, nodes).await?;
        room = room.saturating_sub(keys.len());
        found.insert(bucket.name.as_str(), keys);
    }
    if room == KEYS_MAX {
        return Ok(0);
    }
    if room == 0 {
        say(&format!("warning: only {KEYS_MAX} of the keys written in the window are looked up in the backup"));
    }
    let mut entries = selection.entries()?;
    while let Some(entry) = entries.next().await? {
        if let Some(keys) = found.get_mut(entry.key.bucket()) {
            keys.remove(entry.key.key());
        }
    }
    for (bucket, keys) in found.iter().filter(|_| args.diff) {
        for key in keys {
            let present = Present::read(nodes, (bucket, key), plan.buckets[*bucket].properties.before_r()).await?;
            let present = present.map_err(Failure::Failed)?;
            // A client may have written the key since the listing. Its ETag must not end up in a script that deletes it.
            if plan.buckets[*bucket].policy.has_in_window(&present) {
                diff::print_unsaved(args.target.output, bucket, key, &present)?;
            }
        }
    }
    Ok(found.values().map(|keys| keys.len() as u64).sum())
}

/// Lists a bucket, and returns up to `room` of the keys whose last write lies in the window.
async fn written_in(
    window: &RangeInclusive<u64>,
    bucket: &BucketPlan,
    prefix: &str,
    room: usize,
    nodes: &Nodes<'_>,
) -> Result<BTreeSet<String>, Failure> {
    let first = Request::get(format!("/v1/kv/{}", encoded(&bucket.name)))
        .query("prefix", Some(prefix).filter(|prefix| !prefix.is_empty()))
        .query("r", bucket.properties.before_r().map(|r| r.to_string()).as_deref())
        .query("limit", Some(PAGE_KEYS));
    let (mut keys, mut request) = (BTreeSet::new(), first.clone());
    while keys.len() < room {
        let page: Page<'_> = nodes.send(&request).await?.successful()?.json()?;
        let items = page.items.into_iter().filter(|it| parse_us(&it.modified).is_some_and(|at| window.contains(&at)));
        keys.extend(items.map(|item| item.key.into_owned()).take(room - keys.len()));
        let Some(cursor) = page.next else { break };
        request = first.clone().query("cursor", Some(&cursor));
    }
    Ok(keys)
}
