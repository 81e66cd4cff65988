//! Merges the replicas' streams of keys, and decides each key that R replicas have reported (C8).
//!
//! A *stream* buffers the pages of one replica. The replica *votes* on every key up to the end of its last page: it has
//! either sent a row for the key, or has no value for it. To *decide* a key is to merge its rows and add the result to
//! the answer, if it has a value. The listing calls [`List::decide`] after every event. For example, with R = 2:
//!
//! ```text
//! n1 has sent:  a  b  c  d
//! n2 has sent:  a     c
//! ```
//!
//! Both vote up to `c`, so `d` must wait for n2's next page. `a` is decided at once. `b` is *unclear* at n2: pages
//! leave out deleted keys, so n2 may have missed the write, or may hold a newer tombstone. n2 is asked for `b` by name,
//! and then `b` and `c` are decided.
//!
//! # Queries
//!
//! The same code runs a *query* of a secondary index, so it speaks of *positions*. In a plain listing, a position is a
//! key. In a query, it is the indexed value followed by the key, such as (20, `ann`). A stale replica may have the same
//! key at (80, `ann`). So an index entry only *nominates* its key: the merged rows decide whether the key matches (is a
//! *hit*), and at which position (X2, X3).
//!
//! # State
//!
//! A position is a string. The type `Position` is a *point* between two of them, which `covers` all before it. Later
//! points are greater, also in a descending listing. The fields of `List` that change here are:
//!
//! - `decided`: the point up to which all keys are decided. In the example, it ends just after `c`.
//! - `found`: the answer so far.
//! - `ranking`: `Some` only in a query. It holds the hits, sorted by their true positions, until the listing answers.

use bytes::Bytes;
use rondo_simulation::{mutant, reached};
use smallvec::SmallVec;

use super::evaluation::ReplicaRows;
use super::position::Position;
use super::stream::{ReplicaStream, ReportedRow};
use super::{List, ListItem, ListRequest};
use crate::message::ListQuery;
use crate::quorum::{Decision, Quorum};

/// The size of the envelopes at which an answer is full.
const ENVELOPES_BYTES_MAX: usize = 2 << 20;

impl List {
    /// Decides the keys up to the point that R replicas of every partition have reported.
    pub(super) fn decide(&mut self) {
        let mut decidable = self.decidable();

        while !self.is_full() {
            if let Some(position) = self.next_position()
                && decidable.covers(&position)
            {
                // Only in a query: the key was already decided at another position, so skip this one.
                if self.has_evaluated(&position) {
                    self.mark_decided(Position::after(position, self.request.selection.order));
                } else if self.needs_clarifying(&position) {
                    // Some replica may hold a tombstone that its page has left out. The listing will ask it for the key
                    // by name. It does not vote until it has replied, so `decidable` may move back.
                    self.note_unclear_keys();
                    decidable = self.decidable();
                } else {
                    // The usual case.
                    self.decide_at(position);
                }
                continue;
            }

            // No stream has another row up to `decidable`, so there is no further key before it.
            self.mark_decided(decidable);

            // With a delimiter, the keys `x/1` and `x/2` are shown as one *folder* `x/`. A replica sends `x/1`, skips
            // `x/2`, and goes on with `y`. It does not vote on `y` yet: `x/1` may turn out to be deleted, and the rest
            // of the folder is then needed. If `mark_decided` has just passed the folder, `y` counts, so `decidable`
            // can be greater than before.
            decidable = self.decidable();
            if decidable <= self.decided {
                return;
            }
        }
    }

    /// Whether the answer has no room for further keys.
    pub(super) fn is_full(&self) -> bool {
        // A plain listing is full once `add_key` has had no room for a key, which sets `has_surplus`.
        let Some(ranking) = &self.ranking else { return self.has_surplus };
        // `ranking.through()` is the point up to which no hit can be missing, and `ranking.reached()` is the number of
        // hits before it. Hits whose true position is beyond that point have to wait. As in a plain listing, the answer
        // is full only once there is one more than fits.
        if ranking.reached() > self.request.limit {
            return true;
        }

        // Large values end the answer of a query early, but only once it has moved past its beginning. Otherwise the
        // client's next request would begin at the same point.
        self.envelopes_bytes >= ENVELOPES_BYTES_MAX && *ranking.through() > self.request.beginning()
    }

    /// Rare: takes a query back to its beginning if this stream has *nominated* a new key (sent an index entry for it)
    /// at a position that is already decided.
    ///
    /// A plain listing never goes back, because a key has the same position at every replica. In a query, a replica
    /// that joins late reports from the beginning, and its early entries must still count:
    ///
    /// 1. n1 has Ann's score of 20, n2 has an unfinished write of 80, and n3 lacks the key.
    /// 2. In a query by descending score, n1 and n3 report the scores down to 50, and then n1 fails.
    /// 3. n2 takes its place, and nominates Ann at 80. n1 never got as far as her 20, and n3 has no entry for her. So
    ///    if n2's entry were ignored as already decided, the query would miss her.
    pub(super) fn go_back_for(&mut self, stream: usize) {
        if mutant("ignores late nominations") {
            return;
        }
        if self.ranking.is_none() {
            return;
        }

        let is_missed = |position: &str| self.decided.covers(position) && !self.has_evaluated(position);
        if self.streams[stream].nominations().any(is_missed) {
            reached("queries that go back for a late nomination");
            self.decided = self.request.beginning();
        }
    }

