//! Merges the streams, and decides each key that R replicas have reported (C8).

use bytes::Bytes;
use rondo_simulation::{mutant, reached};
use smallvec::SmallVec;

use super::evaluation::Rows;
use super::position::Position;
use super::stream::{ReplicaStream, Row};
use super::{List, ListItem, ListRequest};
use crate::message::ListQuery;
use crate::quorum::{Decision, Quorum};

/// The size of the envelopes at which an answer is full.
const ENVELOPES_BYTES_MAX: usize = 2 << 20;

impl List {
    /// Decides the keys up to the point that R replicas of every partition have reported.
    pub(super) fn decide(&mut self) {
        let mut safe = self.decidable();
        while !self.is_full() {
            let Some(position) = self.next_position().filter(|position| safe.covers(position)) else {
                self.pass(safe);

                // A stream whose hole is passed votes further.
                safe = self.decidable();
                if safe <= self.decided {
                    return;
                }
                continue;
            };

            if self.has_evaluated(&position) {
                self.pass(Position::after(position, self.request.selection.order));
            } else if self.note_unclear(&position) {
                safe = self.decidable();
            } else {
                self.decide_at(position);
            }
        }
    }

    /// Whether the answer has no room for further keys.
    pub(super) fn is_full(&self) -> bool {
        let Some(ranking) = &self.ranking else { return self.has_surplus };
        let has_many_values =
            self.envelopes_bytes >= ENVELOPES_BYTES_MAX && *ranking.through() > self.request.beginning();
        ranking.reached() > self.request.limit || has_many_values
    }

    /// Lets a query go back for the keys that a stream has nominated too late. In a listing they need no attention, because a key
    /// has the same position at every replica. In a query, each voter must have been heard from the beginning:
    ///
    /// 1. n1 has Ann's score of 20, n2 has an unfinished write of 80, and n3 lacks the key.
    /// 2. n1 and n3 report the scores down to 50, and then n1 fails.
    /// 3. n2 and n3 report the scores below 50, and neither nominates Ann.
    pub(super) fn go_back_for(&mut self, stream: usize) {
        if self.ranking.is_none() || mutant("ignores late nominations") {
            return;
        }

        let is_missed = |position: &str| self.decided.covers(position) && !self.has_evaluated(position);
        if self.streams[stream].nominations().any(is_missed) {
            reached("queries that go back for a late nomination");
            self.decided = self.request.beginning();
        }
    }

    fn next_position(&self) -> Option<String> {
        let heads = self.streams.iter().filter_map(ReplicaStream::head);
        heads.min_by(|one, other| self.request.selection.order.compare(one, other)).map(str::to_owned)
    }

    /// Whether a query has judged the key of this position at another one.
    fn has_evaluated(&self, position: &str) -> bool {
        self.ranking.as_ref().is_some_and(|ranking| ranking.has_evaluated(self.request.selection.key_of(position)))
    }

    /// Decides the key at the next position. All replicas that vote have said what they hold of it.
    fn decide_at(&mut self, position: String) {
        let without_hint = self.streams.iter().filter(|stream| stream.has_no_hint_of(&position)).count();
        let rows: SmallVec<Row, 3> = self.streams.iter_mut().filter_map(|stream| stream.pop(&position)).collect();
        if rows.iter().any(|row| row.summary.intent().is_some()) {
            self.found.locked = Some(position.clone());
        }

        let envelope = self.agreed_envelope(&rows, without_hint);
        let rows = rows.into_iter().map(|row| row.summary).collect();

        let through = if self.ranking.is_some() {
            self.add_hit(&position, rows, envelope);
            position
        } else {
            match self.request.evaluate_key(&position, rows) {
                Some(item) => self.add_key(item, envelope),
                None => position,
            }
        };
        self.pass(Position::after(through, self.request.selection.order));
    }

    /// The envelope of a key, if enough replicas have sent the same one. Otherwise a read must merge and repair them.
    /// Fallbacks `without_hint` agree with anything.
    fn agreed_envelope(&self, rows: &[Row], without_hint: usize) -> Option<Bytes> {
        let first = rows.first()?;
        let envelope = first.envelope.as_ref()?;

        let is_agreed = rows.iter().all(|row| row.envelope == first.envelope);
        let has_quorum = rows.len() + without_hint >= self.cover.votes_for(&first.summary);
        (is_agreed && has_quorum).then(|| envelope.clone())
    }

    /// Judges a key that the index has nominated at this position.
    fn add_hit(&mut self, nominated_at: &str, rows: Rows, envelope: Option<Bytes>) {
        let (Some(search), Some(ranking)) = (&self.request.selection.search, &mut self.ranking) else { return };
        let key = search.key_of(nominated_at);
        let hit = self.request.evaluate_nominated(search, key, rows, self.cover.majority());

        if hit.as_ref().is_some_and(|hit| hit.position != nominated_at) {
            reached("hits at another position than their nomination");
            if mutant("judges a key only where it was nominated") {
                return;
            }
        }

        let envelope = envelope.filter(|_| hit.is_some());
        ranking.add(key, hit);
        self.keep_envelope(key, envelope);
    }

