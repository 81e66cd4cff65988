//! Connects the health [monitor](rondo_gossip::health) to the network and the disk.
//!
//! The monitor is a state machine without I/O that decides which peers have stalled and whether this node can write.
//! The server regularly gives it a [`Sample`] from here, and carries out its actions through the [`Sampler`]. Nothing
//! is decided in this file.
//!
//! Operations travel to a peer in *batches*, and their response times provide most measurements. Where those are not
//! enough, the monitor asks for a *probe*, a small operation that is sent only to measure a peer. For example, it finds
//! a peer late in one sample, calls for a probe, and gets the result in the `answers` of a later sample.
//!
//! A node's *pace* is the time that it currently takes for a [`WorkKind`]: to respond (`Answer`), or to sync its disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_coordinator::register::RegisterMessage;
use rondo_coordinator::{Now, Refusal, ReplicaReply, ReplicaRequest, Replicas};
use rondo_gossip::health::limits::{Limits, PROBE_TIMEOUT};
use rondo_gossip::health::{DiskSample, PeerSample, Probe, ProbeResult, Sample, Traffic, TrafficSample, WorkKind};
use rondo_ring::{Epoch, NodeId};
use rondo_storage::Key;
use rondo_storage::store::{EarlierWrites, Store};

use crate::TrafficClass;
use crate::client::{Network, Peers};
use crate::stats::PeerStats;

/// The monitor's access to this node's measurements and to its peers.
pub struct Sampler {
    network: Arc<Network>,
    /// The probes have their own connections, so they wait behind no other work.
    peers: Arc<Peers>,
    /// The probes that have ended since the last sample.
    answers: Arc<Mutex<Vec<ProbeResult>>>,
    /// The local writes that were in progress at an earlier sample, and the time of that sample.
    writes: Option<(EarlierWrites, Now)>,
}

impl Sampler {
    /// Must be called on the runtime that is to send the probes.
    pub fn new(network: &Arc<Network>) -> Self {
        Self { network: network.clone(), peers: Peers::new(network), answers: Arc::default(), writes: None }
    }

    /// The monitor's limits for the options of this node.
    pub fn limits(&self) -> Limits {
        let options = self.network.options();
        Limits::new(options.failover_delay_min, options.control_timeout_min)
    }

    /// Takes a sample. The caller fills in what this crate does not know: `totals` (a reading of the node's counters),
    /// `not_up` (the members that are suspect or down) and `echoes` (the tests of paths with large packets that have
    /// come back).
    pub fn sample(&mut self) -> Sample {
        let now = self.network.now();
        let this = self.network.identity().node();
        let answers = std::mem::take(&mut *self.answers.lock());

        // The statistics can include this node, because a seed may be its own address.
        let all = self.network.health().all();
        let others = all.iter().filter(|(node, _)| **node != this);
        let peers = others.map(|(node, stats)| (*node, self.sample_peer(*node, stats))).collect();

        let disk = self.sample_disk(now);
        Sample {
            this,
            now,
            cluster_version: self.network.identity().cluster_version(),
            // A node's own time to respond is how long its process has recently been kept from running. It is read
            // last, so that it includes any pause that has lengthened the other times.
            recent_pause: self.network.own_times().pace(WorkKind::Answer),
            disk,
            totals: None,
            asked_to_step_down_at: *self.network.asked_to_step_down_at.lock(),
            peers,
            not_up: BTreeSet::new(),
            answers,
            echoes: Vec::new(),
        }
    }

