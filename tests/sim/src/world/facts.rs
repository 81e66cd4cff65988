//! Records what nodes [`tell`](simulation::tell) the checkers. The type of a fact says what it is.

use bytes::Bytes;
use rondo_gossip::decisions::AcceptorState;
use rondo_ring::Topology;
use rondo_simulation as simulation;
use rondo_storage::Key;
use rondo_storage::store::{BlindPut, Change, Condition, Updated};
use rondo_storage::versions::{CausalContext, Conflict, Object};

use crate::invariants::{dots, name};
use crate::world::World;

/// A store has carried out a client's write.
type Coordinated = (Key, Change, Updated);
/// What a fallback holds of the key whose write it carries out next.
type HeldHints = Object;
/// A blind write replaces more than its coordinator held.
type Overwritten = (Key, Bytes);
/// Rows have arrived for a partition that moves.
type Copied = Vec<(Bytes, Bytes)>;
/// A topology and votes are on disk.
type Saved = AcceptorState<Topology>;
/// A line of the node's log.
pub(crate) type Logged = String;

impl World {
    /// Takes what the code of this node has just told.
    pub(crate) fn take_facts(&mut self, node: usize) {
        let mut hints = None;
        for fact in &simulation::with(|simulation| std::mem::take(&mut simulation.told)).unwrap_or_default() {
            if let Some(write) = fact.downcast_ref::<Coordinated>() {
                self.on_coordinated(node, write, hints.take());
            } else if let Some(held) = fact.downcast_ref::<HeldHints>() {
                hints = Some(held);
            } else if let Some((key, envelope)) = fact.downcast_ref::<Overwritten>() {
                dots::on_overwrite(&mut self.history, key, envelope);
            } else if let Some(rows) = fact.downcast_ref::<Copied>() {
                self.history.add("rows copied", rows.len());
                self.history.add("bytes copied", rows.iter().map(|(row, envelope)| row.len() + envelope.len()).sum());
            } else if let Some(saved) = fact.downcast_ref::<Saved>() {
                self.nodes[node].disk.votes = Some(saved.clone());
                self.note_topology(node, &saved.known);
            } else {
                self.trace.line(self.now, node, fact.downcast_ref::<Logged>().expect("a known kind of fact"));
            }
        }
    }

    fn on_coordinated(&mut self, node: usize, (key, change, updated): &Coordinated, hints: Option<&HeldHints>) {
        // The model and the ledger need no dots.
        let mut modelled = self.setup.workload.iter().flat_map(|it| &it.buckets);
        if !self.setup.incidents.is_empty() || modelled.any(|bucket| bucket.name() == key.bucket()) {
            return;
        }
        let (label, now) = (&change.metadata.content_type, self.now);
        dots::on_update(&mut self.history, key, (label, change.value.is_none()), replaces(change), updated, now);
        self.trace.event(now, node, "coordinates", updated.dot.counter, || {
            format!("{key:?} {} as {:?}", name(label), updated.dot)
        });
        if let Some(hints) = hints {
            let mut known = change.context.clone().unwrap_or_default();
            known.join(&hints.context);
            self.history.count("writes without any owner");
            dots::on_fallback_update(&mut self.history, key, &known, updated, now);
        }
    }
}

/// What a write replaces. `None`: everything that the store holds.
fn replaces(change: &Change) -> Option<CausalContext> {
    let names_versions =
        matches!(change.condition, Some(Condition::Absent | Condition::AnyOf(_) | Condition::Renewing(_)));
    match (&change.context, change.conflict, change.blind) {
        (Some(context), Conflict::Siblings, _) => Some(context.clone()),
        (None, Conflict::Siblings, BlindPut::Sibling) if change.value.is_some() && !names_versions => {
            Some(CausalContext::default())
        }
        _ => None,
    }
}
