//! The same trials with the real state machines: one write and one read of its key over three replicas, under virtual
//! time. Each message and each commit takes the time that was drawn for it.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::staleness::Delays;
use rondo_coordinator::{
    Action, Actions, ConsistencyLevel, CoordinatorOptions, Event, Now, Origin, QuorumKind, Read, ReadRequest,
    ReplicaReply, ReplicaRequest, ReplicaValue, ReplyContent, StepNumber, Write, WriteRequest,
};
use rondo_ring::{Layout, Liveness, Member, NodeId, PartitionCount, ReplicationFactor, View};
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::store::{BlindPut, Change, StoredKey, Updated};
use rondo_storage::versions::{ActorId, Conflict, Dot, Metadata, Object, Sibling};

use super::distributions::N;

/// Longer than any delay that is drawn.
const DEADLINE: Now = Duration::from_secs(100_000);

/// Whether a late read may ask one more replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hedging {
    Never,
    Always,
}

/// The three replicas of a key, with each replica's view of the cluster.
pub(crate) struct Cluster {
    key: Key,
    n: ReplicationFactor,
    /// The views in the order of the layout.
    views: Vec<Arc<View>>,
    options: CoordinatorOptions,
}

/// The parameters of one trial.
#[derive(Clone, Copy)]
pub(crate) struct Trial<'a> {
    /// The delays in the order in which the reader asks: its own replica first.
    pub(crate) delays: &'a [Delays],
    /// Index of the replica that coordinates the write.
    pub(crate) writer: usize,
    pub(crate) r: usize,
    pub(crate) w: usize,
    /// The time from the acknowledgement until the read begins.
    pub(crate) age_ms: f64,
    pub(crate) hedging: Hedging,
}

impl Cluster {
    pub(crate) fn new() -> Self {
        let n = ReplicationFactor::new(N as u8).expect("3 is allowed");
        let members = (1..=N as u128).map(|id| Member { id: NodeId(id), zone: "z".into(), weight: 1 }).collect();
        let partitions = PartitionCount::new(8).expect("a power of two");
        let layout = Arc::new(Layout::bootstrap(members, partitions, n).expect("valid members"));
        let key = Key::new("fruit", "apple").expect("a valid key");
        let view = |node| Arc::new(View::of_layout(node, layout.clone(), |_| Liveness::Up));
        let views = view(NodeId(1)).replicas(key.token(), n).iter().copied().map(view).collect();
        Self { key, n, views, options: CoordinatorOptions::default() }
    }

    /// Returns true if the read sees the write.
    pub(crate) fn sees(&self, trial: Trial<'_>) -> bool {
        // The reader asks the other replicas in the order of the layout, which is also the order of the delays.
        let request = WriteRequest {
            key: self.key.clone(),
            change: change(),
            n: self.n.into(),
            w: ConsistencyLevel::Count(trial.w as u8),
            quorum: QuorumKind::Strict,
            deadline: DEADLINE,
            origin: Origin::Client { write_id: NonZeroU64::MIN },
            locality: Default::default(),
        };
        let (write, actions) = Write::start(request, &self.views[trial.writer], &self.options, Now::ZERO);
        let holds = std::array::from_fn(|_| None);
        let mut run = Run { cluster: self, trial, now: Now::ZERO, agenda: BTreeMap::new(), write, holds, read: None };
        run.act_for_write(actions);
        run.until_answered()
    }

    fn index(&self, node: NodeId) -> usize {
        self.views.iter().position(|view| view.this() == node).expect("only owners are asked")
    }
}

/// A step of the trial.
enum Task {
    Write(StepNumber, Event),
    /// The write can be read at a replica from now on.
    Visible(usize, Bytes),
    BeginRead,
    /// The read reaches a replica.
    ReadReplica(usize, ReplyContent),
    Read(Event),
}

struct Run<'a> {
    cluster: &'a Cluster,
    trial: Trial<'a>,
    now: Now,
    agenda: BTreeMap<(Now, usize), Task>,
    write: Write,
    holds: [Option<Bytes>; N],
    read: Option<Read>,
}

