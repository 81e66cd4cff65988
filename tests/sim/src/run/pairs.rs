//! Two replicas are sick at the same time, while clients send every kind of request. No request at a working node may fail if a
//! quorum of its replicas can answer, however slowly (C22).

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_model::HttpRequest;
use rondo_storage::Key;

use super::sickness::{AILMENTS, KEYS, requests_of, sick, transfer};
use crate::history::At;
use crate::plan::faults::Ailment;
use crate::plan::geography::Geography;
use crate::plan::kinds::millis;
use crate::plan::setup::{Setup, factor};
use crate::world::World;

/// Name of the invariant that no request fails.
pub const SERVED: &str = "a quorum that can answer fails no request";

pub(crate) const KIND: &str = "pairs";

/// Each kind of request is sent once in a turn. A key is used every 16 turns, which leaves a transaction the time for its steps.
const TURN: Duration = Duration::from_millis(312);
/// The timeout of a request that names none.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// In one of this many turns, all requests reach one node at once, so that they share their batches (P10).
const BURST_EVERY: usize = 3;
/// In one of this many turns, two transactions compete for new keys. If both are slow, they must not abort each other for ever.
const COMPETITORS_EVERY: usize = 4;
/// When both ailments end. A transaction that never finishes must time out before that.
const HEALS_AT: At = Duration::from_secs(17);
/// The time in which a node starts, and the others learn that it is back.
const RETURN: Duration = Duration::from_secs(2);
const CLIENTS_STOP_AT: At = Duration::from_secs(21);
/// More than the timeout of any request.
const ANSWERED_WITHIN: Duration = Duration::from_secs(15);

/// The requests of a turn, each with the name of its kind.
type Requests = Vec<(&'static str, HttpRequest)>;

/// A cluster, and what is wrong with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Case {
    /// The number of nodes.
    pub nodes: usize,
    /// N of all buckets.
    pub n: u8,
    /// The ailments of two replicas. The seed decides which begins first.
    pub ailments: [Option<Ailment>; 2],
    /// What else is special.
    pub setting: Setting,
}

/// The circumstances of a [`Case`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// One data centre, whose members stay the same.
    Plain,
    /// A node joins, so partitions move.
    Joining,
    /// Each replica of a key is in another region.
    Regions,
}

impl Case {
    /// One replica is dead, and another one has a slow disk.
    #[must_use]
    pub fn dead_and_slow(nodes: usize, setting: Setting) -> Self {
        Self { nodes, n: 3, ailments: [Some(Ailment::Killed), Some(Ailment::SlowDisk)], setting }
    }

    /// With N=2, a majority needs both replicas. So one slow disk is enough.
    #[must_use]
    pub fn slow_of_two(nodes: usize) -> Self {
        Self { nodes, n: 2, ailments: [Some(Ailment::SlowDisk), None], setting: Setting::Plain }
    }

    /// The case of each seed, after which they repeat.
    #[must_use]
    pub fn all() -> Vec<Self> {
        let mut cases = vec![
            Self::slow_of_two(2),
            Self::slow_of_two(3),
            Self::dead_and_slow(4, Setting::Joining),
            Self::dead_and_slow(6, Setting::Regions),
        ];

        let ailments = Vec::from_iter(AILMENTS.into_iter().flatten());
        for (nodes, n) in [(3, 3), (5, 3), (5, 5)] {
            for (index, &one) in ailments.iter().enumerate() {
                for &other in &ailments[..=index] {
                    cases.push(Self { nodes, n, ailments: [Some(one), Some(other)], setting: Setting::Plain });
                }
            }
        }
        cases
    }

    /// The lowest seed with this case.
    #[must_use]
    pub fn seed(self) -> u64 {
        Self::all().iter().position(|case| *case == self).expect("one of all cases") as u64
    }

    fn of(seed: u64) -> Self {
        let cases = Self::all();
        cases[seed as usize % cases.len()]
    }
}

