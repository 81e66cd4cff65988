//! A listing is complete. It contains every key that R owners cannot all lack and that no write can have removed. It is
//! sorted, and it contains no key that was never written.

use std::collections::BTreeSet;

use rondo_coordinator::{Failure, ListAnswer, ListRequest};
use rondo_ring::{ClusterVersion, Random};
use rondo_server::Service;
use rondo_storage::Key;
use rondo_storage::engine::Order;
use rondo_storage::store::Selection;

use super::read_your_writes;
use crate::history::{At, History, ListRecord};

/// Name of the invariant.
pub const NAME: &str = "a listing is complete";

/// Returns those of `keys` that a listing from R owners must contain if it begins now. The keys are never deleted.
pub fn must_have(history: &mut History, keys: &[Key], r: u8) -> BTreeSet<String> {
    let mut required = BTreeSet::new();
    for key in keys {
        let known = read_your_writes::must_cover(history.key(key), r);
        let of_key = &history.keys[key];
        if known.iter().any(|(label, _)| of_key.writes.get(label).is_some_and(|write| !history.may_be_lost(write))) {
            required.insert(key.key().to_string());
        }
    }
    required
}

/// Draws the options of a listing, with a delimiter or an end from `key`. `must_have` is for a listing without any.
pub(crate) fn draw(random: &mut Random, key: &Key, mut must_have: BTreeSet<String>) -> ListRecord {
    let mut sometimes = || random.index(4) == 0;
    let key = key.key();
    let selection = Selection {
        prefix: String::new(),
        delimiter: match (sometimes(), sometimes()) {
            (true, _) => key.chars().take(1).collect(),
            (_, true) => key.chars().rev().take(1).collect(),
            _ => String::new(),
        },
        order: if sometimes() { Order::Descending } else { Order::Ascending },
        end: sometimes().then(|| key.to_owned()),
    };
    let only_siblings = sometimes();
    must_have.retain(|key| !only_siblings && !selection.ends_before(key));
    ListRecord { selection, only_siblings, must_have }
}

/// Lists a bucket. Before the upgrade, the client has to reverse the keys itself.
pub(crate) async fn list(service: &Service, mut request: ListRequest) -> Result<ListAnswer, Failure> {
    let is_upgraded = service.view().is_some_and(|view| view.cluster_version() >= ClusterVersion::SELECTIONS);
    if is_upgraded || request.selection.order == Order::Ascending {
        return service.list(request, None).await;
    }
    (request.selection.order, request.after) = (Order::Ascending, request.selection.end.take());
    let mut answer = service.list(request, None).await?;
    answer.items.reverse();
    answer.folders.reverse();
    Ok(answer)
}

/// Checks a successful listing.
pub fn on_list(history: &mut History, asked: &ListRecord, list: &ListAnswer, at: At) {
    history.count("listings");
    let (selection, mut bad) = (&asked.selection, Vec::new());
    let keys: Vec<_> = list.items.iter().map(|item| item.key.clone()).collect();
    let is_sorted = |names: &[String]| names.is_sorted_by(|one, next| selection.order.compare(one, next).is_lt());
    if !is_sorted(&keys) || !is_sorted(&list.folders) {
        bad.push("not in order".to_string());
    }
    let name_of = |key: &str| selection.folder_of(key).unwrap_or(key).to_owned();
    let names = [keys, list.folders.clone()].concat();
    for key in &asked.must_have {
        if list.next.is_none() && !names.contains(&name_of(key)) {
            bad.push(format!("lacks {key}"));
        }
    }
    for name in &names {
        if !history.keys.keys().any(|key| name_of(key.key()) == *name && !selection.ends_before(key.key())) {
            bad.push(format!("has {name}, which was never written or not asked for"));
        }
    }
    if asked.only_siblings && list.items.iter().any(|item| item.siblings < 2) {
        bad.push("has a key without siblings".to_string());
    }
    bad.into_iter().for_each(|what| history.violated(NAME, at, what));
}
