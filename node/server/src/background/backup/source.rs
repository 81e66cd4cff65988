//! Reads the pages of rows that a backup copies from this node, as the *source* replica of a partition.
//!
//! Before the first page, the source *catches up* (`source/catch_up.rs`). It fetches the rows of the other replicas and
//! the hints that are kept for them, so that it has every write that a majority has acknowledged. It keeps no state
//! between pages, so another replica can continue. The file has two entry points:
//!
//! - `own_page` serves the backup. It checks that this node can be the source (`make_page`), reads the rows (`scan`),
//!   and prepares them for the backup (`to_page`).
//! - `own_hints` serves another node that is catching up as a source. Any member may keep hints for it.
//!
//! A row key begins with its token, so a partition is one range of row keys. Throughout, `without` names the regions
//! that the backup leaves out, because they are out of reach. It is usually empty.
//!
//! A page usually has the rows as they are stored. Say this node stores the rows a, b and c:
//!
//! | row | its situation | the page has |
//! |---|---|---|
//! | a | An earlier backup has it, so the request lists it in `known`. | only its token and digest |
//! | b | It has an *intent*, the provisional change of a transaction. | b without the intent |
//! | c | It is linearizable, and was written after the request's snapshot. | c as it was in the snapshot |
//!
//! A *snapshot* is one moment in all linearizable buckets, so that a backup has all of a transaction or nothing of it.
//!
//! An `interrupted` error says that this replica cannot send now, but the backup may continue later or elsewhere.

mod catch_up;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_api::backup::{LiveCount, Page, PageRequest, PageRow};
use rondo_coordinator::Conversion;
use rondo_host::spawn_blocking;
use rondo_ring::{NodeId, PartitionId, Token, View};
use rondo_storage::Key;
use rondo_storage::store::{Merkle, Store, StoreError};
use rondo_storage::versions::Object;
use serde::{Deserialize, Serialize};

use super::gaps::common_replicas;
use super::marks::meets_every_majority;
use super::snapshot::SnapshotPart;
use super::{BackupError, Backups, interrupted};
use crate::background::usage::BucketUsage;
use crate::catalogue::buckets::Buckets;

/// Maximum number of rows in a page.
const ROWS_MAX: usize = 4_096;
/// Size of the rows after which a page ends, in bytes. The last row may exceed it.
pub(super) const BYTES_MAX: usize = 512 << 10;
/// The error during a *conversion*, which changes a bucket's mode by moving its keys through a temporary *staging
/// bucket*. The bucket lacks keys meanwhile, and a backup without them would look complete.
const CONVERTING: &str = "sends no rows while a bucket is being converted (see `rondo status`)";

/// Where the next page of hints begins: the node that they are kept for, and the row key after which to continue.
pub(super) type HintCursor = (NodeId, Bytes);

/// A page of hints, as rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HintedRows {
    /// Row key and envelope.
    rows: Vec<(Bytes, Bytes)>,
    /// `None`: there are no more.
    next: Option<HintCursor>,
}

/// The rows of a page, as they are stored.
#[derive(Default)]
pub(super) struct ScannedPage {
    /// Row key and envelope.
    pub(super) rows: Vec<(Bytes, Bytes)>,
    /// The row key after which the next page begins. `None` if this is the partition's last page.
    next: Option<Bytes>,
}

impl ScannedPage {
    /// Cuts the page short, so that the row with this index begins the next page. `index` must not be 0, or the backup
    /// would make no progress.
    pub(super) fn end_before(&mut self, index: usize) {
        self.rows.truncate(index);

        let (last_row, _) = self.rows.last().expect("invariant: a page that ends early has a row");
        self.next = Some(last_row.clone());
    }
}

impl Backups {
    /// Returns an encoded page of this node's rows. Gives up if the disk hangs, so that another replica can continue.
    pub(super) async fn own_page(
        self: &Arc<Self>,
        partition: PartitionId,
        request: PageRequest,
    ) -> Result<Bytes, BackupError> {
        let view = self.view()?;
        let page = self.unless_disk_hangs(self.make_page(partition, request)).await;
        page.unwrap_or_else(|| Err(interrupted(&view, partition, view.this(), "has a disk that hangs")))
    }

