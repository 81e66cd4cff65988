//! Keeps track of the probes with which the health monitor compares peers. A probe measures a peer by giving it a
//! little work: a trivial request, or a sync of its disk. Probes have their own connections, so they wait behind no
//! other work. They are unrelated to gossip's probes.
//!
//! The monitor does no I/O, so a measurement spans several checks. The first call of [`Probes::measure`] queues a
//! probe, which the driver sends. Its answer arrives in a later [`Sample`], and a repeated call then returns the time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_ring::NodeId;

use super::limits::PROBE_TIMEOUT;
use super::{Sample, WorkKind};

/// A request that measures a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    /// The peer.
    pub node: NodeId,
    /// What the peer has to do.
    pub work: WorkKind,
    /// When the probe was sent, which distinguishes it from earlier ones.
    pub sent_at: Duration,
}

/// The end of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeResult {
    /// The probe that has ended.
    pub probe: Probe,
    /// How long it took, without the time for opening a connection. `None` after an error.
    pub took: Option<Duration>,
    /// Whether the peer's disk is full, if the answer says.
    pub is_full: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProbeOutcome {
    Pending,
    Failed,
    Took(Duration),
}

/// A probe that was sent, and what has come of it so far.
#[derive(Clone, Copy, Debug)]
struct SentProbe {
    sent_at: Duration,
    outcome: ProbeOutcome,
}

/// The recent probes of all peers.
#[derive(Debug, Default)]
pub(super) struct Probes {
    /// The time of the present check.
    now: Duration,
    /// The last probe of each peer, for each kind of work. It is forgotten after [`PROBE_TIMEOUT`], answered or not.
    last: BTreeMap<(NodeId, WorkKind), SentProbe>,
    /// The peers that have answered their last probe with a full disk.
    full: BTreeSet<NodeId>,
    /// The probes that the driver has yet to send.
    unsent: Vec<Probe>,
}

impl Probes {
    /// Takes the answers of a sample, and forgets old probes.
    pub(super) fn update(&mut self, sample: &Sample) {
        self.now = sample.now;
        for answer in &sample.answers {
            self.on_answer(answer);
        }

        // A peer stays in `full` while it has a probe in `last`. The order of these two lines matters. In the check
        // in which a full peer's probe expires, the peer is still in `full`, and `is_full` sends the next probe. In the
        // other order, the peer would appear to have room until that probe is answered.
        self.full.retain(|node| WorkKind::ALL.iter().any(|work| self.last.contains_key(&(*node, *work))));
        self.last.retain(|_, probe| sample.now < probe.sent_at + PROBE_TIMEOUT);
    }

    fn on_answer(&mut self, answer: &ProbeResult) {
        let Probe { node, work, sent_at } = answer.probe;

        if let Some(is_full) = answer.is_full {
            if is_full {
                self.full.insert(node);
            } else {
                self.full.remove(&node);
            }
        }

        // The answer may belong to a probe that has been forgotten or replaced.
        let Some(last) = self.last.get_mut(&(node, work)) else { return };
        if last.sent_at != sent_at {
            return;
        }

        last.outcome = match answer.took {
            Some(took) => ProbeOutcome::Took(took),
            None => ProbeOutcome::Failed,
        };
    }

    /// When the last probe of a peer was sent, if it is still unanswered.
    pub(super) fn unanswered_since(&self, node: NodeId, work: WorkKind) -> Option<Duration> {
        let last = self.last.get(&(node, work))?;
        match last.outcome {
            ProbeOutcome::Pending => Some(last.sent_at),
            ProbeOutcome::Failed | ProbeOutcome::Took(_) => None,
        }
    }

    /// Returns how long a peer took for a probe that was sent at or after `since`. Returns `None` until such a probe
    /// has succeeded.
    ///
    /// This also sends a probe, unless one is pending or one was sent at or after `since`. So a failed probe is not
    /// repeated until it is forgotten.
    pub(super) fn measure(&mut self, node: NodeId, work: WorkKind, since: Duration) -> Option<Duration> {
        if let Some(last) = self.last.get(&(node, work)) {
            let is_recent = last.sent_at >= since;
            match last.outcome {
                ProbeOutcome::Pending => return None,
                ProbeOutcome::Took(took) if is_recent => return Some(took),
                ProbeOutcome::Failed if is_recent => return None,
                // The result is too old to use.
                ProbeOutcome::Took(_) | ProbeOutcome::Failed => {}
            }
        }

        self.send(node, work);
        None
    }

    /// Whether a peer's disk was full at its last probe. Sends another probe if the last one has been forgotten.
    pub(super) fn is_full(&mut self, node: NodeId) -> bool {
        // This is called only to send the probe. With a `since` of zero, any remembered probe is recent enough.
        self.measure(node, WorkKind::Sync, Duration::ZERO);
        self.full.contains(&node)
    }

    /// Queues a probe for the driver to send.
    pub(super) fn send(&mut self, node: NodeId, work: WorkKind) {
        self.last.insert((node, work), SentProbe { sent_at: self.now, outcome: ProbeOutcome::Pending });
        self.unsent.push(Probe { node, work, sent_at: self.now });
    }

    pub(super) fn take_unsent(&mut self) -> impl Iterator<Item = Probe> {
        self.unsent.drain(..)
    }
}