    /// Adds a key to the answer, or its folder, if there is room. Returns the last key that is decided by this.
    fn add_key(&mut self, item: ListItem, envelope: Option<Bytes>) -> String {
        if self.found.entries() >= self.request.limit || self.envelopes_bytes >= ENVELOPES_BYTES_MAX {
            self.has_surplus = true;
            return item.key;
        }

        let through = match self.request.selection.folder_of(&item.key) {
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

        self.found.next.get_or_insert_default().clone_from(&through);
        through
    }

    fn keep_envelope(&mut self, key: &str, envelope: Option<Bytes>) {
        if let Some(envelope) = envelope {
            self.envelopes_bytes += envelope.len();
            self.found.envelopes.insert(key.to_owned(), envelope);
        }
    }

    /// Notes that every key up to a position is decided.
    fn pass(&mut self, through: Position) {
        if through <= self.decided {
            return;
        }

        for stream in &mut self.streams {
            stream.skip(&through);
        }
        if let Some(ranking) = &mut self.ranking {
            ranking.pass(&through);
        }
        self.decided = through;
    }

    /// Finds the replicas that have sent no row at this position, the next one to decide, and notes what they must be asked. They
    /// may have deleted the key, or in a query hold it with another value. Returns whether there are any. They do not vote until they
    /// have answered.
    fn note_unclear(&mut self, position: &str) -> bool {
        if !self.streams.iter().any(|stream| self.is_unclear(stream, position)) {
            return false;
        }

        // A key without a value at any replica is not shown, whatever the others hold.
        let now_us = self.request.now_us;
        let is_query = self.ranking.is_some();
        if !is_query && !self.streams.iter().any(|stream| stream.live_keys(now_us).next() == Some(position)) {
            return false;
        }

        // Later keys of the same kind are asked for as well, so that one round trip is enough for a page.
        let candidates = self.candidates();
        let unclear_at = |stream: &ReplicaStream| -> Vec<String> {
            let unclear = candidates.iter().filter(|position| self.is_unclear(stream, position));
            unclear.take(ListQuery::KEYS_MAX).map(ToString::to_string).collect()
        };
        let by_stream = Vec::from_iter(self.streams.iter().map(unclear_at));

        for (stream, unclear) in self.streams.iter_mut().zip(by_stream) {
            if !unclear.is_empty() {
                stream.unclear = unclear;
            }
        }
        true
    }

    /// Whether the replica votes at this position, and may hold something of the key that it has not sent.
    fn is_unclear(&self, stream: &ReplicaStream, position: &str) -> bool {
        let ListRequest { bucket, selection, .. } = &self.request;
        let sends_tombstones = stream.is_fallback && selection.search.is_none();
        !sends_tombstones && stream.may_have_deleted(position, selection.token_of(bucket, position))
    }

    /// The positions in the streams whose keys may be shown, in order.
    fn candidates(&self) -> Vec<&str> {
        let mut candidates = Vec::new();
        for stream in &self.streams {
            if self.ranking.is_some() {
                // Even a row without a value counts: one replica may have the field of a document, and another its renewal.
                candidates.extend(stream.nominations().filter(|position| !self.has_evaluated(position)));
            } else {
                candidates.extend(stream.live_keys(self.request.now_us));
            }
        }

        candidates.sort_by(|one, other| self.request.selection.order.compare(one, other));
        candidates.dedup();
        candidates
    }

    /// Returns the point up to which R replicas of every partition have reported. The streams vote, the furthest one
    /// first. The stream that completes the last group sets the point.
    fn decidable(&self) -> Position {
        let mut tallies: Vec<Option<Quorum>> = (0..self.cover.len()).map(|group| self.cover.tally(group)).collect();
        let mut has_replica = vec![false; tallies.len()];
        let mut undecided = tallies.iter().flatten().count();

        let alive = self.streams.iter().filter(|stream| stream.is_alive());
        let mut voters: Vec<_> = alive.map(|stream| (stream.votes_through(&self.decided), stream)).collect();
        voters.sort_by(|(one, _), (other, _)| other.cmp(one));

        for (through, stream) in voters {
            for &group in &stream.groups {
                let Some(tally) = &mut tallies[group] else { continue };
                tally.ack(stream.node);
                has_replica[group] |= !stream.is_fallback;

                if tally.decision() == Decision::Satisfied && has_replica[group] {
                    tallies[group] = None;
                    undecided -= 1;
                }
            }

            if undecided == 0 {
                return through.clone();
            }
        }
        Position::Start
    }
}