    /// Catches up if necessary, and reads the page. `self.pages` limits the pages that are read at the same time.
    async fn make_page(self: &Arc<Self>, partition: PartitionId, request: PageRequest) -> Result<Bytes, BackupError> {
        let view = self.view()?;
        let Ok(_permit) = self.pages.try_acquire() else {
            return Err(interrupted(&view, partition, view.this(), "is busy with other backups"));
        };

        // The time of the last conversion of a bucket (see `CONVERTING`), or `None` while one is running. The check at
        // the end compares it, and so also notices a conversion that has begun and ended in between.
        let converted_us = self.parts.buckets.last_conversion_us();
        if converted_us.is_none() {
            return Err(interrupted(&view, partition, view.this(), CONVERTING));
        }

        let without = &request.without.clone();
        let mut snapshot = None;
        if let Some(id) = request.snapshot {
            // This node's *part* of the snapshot is its store as it was at that moment.
            let part = self.part_for(id, partition).ok_or(BackupError::SnapshotLost)?;
            snapshot = Some((id, part));
        }

        // Each page names its source, and the request for the next page repeats that. A request without a source is
        // thus the first to this node, which has yet to catch up.
        if request.source.is_none() {
            self.check_servable(&view, partition, without)?;

            // `synced` has this node, and the replicas whose writes it has fetched. `check_replicas` fails unless every
            // majority includes one of them, because an acknowledged write could otherwise be missing.
            let synced = self.catch_up(&view, &[partition], without).await?;
            self.check_replicas(&view, partition, &synced[&partition], without)?;
            if snapshot.is_some() {
                self.check_register_replicas(&view, partition, &synced[&partition])?;
            }
        }

        // Let the throttle of background work pause, if clients would be slowed down. `ZERO` adds no pause of its own.
        self.parts.anti_entropy.pace.before_page(Duration::ZERO).await;
        let page = self.read_page(&view, partition, request, snapshot).await;

        // Check again at the end, in case this node has lost or removed rows in the meantime.
        self.check_servable(&view, partition, without)?;
        if self.parts.buckets.last_conversion_us() != converted_us {
            return Err(interrupted(&view, partition, view.this(), CONVERTING));
        }

        page
    }

    /// Fails unless the replicas with which this node has caught up have every write of the partition's *registers*,
    /// the keys of linearizable buckets.
    ///
    /// This differs from `check_replicas` only if regions are left out. That check then ignores the replicas in those
    /// regions. A snapshot must be exact, so this one still requires a synced replica in every majority of all
    /// replicas.
    fn check_register_replicas(
        &self,
        view: &View,
        partition: PartitionId,
        synced: &[NodeId],
    ) -> Result<(), BackupError> {
        // There is one list of replicas for each N that a linearizable bucket has.
        for replicas in self.replicas_of_registers(view, partition) {
            if !meets_every_majority(&replicas, |replica| synced.contains(&replica)) {
                return Err(BackupError::SnapshotLost);
            }
        }
        Ok(())
    }

    /// Reads and encodes a page. With a snapshot, given by its id and this node's part, the registers come from there.
    async fn read_page(
        self: &Arc<Self>,
        view: &Arc<View>,
        partition: PartitionId,
        request: PageRequest,
        snapshot: Option<(u64, Arc<SnapshotPart>)>,
    ) -> Result<Bytes, BackupError> {
        const ENDS: &str = "invariant: the read does not panic and is not cancelled";
        let unreadable =
            |error: StoreError| interrupted(view, partition, view.this(), &format!("cannot read its rows: {error}"));

        let scanning = spawn_blocking({
            let store = self.parts.store.clone();
            let view = view.clone();
            move || {
                let scanned = scan(&store, &view, partition, &request)?;
                Ok((scanned, request))
            }
        });
        let (mut scanned, request) = scanning.await.expect(ENDS).map_err(unreadable)?;

        if let Some((id, part)) = snapshot {
            // The scan has read the present rows. This replaces the registers among them with their versions in the
            // snapshot.
            scanned = self.rewind_to_snapshot(id, part, partition, scanned).await?;
        }

        let encoding = spawn_blocking({
            let store = self.parts.store.clone();
            let buckets = self.parts.buckets.clone();
            let view = view.clone();
            move || {
                let page = to_page(&store, &buckets, &view, &request, scanned)?;
                Ok(page.encode().into())
            }
        });
        encoding.await.expect(ENDS).map_err(unreadable)
    }

    /// Those of the partitions for which this node can be the source. It must be a replica for every bucket that the
    /// backup covers, and must not be waiting for a refill of the partition.
    pub(super) fn servable_partitions(&self, partitions: &[PartitionId], without: &[String]) -> Vec<PartitionId> {
        let Ok(view) = self.view() else { return Vec::new() };
        // `factors` has every N that some bucket has, and `untrusted` the partitions that wait for a refill.
        let factors = self.parts.buckets.in_force();
        let untrusted = self.parts.store.recovery().untrusted();

        partitions
            .iter()
            .copied()
            .filter(|partition| partition.0 < view.partitions().get())
            .filter(|partition| untrusted.binary_search(partition).is_err())
            .filter(|partition| common_replicas(&view, *partition, &factors, without).contains(&view.this()))
            .collect()
    }

