//! Finds the keys that `rondo restore --undo-from` cannot roll back, because the backup lacks them.
//!
//! That restore undoes the writes in a *window* of time. A key is *unsaved* if it was last written in the window and is
//! not in the backup. This file lists the cluster's keys from the window, and subtracts those of the backup.
//!
//! A restore never deletes an unsaved key. It may have been created after the backup and only changed in the window,
//! and then the cluster has the only copy. So such keys are counted and listed, and the operator decides.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use rondo_api::listing::Page;
use rondo_client::{Request, encoded};

use super::current::{CurrentKey, parse_us};
use super::diff;
use super::plan::{BucketPlan, Plan};
use super::policy::Policy;
use super::selection::Selection;
use crate::bulk::backup::arguments::RestoreArgs;
use crate::bulk::nodes::BulkClient;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

/// Maximum number of keys that are looked up in the backup. Their names are held in memory.
const KEYS_MAX: usize = 1_000_000;

/// The number of keys in a page of a listing.
const PAGE_KEYS: &str = "1000";

/// Counts the unsaved keys in the buckets that are restored. With `--diff`, it also prints them.
pub(super) async fn count(
    args: &RestoreArgs,
    selection: &Selection,
    plan: &Plan,
    nodes: &BulkClient<'_>,
) -> Result<u64, Failure> {
    // The restore of a single key is not concerned with others.
    if args.key.is_some() {
        return Ok(0);
    }

    let mut keys_by_bucket = BTreeMap::new();
    // How many more keys may be held in memory.
    let mut capacity = KEYS_MAX;
    // `holds_keys` is about the bucket in the cluster: an empty one has nothing to list.
    for bucket in plan.included_buckets().filter(|bucket| bucket.holds_keys) {
        let Policy::Undo(undo) = &bucket.policy else { continue };

        let keys = keys_written_in(&undo.window, bucket, &args.prefix, capacity, nodes).await?;
        capacity = capacity.saturating_sub(keys.len());
        keys_by_bucket.insert(bucket.name.as_str(), keys);
    }

    let found_none = capacity == KEYS_MAX;
    if found_none {
        return Ok(0);
    }
    if capacity == 0 {
        say(&format!("warning: only {KEYS_MAX} of the keys written in the window are looked up in the backup"));
    }

    // Removing the keys that the backup has leaves the unsaved ones. The buckets have the same names in the backup and
    // in the cluster, because `--undo-from` excludes `--as`.
    let mut saved_keys = selection.keys()?;
    while let Some(saved) = saved_keys.next().await? {
        if let Some(keys) = keys_by_bucket.get_mut(saved.key.bucket()) {
            keys.remove(saved.key.key());
        }
    }

    if args.diff {
        for (name, keys) in &keys_by_bucket {
            print_keys(args, &plan.buckets[*name], keys, nodes).await?;
        }
    }

    Ok(keys_by_bucket.values().map(|keys| keys.len() as u64).sum())
}

/// Reads unsaved keys from the cluster, and prints them with their values.
async fn print_keys(
    args: &RestoreArgs,
    bucket: &BucketPlan,
    keys: &BTreeSet<String>,
    nodes: &BulkClient<'_>,
) -> Result<(), Failure> {
    for key in keys {
        // `r_before` is the R for reads before the restore writes anything: a majority, or `None` if the bucket is
        // linearizable.
        let read = CurrentKey::read(nodes, &bucket.name, key, bucket.properties.r_before()).await?;
        let current = read.map_err(Failure::Failed)?;

        // An operator may use the printed ETags to delete these keys. So a key is printed only if its last write is
        // still in the window: a client may have written it again since the listing.
        if bucket.policy.was_written_in_window(&current) {
            diff::print_unsaved(args.target.output, &bucket.name, key, &current)?;
        }
    }

    Ok(())
}

/// Lists a bucket, and returns up to `keys_max` of the keys whose last write lies in the window (µs since 1970).
async fn keys_written_in(
    window: &RangeInclusive<u64>,
    bucket: &BucketPlan,
    prefix: &str,
    keys_max: usize,
    nodes: &BulkClient<'_>,
) -> Result<BTreeSet<String>, Failure> {
    let prefix = if prefix.is_empty() { None } else { Some(prefix) };
    let r = bucket.properties.r_before().map(|r| r.to_string());
    let first_request = Request::get(format!("/v1/kv/{}", encoded(&bucket.name)))
        .query("prefix", prefix)
        .query("r", r.as_deref())
        .query("limit", Some(PAGE_KEYS));

    let is_in_window = |modified: &str| parse_us(modified).is_some_and(|at_us| window.contains(&at_us));
    let mut keys = BTreeSet::new();
    let mut request = first_request.clone();

    while keys.len() < keys_max {
        let page: Page<'_> = nodes.send(&request).await?.successful()?.json()?;

        let remaining = keys_max - keys.len();
        let items = page.items.into_iter().filter(|item| is_in_window(&item.modified));
        keys.extend(items.map(|item| item.key.into_owned()).take(remaining));

        let Some(cursor) = page.next else { break };
        request = first_request.clone().query("cursor", Some(&cursor));
    }

    Ok(keys)
}