/// Successive seeds have [all cases](Case::all): every pair of ailments, on three and on five nodes.
#[must_use]
pub fn pairs(seed: u64) -> Setup {
    let Case { nodes, n, setting, .. } = Case::of(seed);
    let regions = Geography {
        sites: &[0, 1, 2],
        has_regions: true,
        round_trip: Duration::from_millis(30),
        jitter: Duration::from_millis(2),
        bytes_per_second: 10_000_000,
        has_regional_conditions: false,
        change: None,
    };
    let geography = (setting == Setting::Regions).then_some(regions);
    Setup { kind: KIND, nodes, n, geography, ..sick(seed) }
}

/// A node, its ailment, and when that begins.
#[derive(Clone, Copy, Debug)]
struct Patient {
    node: usize,
    ailment: Ailment,
    onset: At,
}

impl Patient {
    /// Whether the node answers at all, to clients or to other nodes.
    fn is_reachable(&self) -> bool {
        !matches!(self.ailment, Ailment::Restarted | Ailment::Killed | Ailment::Frozen | Ailment::CutOff)
    }

    /// Whether the node can vote on the request within its timeout.
    fn can_vote(&self, request: &HttpRequest) -> bool {
        let is_read = request.method == "GET";
        match self.ailment {
            Ailment::FullDisk => is_read,
            // A linearizable read may have to complete a write.
            Ailment::HungDisk => is_read && !request.target.contains("accounts"),
            _ => self.is_reachable(),
        }
    }
}

/// What the answers of a run are judged by.
struct Circumstances {
    patients: Vec<Patient>,
    /// The targets of the writes that may have had no quorum.
    doubtful_writes: Mutex<BTreeSet<String>>,
}

/// The keys whose replicas a request needs. `None` for a listing that needs all partitions.
fn keys_of(request: &HttpRequest) -> Option<Vec<Key>> {
    let key = |bucket: &str, key: &str| Key::new(bucket, key).expect("a valid key");
    let Some(target) = request.target.strip_prefix("/v1/kv/") else {
        let lines = request.body.lines().map(|line| line.parse::<serde_json::Value>().expect("a line of JSON"));
        return lines.map(|line| Some(key(line["bucket"].as_str()?, line["key"].as_str()?))).collect();
    };

    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    if let Some((bucket, name)) = path.split_once('/') {
        return Some(vec![key(bucket, name)]);
    }
    let (group, _) = query.strip_prefix("prefix=")?.split_once('/')?;
    Some(vec![key(path, &format!("{group}/1"))])
}

impl World {
    pub(super) async fn live_beside_two_sick_nodes(&mut self) {
        let case = Case::of(self.setup.seed);
        self.bootstrap_with_keys().await;
        let patients = self.afflict_replicas(case);
        if case.setting == Setting::Joining {
            assert!(self.join(), "there is room for another node");
        }

        let is_working = |node: &usize| patients.iter().all(|it| it.node != *node || it.is_reachable());
        let working = Vec::from_iter((0..case.nodes).filter(is_working));
        let circumstances = Arc::new(Circumstances { patients, doubtful_writes: Mutex::default() });

        let mut turn = KEYS;
        while self.now < CLIENTS_STOP_AT {
            let mut requests = Vec::from(requests_of(turn, &format!("{DEFAULT_TIMEOUT:?}")));
            if turn.is_multiple_of(COMPETITORS_EVERY) {
                // One of the two has to wait for the other.
                let timeout = format!("{:?}", 2 * DEFAULT_TIMEOUT);
                requests.extend([(); 2].map(|()| ("rival transaction", transfer(turn, &timeout))));
            }
            if turn.is_multiple_of(BURST_EVERY) {
                self.send_at_once(requests, &working, &circumstances).await;
            } else {
                self.send_in_sequence(requests, &working, &circumstances).await;
            }
            turn += 1;
        }

        let is_answered = |_: &Self| Arc::strong_count(&circumstances) == 1;
        assert!(self.run_until(ANSWERED_WITHIN, is_answered).await, "a request has no answer");
    }