    fn check_servable(&self, view: &View, partition: PartitionId, without: &[String]) -> Result<(), BackupError> {
        if self.servable_partitions(&[partition], without).is_empty() {
            return Err(interrupted(view, partition, view.this(), "does not have all of its rows at the moment"));
        }
        Ok(())
    }

    /// Returns a page of the hints that this node keeps, as [`many_hints`] does. `None` if they cannot be read.
    pub(super) async fn own_hints(
        &self,
        partitions: Vec<PartitionId>,
        from: Option<HintCursor>,
    ) -> Option<(usize, HintedRows)> {
        let partition_count = self.view().ok()?.partitions();
        let ranges = Vec::from_iter(partitions.into_iter().map(|partition| partition_count.tokens(partition)));

        let store = self.parts.store.clone();
        let reading = spawn_blocking(move || many_hints(&store, &ranges, from).ok());
        reading.await.ok()?
    }
}

/// Whether this node is a replica of a row's key. A row key that cannot be decoded counts as this node's.
///
/// A node can store rows of which it is no replica, such as those of a bucket that lives only in an absent region. They
/// may be stale, because this node receives no deletes for them.
pub(super) fn is_replica_of_row(buckets: &Buckets, view: &View, row: &Bytes) -> bool {
    let Ok(key) = Key::from_row(row.clone()) else { return true };

    let n = buckets.quorums(view, key.bucket()).n;
    view.placement(key.token(), n).takes_writes(view.this())
}

/// Reads the rows of the page that was asked for.
fn scan(store: &Store, view: &View, partition: PartitionId, request: &PageRequest) -> Result<ScannedPage, StoreError> {
    let (first, last) = view.partitions().tokens(partition);

    // `request.after` is the row key after which the page begins, and is empty for the first page. A cursor outside the
    // partition gives an empty last page.
    let after = if request.after.is_empty() { None } else { Some(&request.after[..]) };
    let begin = after.map_or(first, token_of);
    if begin < first || begin > last {
        return Ok(ScannedPage::default());
    }

    // `request.known` has room for only some of the rows of the earlier backup: those up to the token `known_upto`. The
    // page ends there, because later rows would be sent in full although the backup has them.
    let upto = request.known_upto.map_or(last, Token).clamp(begin, last);
    let scan = store.scan_tokens((first, upto), after, ROWS_MAX, BYTES_MAX)?;
    if scan.damaged > 0 {
        // Another replica may have these rows, and a backup without them would look complete.
        return Err(StoreError::Damaged);
    }

    let next = match scan.last {
        // The page is full.
        Some(last_row) if !scan.complete => Some(last_row),
        // The scan has reached `upto`, but the partition goes on.
        _ if upto < last => Some(cursor_after(upto)),
        _ => None,
    };
    Ok(ScannedPage { rows: scan.rows, next })
}

/// Turns scanned rows into a page, with their digest and the usage of each bucket.
fn to_page(
    store: &Store,
    buckets: &Buckets,
    view: &View,
    request: &PageRequest,
    scan: ScannedPage,
) -> Result<Page, StoreError> {
    let now_us = store.clock().now_us();
    let mut usage = BTreeMap::<String, BucketUsage>::new();
    let mut rows = Vec::with_capacity(scan.rows.len());
    let mut digest = 0;
    let mut has_commit = false;

    for (row, envelope) in scan.rows {
        // Rare: regions are left out. The source is then not a replica of the buckets that live only there, and any
        // rows that it has of them may be stale.
        if !request.without.is_empty() && !is_replica_of_row(buckets, view, &row) {
            continue;
        }

        // The scan has checked the envelope, and the store checks row keys before it writes them.
        let (Ok(key), Ok(object)) = (Key::from_row(row.clone()), Object::decode_verified(&envelope)) else {
            return Err(StoreError::Damaged);
        };

        // The XOR of the `digest` of all pages must equal the partition's Merkle root, by which a later backup
        // recognises an unchanged partition. So a row is hashed as it is stored, with its intent, even if it is not
        // sent: the leftovers in the temporary *staging bucket* of a conversion are hashed, and then skipped.
        digest ^= Merkle::hash_of_row(&row, Object::digest(&envelope).unwrap_or_default());
        if Conversion::is_staging_bucket(key.bucket()) {
            continue;
        }

        // Only the first row of a bucket allocates its name.
        let conflict = buckets.get(key.bucket()).conflict;
        match usage.get_mut(key.bucket()) {
            Some(usage) => usage.add_object(&object, now_us, conflict),
            None => usage.entry(key.bucket().into()).or_default().add_object(&object, now_us, conflict),
        }

        // An intent is a transaction's provisional change. If it is committed, the transaction may be applied to only
        // some of its keys so far. `has_commit` lets the backup report that it may contain half of a transaction.
        has_commit |= object.intent().is_some_and(|intent| intent.is_committed());

        // No restore needs an intent, and earlier releases could not read the row.
        let envelope = if object.intent().is_some() { object.without_intent().encode() } else { envelope };

        // A row that an earlier backup already has is only named: by its token, and the checksum of the envelope that
        // would be sent.
        let id = (key.token().0, Object::digest(&envelope).unwrap_or_default());
        if request.known.binary_search(&id).is_ok() {
            rows.push(PageRow::Known(id));
        } else {
            rows.push(PageRow::New(row, envelope));
        }
    }

    let live_count = |usage: BucketUsage| LiveCount { keys: usage.keys, bytes: usage.bytes };
    Ok(Page {
        source: view.this().0,
        rows,
        next: scan.next,
        buckets: usage.into_iter().map(|(name, usage)| (name, live_count(usage))).collect(),
        digest: Some(digest),
        has_commit,
        is_from_snapshot: request.snapshot.is_some(),
    })
}

