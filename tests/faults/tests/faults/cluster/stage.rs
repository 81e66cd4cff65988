//! The state that the clients and the test share: the addresses, which nodes have a fault, and the history.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rondo_sim::history::{Answer, At, ClientRequest, Coordinated, History, Label, Op, WriteRecord};
use rondo_sim::invariants::{self, dots};
use rondo_storage::Key;
use rondo_storage::versions::{ActorId, CausalContext, ContextTokens, Dot, Object};

/// Extra time after a deadline, for the network and a busy machine.
const SLACK: Duration = Duration::from_secs(2);

/// How the clients misreport. This tests the checkers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Misreport {
    /// They report what they send and receive.
    #[default]
    None,
    /// They use a quorum of one, and report a larger one.
    Quorums,
    /// They read another key, and report its value for this one.
    Keys,
    /// They report every failed write as not applied.
    Outcomes,
}

/// The shared state.
pub(crate) struct Stage {
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) keys: Vec<Key>,
    pub(crate) n: u8,
    pub(crate) tokens: ContextTokens,
    pub(crate) misreport: Misreport,
    pub(crate) stop: AtomicBool,
    /// Odd while the node has a fault. Requests to it may fail then.
    faults: Vec<AtomicU64>,
    began: Instant,
    history: Mutex<History>,
    /// Requests that failed at a healthy node, although a quorum could have served them.
    failures: Mutex<Vec<String>>,
    /// What each write replaces: exactly what its client had seen, because the bucket's `blind_put` is `sibling`.
    replaces: Mutex<BTreeMap<Label, CausalContext>>,
    /// Time at which each stopped node resumed.
    resumed: Mutex<Vec<Option<At>>>,
}

impl Stage {
    pub(crate) fn new(addresses: Vec<SocketAddr>, keys: Vec<Key>, tokens: ContextTokens, misreport: Misreport) -> Self {
        let nodes = addresses.len();
        Self {
            addresses,
            keys,
            n: 3,
            tokens,
            misreport,
            stop: AtomicBool::new(false),
            faults: (0..nodes).map(|_| AtomicU64::new(0)).collect(),
            began: Instant::now(),
            history: Mutex::new(History::default()),
            failures: Mutex::new(Vec::new()),
            replaces: Mutex::default(),
            resumed: Mutex::new(vec![None; nodes]),
        }
    }