    /// The measurements of one peer.
    ///
    /// - `distance`: the round trip to it, or zero if it is near.
    /// - `waited`: how long its oldest unanswered batch of a class has waited, minus what the distance accounts for.
    /// - `is_failing`: a batch is overdue, or its last contact has failed.
    /// - `is_silent`: it is failing for a reason other than a slow disk.
    /// - `says_it_is_stuck`: its own flag from `announce_stuck`.
    /// - `sustained_write_time`: how long its writes have kept taking, apart from single outliers.
    fn sample_peer(&self, node: NodeId, stats: &PeerStats) -> PeerSample {
        let traffic = Traffic::ALL
            .map(class_of)
            .map(|class| TrafficSample { waited: stats.lateness(class).unwrap_or_default(), p95: stats.p95(class) });

        let evidence = self.network.evidence(node);
        PeerSample {
            distance: stats.distance(),
            is_failing: evidence.suspect(),
            is_silent: evidence.is_silent(),
            says_it_is_stuck: stats.says_it_is_stuck(),
            answered_at: stats.answered_at(),
            traffic,
            paces: WorkKind::ALL.map(|work| stats.pace(work)),
            sustained_write_time: stats.sustained_write_time(),
        }
    }

    fn sample_disk(&mut self, now: Now) -> DiskSample {
        let Some(store) = self.network.store.get().cloned() else { return DiskSample::default() };
        DiskSample {
            is_full: store.is_full(),
            write_age: self.write_age(&store, now),
            sync_time: self.network.own_times().pace(WorkKind::Sync),
            sync_age: self.network.own_times().sync_age(),
        }
    }

    /// Returns a lower bound of the age of the oldest unfinished write. It checks whether the writes seen at an earlier
    /// sample have finished, so the writes themselves need not record any times.
    fn write_age(&mut self, store: &Store, now: Now) -> Duration {
        if let Some((writes, since)) = self.writes
            && !store.are_done(writes)
        {
            return now.saturating_sub(since);
        }

        // Those have finished, so watch the writes that are in flight now.
        let writes = store.earlier_writes();
        self.writes = if store.are_done(writes) { None } else { Some((writes, now)) };
        Duration::ZERO
    }

    /// Sends a probe. Its result is reported in a later sample.
    pub fn probe(&self, probe: Probe) {
        let stats = self.network.health().entry(probe.node);
        let answers = self.answers.clone();

        let reply = Box::new(move |result: Result<_, _>| {
            // The response to a sync also shows whether the peer's disk is full. Other results say nothing about that.
            let is_full = match result {
                Ok(ReplicaReply::Refused(Refusal::LowDisk)) => Some(true),
                Ok(ReplicaReply::Merged) => Some(false),
                _ => None,
            };

            // The first probe also waits for its connection. The time recorded for the pace leaves that wait out.
            let took = if result.is_ok() { stats.latest_time(probe.work) } else { None };
            answers.lock().push(ProbeResult { probe, took, is_full });
        });

        // Only the response time matters, so any key will do.
        let key = Key::new("probe", "probe").expect("invariant: this is a valid key");
        self.peers.send_probe(probe.node, probe.work, &key, reply);
    }

    /// Sets the flag in every batch and response that tells the peers whether this node's disk is stuck, which means
    /// that it completes no write in time.
    pub fn announce_stuck(&self, is_stuck: bool) {
        self.network.is_stuck.store(is_stuck, Relaxed);
    }

    /// Asks a peer that keeps stalling to let other replicas lead registers for a while.
    pub fn ask_to_step_down(&self, node: NodeId) {
        let request = ReplicaRequest::Register(Box::new(RegisterMessage::StepDown));
        self.peers.send(node, request, Epoch::ANY, None, self.network.now() + PROBE_TIMEOUT, Box::new(drop));
    }

    /// Measures a sync of this node's disk, unless that was done lately.
    pub fn sync_own_disk(&self) {
        self.network.probe_own_disk();
    }
}

fn class_of(traffic: Traffic) -> TrafficClass {
    match traffic {
        Traffic::Read => TrafficClass::Read,
        Traffic::Write => TrafficClass::Write,
        Traffic::Forward => TrafficClass::Forward,
        Traffic::LocalForward => TrafficClass::LocalForward,
        Traffic::List => TrafficClass::List,
    }
}