    /// The first position that is still buffered in any stream. A stream's `head` is its first such position.
    fn next_position(&self) -> Option<String> {
        let heads = self.streams.iter().filter_map(ReplicaStream::head);
        heads.min_by(|one, other| self.request.selection.order.compare(one, other)).map(str::to_owned)
    }

    /// Whether a query has already evaluated the key of this position, because it was nominated at another position
    /// too.
    fn has_evaluated(&self, position: &str) -> bool {
        let Some(ranking) = &self.ranking else { return false };
        ranking.has_evaluated(self.request.selection.key_of(position))
    }

    /// Decides the key at the next position. All replicas that vote have said what they hold of it.
    fn decide_at(&mut self, position: String) {
        let fallbacks_without_hint = self.streams.iter().filter(|stream| stream.has_no_hint_of(&position)).count();

        let mut rows: SmallVec<ReportedRow, 3> = SmallVec::new();
        for stream in &mut self.streams {
            if let Some(row) = stream.pop(&position) {
                rows.push(row);
            }
        }

        if rows.iter().any(|row| row.summary.intent().is_some()) {
            // An *intent* is the pending write of a transaction, which may yet give the key a value. So the caller is
            // told, even if the key is not shown.
            self.found.locked = Some(position.clone());
        }

        let envelope = self.agreed_envelope(&rows, fallbacks_without_hint);
        // A *summary* is a replica's object without its values. An *envelope* is the whole object, encoded.
        let summaries = rows.into_iter().map(|row| row.summary).collect();

        let last_decided = if self.ranking.is_some() {
            self.add_hit(&position, summaries, envelope);
            position
        } else {
            // This merges the summaries. `None` means that the key is not shown, for example because it is deleted.
            match self.request.evaluate_key(&position, summaries) {
                Some(item) => self.add_key(item, envelope),
                None => position,
            }
        };
        self.mark_decided(Position::after(last_decided, self.request.selection.order));
    }

    /// The envelope of a key, if so many replicas have sent the same one that a read would return it too.
    ///
    /// Rows come with their envelopes if the client wants the values. Without an agreed one, the value has to be
    /// fetched by an ordinary read, which merges and repairs the replicas. A fallback holds only hints, so one without
    /// a hint for the key agrees with any envelope.
    fn agreed_envelope(&self, rows: &[ReportedRow], fallbacks_without_hint: usize) -> Option<Bytes> {
        let first = rows.first()?;
        let envelope = first.envelope.as_ref()?;

        let is_agreed = rows.iter().all(|row| row.envelope == first.envelope);
        // The votes needed are R, and at least a majority for a linearizable key.
        let has_quorum = rows.len() + fallbacks_without_hint >= self.cover.votes_needed_for(&first.summary);
        if is_agreed && has_quorum { Some(envelope.clone()) } else { None }
    }

    /// Merges the rows of a key that has an index entry at `nominated_at`, and checks whether it matches the query.
    /// Despite the function's name, the key may be no hit. The ranking records it either way, so that it is evaluated
    /// only once.
    fn add_hit(&mut self, nominated_at: &str, rows: ReplicaRows, envelope: Option<Bytes>) {
        let Some(search) = &self.request.selection.search else { return };
        let Some(ranking) = &mut self.ranking else { return };

        let key = search.key_of(nominated_at);
        let hit = self.request.evaluate_nominated(search, key, rows, self.cover.majority());

        if hit.as_ref().is_some_and(|hit| hit.position != nominated_at) {
            reached("hits at another position than their nomination");
            if mutant("judges a key only where it was nominated") {
                return;
            }
        }

        let is_hit = hit.is_some();
        ranking.add(key, hit);
        if is_hit {
            self.keep_envelope(key, envelope);
        }
    }

    /// Adds a key to the answer, or its folder, if there is room. Returns the last key that this decides: a folder
    /// decides all keys in it.
    fn add_key(&mut self, item: ListItem, envelope: Option<Bytes>) -> String {
        if self.found.entries() >= self.request.limit || self.envelopes_bytes >= ENVELOPES_BYTES_MAX {
            self.has_surplus = true;
            return item.key;
        }

        let last_decided = match self.request.selection.folder_of(&item.key) {
            Some(folder) => {
                self.found.folders.push(folder.to_owned());
                self.request.selection.last_in(folder)
            }
            None => {
                let key = item.key.clone();
                self.keep_envelope(&key, envelope);
                self.found.items.push(item);
                key
            }
        };

        // The client's next page continues after this key.
        self.found.next.get_or_insert_default().clone_from(&last_decided);
        last_decided
    }

    fn keep_envelope(&mut self, key: &str, envelope: Option<Bytes>) {
        if let Some(envelope) = envelope {
            self.envelopes_bytes += envelope.len();
            self.found.envelopes.insert(key.to_owned(), envelope);
        }
    }