impl Run<'_> {
    fn until_answered(&mut self) -> bool {
        loop {
            let ((now, _), task) = self.agenda.pop_first().expect("a state machine without an answer has a task");
            self.now = now;
            match task {
                Task::Write(step, event) => {
                    let actions = self.write.on_event(step, event, now);
                    self.act_for_write(actions);
                }
                Task::Visible(replica, object) => self.holds[replica] = Some(object),
                Task::ReadReplica(replica, want) => self.read_replica(replica, want),
                Task::BeginRead | Task::Read(_) => {
                    if let Some(seen) = self.step_read(task) {
                        return seen;
                    }
                }
            }
        }
    }

    fn after(&mut self, delay_ms: f64, task: Task) {
        let at = self.now + Duration::from_secs_f64(delay_ms / 1e3);
        self.at(at, task);
    }

    /// Schedules a task. Tasks with the same time run in the order in which they were scheduled.
    fn at(&mut self, at: Now, task: Task) {
        let later = (0..).find(|&serial| !self.agenda.contains_key(&(at, serial)));
        self.agenda.insert((at, later.expect("the serial numbers are not used up")), task);
    }

    fn act_for_write(&mut self, actions: Actions) {
        for action in actions {
            match action {
                Action::UpdateHere { step, .. } => {
                    let updated = updated();
                    self.replicate(
                        self.trial.writer,
                        updated.object.clone(),
                        Task::Write(step, Event::Durable(Ok(()))),
                    );
                    self.after(0.0, Task::Write(step, Event::Updated(Ok(updated))));
                }
                Action::Send { step, to, request: ReplicaRequest::Merge { object, .. }, .. } => {
                    let event = Event::Reply { from: to, result: Ok(ReplicaReply::Merged) };
                    self.replicate(self.cluster.index(to), object, Task::Write(step, event));
                }
                Action::AnswerWrite(answer) => {
                    answer.expect("no operation fails in a trial");
                    self.after(self.trial.age_ms, Task::BeginRead);
                }
                Action::WakeAt(_) => {}
                other => unreachable!("unexpected action of an owner's write: {other:?}"),
            }
        }
    }

    fn replicate(&mut self, replica: usize, object: Bytes, acknowledged: Task) {
        let delays = self.trial.delays[replica];
        self.after(delays.write_ms, Task::Visible(replica, object));
        self.after(delays.write_ms + delays.ack_ms, acknowledged);
    }

    /// Runs a step of the read. Once the read is answered, returns whether it has seen the write.
    fn step_read(&mut self, task: Task) -> Option<bool> {
        let actions = match (task, &mut self.read) {
            (Task::Read(event), Some(read)) => read.on_event(event, self.now),
            _ => {
                let request = ReadRequest {
                    key: self.cluster.key.clone(),
                    n: self.cluster.n.into(),
                    r: ConsistencyLevel::Count(self.trial.r as u8),
                    quorum: QuorumKind::Strict,
                    at_least: None,
                    unsettled: None,
                    siblings_bytes_max: None,
                    deadline: DEADLINE,
                };
                let cluster = self.cluster;
                let (read, actions) = Read::start(request, &cluster.views[0], |_| None, &cluster.options, self.now);
                self.read = Some(read);
                actions
            }
        };
        actions.into_iter().find_map(|action| self.act_for_read(action))
    }

    fn act_for_read(&mut self, action: Action) -> Option<bool> {
        match action {
            Action::ReadHere { .. } => self.ask(0, ReplyContent::Object),
            Action::Send { to, request: ReplicaRequest::Read { want, .. }, .. } => {
                self.ask(self.cluster.index(to), want);
            }
            Action::AnswerRead(answer) => {
                let object = answer.expect("no operation fails in a trial").object;
                return Some(object.live(0).next().is_some());
            }
            Action::MayHedge { .. } => {
                let may = Event::MayHedge(self.trial.hedging == Hedging::Always);
                self.after(0.0, Task::Read(may));
            }
            Action::WakeAt(at) => self.at(at, Task::Read(Event::Wake)),
            // Repairs happen after the answer.
            _ => {}
        }
        None
    }

    fn ask(&mut self, replica: usize, want: ReplyContent) {
        self.after(self.trial.delays[replica].read_ms, Task::ReadReplica(replica, want));
    }

    fn read_replica(&mut self, replica: usize, want: ReplyContent) {
        let stored = self.holds[replica].clone().map_or(StoredKey::Missing, StoredKey::Found);
        let event = match replica {
            0 => Event::ReadHere(stored),
            other => {
                let value = ReplicaReply::Value(ReplicaValue::of(stored, want));
                Event::Reply { from: self.cluster.views[other].this(), result: Ok(value) }
            }
        };
        self.after(self.trial.delays[replica].answer_ms, Task::Read(event));
    }
}

fn change() -> Change {
    Change {
        context: None,
        blind: BlindPut::Overwrite,
        conflict: Conflict::Siblings,
        condition: None,
        value: Some(Bytes::from_static(b"red")),
        metadata: Metadata::default(),
        ttl: None,
        siblings_max: 100,
        edit: None,
        attempt: Default::default(),
        findings: Default::default(),
        further_versions: None,
        durability: Durability::Fsync,
    }
}

/// Returns the first write of the key.
fn updated() -> Updated {
    let dot = Dot { actor: ActorId(1), counter: 1 };
    let mut object = Object::default();
    let sibling = Sibling { dot, value: Some(Bytes::from_static(b"red")), metadata: Metadata::default() };
    object.update(&object.context.clone(), sibling);
    Updated {
        object: object.encode(),
        dot,
        context: object.context,
        siblings: 1,
        modified_us: 0,
        expires_us: 0,
        hinted: 0,
        has_counters: false,
        citations: Default::default(),
        is_replayed: false,
        base: None,
    }
}