/// The token at the beginning of a row key.
fn token_of(row: &[u8]) -> Token {
    Token(row.first_chunk().map_or(0, |token| u64::from_be_bytes(*token)))
}

/// A cursor that sorts after all row keys with this token, and before those with the next token. In a row key, the
/// token is followed by the bucket's name, which is ASCII and so sorts before the byte 255.
fn cursor_after(token: Token) -> Bytes {
    [&token.0.to_be_bytes()[..], &[u8::MAX]].concat().into()
}

/// Reads a page of the hints in several token ranges. Also returns how many of the ranges are finished.
///
/// If the page fills up in the third range, the count is 2, and the page's `next` is a cursor within the third. The
/// caller then asks again without the first two ranges, and passes that cursor as `from`.
fn many_hints(
    store: &Store,
    ranges: &[(Token, Token)],
    from: Option<HintCursor>,
) -> Result<(usize, HintedRows), StoreError> {
    let mut page = HintedRows { rows: Vec::new(), next: from };
    let mut ranges_done = 0;
    let mut bytes = 0;

    while ranges_done < ranges.len() && bytes < BYTES_MAX && page.rows.len() < ROWS_MAX {
        let HintedRows { rows, next } = hints(store, ranges[ranges_done], page.next)?;
        if next.is_none() {
            ranges_done += 1;
        }

        bytes += rows.iter().map(|(row, envelope)| row.len() + envelope.len()).sum::<usize>();
        page.rows.extend(rows);
        page.next = next;
    }

    Ok((ranges_done, page))
}

/// Reads a page of the hints in one token range. Hints are stored by *target*, the node that they are kept for. The
/// targets are read in the order of their ids, and a page has the hints of only one.
fn hints(store: &Store, (first, last): (Token, Token), from: Option<HintCursor>) -> Result<HintedRows, StoreError> {
    let mut targets = store.hints().targets().ok_or(StoreError::Damaged)?;
    targets.sort_unstable();

    // The store reads the rows after a cursor. To get the whole range, start after the last row of the token before it.
    let range_start = first.0.checked_sub(1).map(|previous| cursor_after(Token(previous)));

    for target in targets {
        let after = match &from {
            Some((cursor_target, _)) if target < *cursor_target => continue,
            Some((cursor_target, cursor_row)) if target == *cursor_target => Some(cursor_row.clone()),
            _ => range_start.clone(),
        };

        // The store's page does not stop at the end of the range, so it is cut there. `page.last` is the last row key
        // that the store has read, and `page.complete` says that the target has no hints after that.
        let page = store.hints().page(target, after.as_deref(), ROWS_MAX, BYTES_MAX)?;
        let in_range = page.hints.into_iter().take_while(|hint| hint.key.token() <= last);
        let rows: Vec<_> = in_range.map(|hint| (hint.key.row().clone(), hint.object)).collect();

        // The store has stopped at its size limit within the range, so this target may have more hints there.
        if !page.complete
            && let Some(last_row) = page.last
            && token_of(&last_row) <= last
        {
            return Ok(HintedRows { rows, next: Some((target, last_row)) });
        }

        // This target is done. A cursor at the end of the range makes the next call move on to the next target.
        if !rows.is_empty() {
            return Ok(HintedRows { rows, next: Some((target, cursor_after(last))) });
        }
    }

    Ok(HintedRows::default())
}

#[cfg(test)]
mod tests;