    async fn send_at_once(&mut self, requests: Requests, nodes: &[usize], circumstances: &Arc<Circumstances>) {
        let node = nodes[self.random.index(nodes.len())];
        for (kind, request) in requests {
            self.send_judged(kind, node, request, circumstances.clone());
        }
        self.run_for(TURN).await;
    }

    async fn send_in_sequence(&mut self, requests: Requests, nodes: &[usize], circumstances: &Arc<Circumstances>) {
        let pause = TURN / requests.len() as u32;
        for (kind, request) in requests {
            let node = nodes[self.random.index(nodes.len())];
            self.send_judged(kind, node, request, circumstances.clone());
            self.run_for(pause).await;
        }
    }

    /// Schedules the ailments for replicas of the same key. The second one may begin before the first one is noticed, or after that.
    fn afflict_replicas(&mut self, case: Case) -> Vec<Patient> {
        let mut replicas = self.replicas(&Key::new("accounts", "0").expect("a valid key"));
        let mut onsets = [millis(&mut self.random, 0, 200), millis(&mut self.random, 0, 3_000)];
        onsets.rotate_left(self.random.index(2));

        let mut patients = Vec::new();
        for (ailment, onset) in case.ailments.into_iter().flatten().zip(onsets) {
            let node = replicas.remove(self.random.index(replicas.len()));
            self.at(onset, move |world| world.afflict(node, ailment, HEALS_AT - onset));
            patients.push(Patient { node, ailment, onset });
        }
        patients
    }

    fn send_judged(&self, kind: &'static str, node: usize, request: HttpRequest, circumstances: Arc<Circumstances>) {
        let due = self.now;
        if request.method != "GET" && !self.has_quorum(&request, &circumstances.patients, due..due + DEFAULT_TIMEOUT) {
            circumstances.doubtful_writes.lock().insert(request.target.clone());
        }

        self.send_http(node, request.clone(), move |world, response| {
            let Circumstances { patients, doubtful_writes } = &*circumstances;
            if !world.has_quorum(&request, patients, due..world.now) {
                return world.history.count("requests without a quorum");
            }
            world.history.count("requests with a quorum");

            // A write that has failed for lack of a quorum may remain as a sibling, which a GET then rightly reports.
            let may_find_siblings = kind == "GET" && doubtful_writes.lock().contains(&request.target);
            if response.status >= 300 && !(response.status == 409 && may_find_siblings) {
                world.history.count("failures with a quorum");
                let failure = format!("{kind} of {due:?} at node {node}, beside {patients:?}: {}", response.body);
                world.violated(SERVED, [failure]);
            }
        });
    }

    /// Whether a majority of the replicas of each key could vote on the request during all of this time.
    fn has_quorum(&self, request: &HttpRequest, patients: &[Patient], time: Range<At>) -> bool {
        let is_sick_meanwhile = |patient: &&Patient| patient.onset <= time.end && time.start < HEALS_AT + RETURN;
        let absent = patients.iter().filter(is_sick_meanwhile).filter(|patient| !patient.can_vote(request));
        let absent = Vec::from_iter(absent.map(|patient| patient.node));

        let layout = self.topology().current();
        let partitions = match keys_of(request) {
            Some(keys) => Vec::from_iter(keys.iter().map(|key| layout.partition_of(key.token()))),
            None => Vec::from_iter(layout.partitions().all()),
        };
        partitions.into_iter().all(|partition| {
            let placement = self.topology().placement(partition, factor(self.setup.n));
            let replicas = placement.read_set();
            let voters = replicas.iter().filter(|replica| !absent.contains(&self.index_of(**replica)));
            voters.count() > replicas.len() / 2
        })
    }
}