    pub(crate) fn now(&self) -> At {
        self.began.elapsed()
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn failures(&self) -> MutexGuard<'_, Vec<String>> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks the start of a fault. Requests to this node may fail from now on.
    pub(crate) fn begin_fault(&self, node: usize) {
        let before = self.faults[node].fetch_add(1, Ordering::SeqCst);
        assert!(before.is_multiple_of(2), "n{} already has a fault", node + 1);
    }

    /// Marks the end of a fault.
    pub(crate) fn end_fault(&self, node: usize) {
        let before = self.faults[node].fetch_add(1, Ordering::SeqCst);
        assert!(!before.is_multiple_of(2), "n{} has no fault", node + 1);
    }

    /// Records that a stopped node is about to resume.
    pub(crate) fn resumes(&self, node: usize) {
        self.resumed.lock().unwrap_or_else(PoisonError::into_inner)[node] = Some(self.now());
    }

    pub(crate) fn has_fault(&self, node: usize) -> bool {
        !self.faults[node].load(Ordering::SeqCst).is_multiple_of(2)
    }

    /// Records what a write is about to replace.
    pub(crate) fn will_replace(&self, label: &Label, context: CausalContext) {
        self.replaces.lock().unwrap_or_else(PoisonError::into_inner).insert(label.clone(), context);
    }

    /// Records the dot of a write, from its own answer or from a version that was read.
    pub(crate) fn has_dot(&self, history: &mut History, key: &Key, (label, deletes): (&Label, bool), dot: Dot) {
        let replaces = self.replaces.lock().unwrap_or_else(PoisonError::into_inner).get(label).cloned();
        let Some(replaces) = replaces else { return };
        dots::coordinated(history, key, Coordinated { label: label.clone(), dot, replaces, deletes }, self.now());
    }

    /// Returns true if the write's client had seen one of these versions.
    pub(crate) fn replaces_any(&self, label: &Label, dots: &[Dot]) -> bool {
        let all = self.replaces.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(label).is_some_and(|seen| dots.iter().any(|&dot| seen.contains(dot)))
    }

    /// Records the dots of an object's values. Each value carries the label of its write. This is the only source for a
    /// write that got no answer, and for the second dot of a write that two replicas carried out.
    pub(crate) fn learn(&self, history: &mut History, key: &Key, object: &Object) {
        for sibling in object.siblings.iter().filter(|sibling| sibling.value.is_some()) {
            self.has_dot(history, key, (&sibling.metadata.content_type, false), sibling.dot);
        }
    }

    /// Adds the writes whose outcome and dot are unknown. They may have been carried out, and have replaced other
    /// versions.
    pub(crate) fn suppose_unknown_writes(&self, history: &mut History) {
        let all = self.replaces.lock().unwrap_or_else(PoisonError::into_inner);
        for of_key in history.keys.values_mut() {
            let known: BTreeSet<&Label> = of_key.dots.values().chain(&of_key.not_applied).collect();
            let unknown = of_key.writes.values().filter(|asked| !known.contains(&asked.label));
            // No storage instance has this id, so nothing covers the dot.
            let dot = Dot { actor: ActorId(0), counter: 1 };
            let made = unknown.filter_map(|WriteRecord { label, deletes, .. }| {
                let (label, deletes, replaces) = (label.clone(), *deletes, all.get(label)?.clone());
                Some(Coordinated { label, dot, replaces, deletes })
            });
            let made: Vec<Coordinated> = made.collect();
            of_key.coordinated.extend(made);
        }
    }

    /// Records a request that is about to be sent. Returns its number and the fault counter of its node.
    pub(crate) fn open(&self, node: usize, request: ClientRequest, timeout: Duration) -> (u64, u64) {
        let fault_count = self.faults[node].load(Ordering::SeqCst);
        let mut history = self.history();
        if let ClientRequest::Write(write) = &request {
            history.key(&write.key).writes.insert(write.label.clone(), write.clone());
        }
        let (began, id) = (self.now(), history.ops.len() as u64);
        let deadline = began + timeout + SLACK;
        let op = Op { node, request, began, deadline, stopped_until: None, ended: None, answers: 0, orphaned: false };
        history.ops.insert(id, op);
        (id, fault_count)
    }

    /// Records the end of a request. `Err` means that the connection broke. Only a node with a fault may cause that.
    pub(crate) fn close(&self, (id, before): (u64, u64), answer: Result<&Answer, &str>) {
        let mut history = self.history();
        let at = self.now();
        let op = history.ops.get_mut(&id).expect("the request was opened");
        let node = op.node;
        let troubled = !before.is_multiple_of(2) || self.faults[node].load(Ordering::SeqCst) != before;
        let resumed = self.resumed.lock().unwrap_or_else(PoisonError::into_inner)[node];
        // The node may have begun to read the request only after it resumed.
        op.stopped_until =
            resumed.filter(|resumed| *resumed > op.began).map(|resumed| resumed + op.deadline - op.began);
        let op = match answer {
            Ok(_) => {
                op.answers += 1;
                op.ended = Some(at);
                op.clone()
            }
            Err(_) if troubled => {
                op.orphaned = true;
                return history.count("requests whose node died");
            }
            Err(why) => return self.failures().push(format!("n{} broke the connection: {why}", node + 1)),
        };
        let Ok(answer) = answer else { return };
        history.count(answer.kind());
        if let Some(failed) = failure(&op.request, answer).filter(|_| !troubled) {
            self.failures().push(format!("n{} at {at:?}, asked at {:?}: {failed}", node + 1, op.began));
        }
        invariants::on_answer(&mut history, &op, answer, at);
    }
}

/// Returns a description if a quorum could have served the failed request, with one node lost.
fn failure(asked: &ClientRequest, answer: &Answer) -> Option<String> {
    use rondo_coordinator::Failure::{ConditionFailed, TooManySiblings, Unavailable};
    use rondo_coordinator::Outcome;
    let failure = match answer {
        Answer::Write(Err(failure)) | Answer::Read(Err(failure)) | Answer::List(Err(failure)) => failure,
        _ => return None,
    };
    let is_uncertain = matches!(failure, Unavailable { outcome: Outcome::Unknown, .. });
    let could = match asked {
        // If the first replica did not answer, it may have carried out the write. The condition then fails at the second
        // replica.
        ClientRequest::Write(WriteRecord { conditional: true, .. }) if is_uncertain => false,
        ClientRequest::Write(WriteRecord { w, n, .. }) => *w <= *n / 2 + 1,
        // The versions that the context names may be on nodes that cannot be reached.
        ClientRequest::Read(read) => read.r <= read.n / 2 + 1 && read.at_least.is_none(),
        ClientRequest::List(_) => true,
    };
    let at_fault = matches!(failure, ConditionFailed { .. } | TooManySiblings { .. });
    (could && !at_fault).then(|| format!("{failure:?} to {asked:?}"))
}
