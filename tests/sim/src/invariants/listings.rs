//! A listing is complete. It contains every key that R replicas cannot all lack and that no write can have removed. It is
//! sorted, and it contains no key that was never written, or that R replicas cannot all hold any more.

use std::ops::Range;

use rondo_coordinator::{Failure, ListAnswer, ListRequest};
use rondo_ring::{ClusterVersion, Random};
use rondo_server::Service;
use rondo_storage::Key;
use rondo_storage::engine::Order;
use rondo_storage::store::Selection;
use rondo_storage::versions::{Conflict, ETag, Object};

use crate::history::{Acknowledged, At, Coordinated, History, KeyHistory, ListRecord};

/// Name of the invariant.
pub const NAME: &str = "a listing is complete";

/// Draws the options of a listing, with a group, a delimiter or an end from `key`.
pub(crate) fn draw(random: &mut Random, key: &Key, r: u8) -> ListRecord {
    let mut sometimes = || random.index(4) == 0;
    let group = key.group().filter(|_| !sometimes());
    let (bucket, key) = (key.bucket().into(), key.key());
    let selection = Selection {
        search: None,
        with_values: group.is_some(),
        prefix: group.map(|group| format!("{}/", group.name())).unwrap_or_default(),
        delimiter: match (sometimes(), sometimes()) {
            (true, _) => key.chars().take(1).collect(),
            (_, true) => key.chars().rev().take(1).collect(),
            _ => String::new(),
        },
        order: if sometimes() { Order::Descending } else { Order::Ascending },
        end: sometimes().then(|| key.to_owned()),
    };
    ListRecord { selection, only_siblings: sometimes(), bucket, r }
}

/// Lists a bucket. Before the upgrade, the client has to reverse the keys itself.
pub(crate) async fn list(service: &Service, mut request: ListRequest) -> Result<ListAnswer, Failure> {
    let is_upgraded = service.view().is_some_and(|view| view.cluster_version() >= ClusterVersion::SELECTIONS);
    if is_upgraded || request.selection.order == Order::Ascending {
        return all_pages(service, request).await;
    }
    (request.selection.order, request.after) = (Order::Ascending, request.selection.end.take());
    let mut answer = all_pages(service, request).await?;
    answer.items.reverse();
    answer.folders.reverse();
    Ok(answer)
}

async fn all_pages(service: &Service, mut request: ListRequest) -> Result<ListAnswer, Failure> {
    let mut all = ListAnswer::default();
    loop {
        let page = service.list(request.clone(), None).await?;
        all.items.extend(page.items);
        all.folders.extend(page.folders);
        all.envelopes.extend(page.envelopes);
        all.votes = all.votes.filter(|votes| votes.sloppy).or(page.votes);
        request.after = page.next;
        if request.after.is_none() {
            return Ok(all);
        }
    }
}

/// Whether the writes that a listing from R replicas must know contradict it in having this key, or in lacking it.
fn is_wrong(history: &History, of_key: &KeyHistory, is_listed: bool, (r, began): (u8, At)) -> bool {
    let overlaps = |it: &&Acknowledged| it.at < began && !it.write.sloppy && it.write.w + r > it.write.n;
    let known = || of_key.acknowledged.iter().filter(overlaps);
    let mut attempted = of_key.writes.values().filter(|write| !of_key.not_applied.contains(&write.label));
    if !is_listed {
        return !attempted.any(|write| write.deletes) && known().any(|it| !history.may_be_lost(&it.write));
    }
    let removal = |value: &Coordinated| {
        let replaces = |by: &Coordinated| by.label != value.label && by.replaces.contains(value.dot);
        known().find(|it| of_key.coordinated.iter().any(|by| by.dot == it.dot && replaces(by)))
    };
    let values = of_key.coordinated.iter().rev().filter(|write| !write.deletes);
    let Some(removals) = values.map(removal).collect::<Option<Vec<_>>>() else { return false };
    // The dot of a write to a real process is known only from an answer.
    attempted.all(|write| of_key.coordinations(&write.label).next().is_some())
        && !removals.iter().any(|removal| history.may_be_lost(&removal.write))
}

/// Checks a successful listing.
pub fn on_list(history: &mut History, asked: &ListRecord, list: &ListAnswer, time: Range<At>) {
    history.count("listings");
    // Like a read, a listing that has counted a fallback need not know any write.
    let is_sloppy = list.votes.is_some_and(|votes| votes.sloppy);
    history.add("sloppy listings", is_sloppy.into());
    let r = if is_sloppy { 0 } else { asked.r };
    let (selection, mut bad) = (&asked.selection, Vec::new());
    let keys: Vec<_> = list.items.iter().map(|item| item.key.clone()).collect();
    let is_sorted = |names: &[String]| names.is_sorted_by(|one, next| selection.order.compare(one, next).is_lt());
    if !is_sorted(&keys) || !is_sorted(&list.folders) {
        bad.push("not in order".to_string());
    }
    let name_of = |key: &str| selection.folder_of(key).unwrap_or(key).to_owned();
    let is_asked = |key: &Key| selection.has_prefix(key.key()) && !selection.ends_before(key.key());
    let names = [keys.clone(), list.folders.clone()].concat();
    for (key, of_key) in history.keys.iter().filter(|(key, _)| key.bucket() == asked.bucket) {
        let is_listed = keys.iter().any(|listed| listed == key.key());
        let is_missing = is_asked(key) && !asked.only_siblings && !names.contains(&name_of(key.key()));
        if (is_listed || is_missing) && is_wrong(history, of_key, is_listed, (r, time.start)) {
            bad.push(format!("{} {key:?}", if is_listed { "has the deleted" } else { "lacks" }));
        }
    }
    for name in &names {
        if !history.keys.keys().any(|key| name_of(key.key()) == *name && is_asked(key)) {
            bad.push(format!("has {name}, which was never written or not asked for"));
        }
    }
    for (item, envelope) in list.items.iter().filter_map(|item| Some((item, list.envelopes.get(&item.key)?))) {
        history.count("values in listings");
        // The planned buckets have no TTLs, so any time will do.
        let object = Object::decode(envelope).unwrap_or_default();
        if ETag::of(object.shown(0, Conflict::Siblings).map(|sibling| sibling.name())).as_ref() != Some(&item.etag) {
            bad.push(format!("has the values of other versions of {}", item.key));
        }
    }
    if asked.only_siblings && list.items.iter().any(|item| item.siblings < 2) {
        bad.push("has a key without siblings".to_string());
    }
    bad.into_iter().for_each(|what| history.violated(NAME, time.end, what));
}