    /// Notes that every key up to a point is decided. The streams drop their rows up to there, and a query's hits up to
    /// there become ready for the answer.
    fn mark_decided(&mut self, through: Position) {
        if through <= self.decided {
            return;
        }

        for stream in &mut self.streams {
            stream.drop_decided_through(&through);
        }
        if let Some(ranking) = &mut self.ranking {
            ranking.advance_to(&through);
        }
        self.decided = through;
    }

    /// Whether some replica must be asked for the key at this position, the next one to decide. A replica that has sent
    /// no row there may have deleted the key or, in a query, hold it with another value.
    fn needs_clarifying(&self, position: &str) -> bool {
        if !self.streams.iter().any(|stream| self.is_unclear(stream, position)) {
            return false;
        }

        if self.ranking.is_some() {
            return true;
        }

        // A plain listing asks only if some stream has a live value of the key. Otherwise the key is not shown,
        // whatever the other replicas hold.
        let now_us = self.request.now_us;
        // No stream has a row before `position`, so one that has a live value there has it as its first live key.
        self.streams.iter().any(|stream| stream.live_keys(now_us).next() == Some(position))
    }

    /// Notes in each stream the keys that its replica must be asked for. All buffered keys are considered, not only the
    /// next one, so that one round trip is enough for a page.
    fn note_unclear_keys(&mut self) {
        let candidates = self.candidates();
        let unclear_by_stream: Vec<Vec<String>> =
            self.streams.iter().map(|stream| self.unclear_keys(stream, &candidates)).collect();

        for (stream, unclear) in self.streams.iter_mut().zip(unclear_by_stream) {
            if !unclear.is_empty() {
                stream.unclear = unclear;
            }
        }
    }

    /// The candidates that are unclear in this stream, as many as fit into one request.
    fn unclear_keys(&self, stream: &ReplicaStream, candidates: &[&str]) -> Vec<String> {
        let unclear = candidates.iter().filter(|position| self.is_unclear(stream, position));
        unclear.take(ListQuery::KEYS_MAX).map(ToString::to_string).collect()
    }

    /// Whether the replica votes at this position, and may hold something of the key that it has not sent.
    fn is_unclear(&self, stream: &ReplicaStream, position: &str) -> bool {
        let ListRequest { bucket, selection, .. } = &self.request;

        // In a plain listing, the pages of a fallback include its tombstones, so they leave nothing out.
        if stream.is_fallback && selection.search.is_none() {
            return false;
        }
        // This is true if the stream covers the key's partition and has passed the position without a row, and the
        // replica was not asked for the key by name yet.
        stream.may_have_deleted(position, selection.token_of(bucket, position))
    }

    /// The positions in the streams whose keys may be shown, in order.
    fn candidates(&self) -> Vec<&str> {
        let mut candidates = Vec::new();
        for stream in &self.streams {
            if self.ranking.is_some() {
                // Even a row without a live value counts. One replica may have the indexed field of a document that has
                // expired there, while another replica has the renewal of its TTL.
                candidates.extend(stream.nominations().filter(|position| !self.has_evaluated(position)));
            } else {
                candidates.extend(stream.live_keys(self.request.now_us));
            }
        }

        candidates.sort_by(|one, other| self.request.selection.order.compare(one, other));
        candidates.dedup();
        candidates
    }

    /// Returns the point up to which R replicas of every partition have reported.
    ///
    /// `self.cover` says which replicas are asked for which partitions. It groups partitions with the same replicas
    /// into *sections*, and each section needs its own quorum. The streams vote one after another, beginning with the
    /// one that has come furthest. The stream whose vote completes the last quorum sets the point. With one section, R
    /// = 2 and streams at "t", "m" and "c", the point is "m".
    fn decidable(&self) -> Position {
        // A section's tally is `None` once it needs no more votes.
        let mut tallies: Vec<Option<Quorum>> = (0..self.cover.len()).map(|section| self.cover.tally(section)).collect();
        let mut has_replica_vote = vec![false; tallies.len()];
        let mut sections_left = tallies.iter().flatten().count();

        // `votes_through` is usually the end of the stream's last page. It is earlier if the replica has skipped part
        // of a folder that is not decided yet. While the replica is being asked for keys by name, it is at most
        // `decided`.
        let alive = self.streams.iter().filter(|stream| stream.is_alive());
        let mut furthest_first: Vec<_> = alive.map(|stream| (stream.votes_through(&self.decided), stream)).collect();
        furthest_first.sort_by(|(one, _), (other, _)| other.cmp(one));

        for (through, stream) in furthest_first {
            for &section in &stream.sections {
                let Some(tally) = &mut tallies[section] else { continue };
                tally.ack(stream.node);
                has_replica_vote[section] |= !stream.is_fallback;

                // Fallbacks alone are not enough. They hold only hints, so most keys would seem to have no value (C8).
                if tally.decision() == Decision::Satisfied && has_replica_vote[section] {
                    tallies[section] = None;
                    sections_left -= 1;
                }
            }

            if sections_left == 0 {
                return through.clone();
            }
        }
        Position::Start
    }
}
