//! Membership and failure detection: which nodes are in the cluster, which of them are alive, and what its voters have
//! decided.
//!
//! The crate consists of state machines that do no I/O. Time, randomness and messages arrive as arguments, and the
//! caller in `node/server/src/membership` sends the requests and stores the state that the machines return.
//!
//! # Where to start reading
//!
//! - `src/bootstrap.rs` forms a new cluster ([`Bootstrap`]), and `src/bootstrap/join.rs` joins an existing one.
//! - `src/gossip.rs` reports which members are up, suspect or down ([`Gossip`]).
//! - `src/health.rs` reports which nodes have stalled, and whether this one can write.
//! - `src/consensus/decisions.rs` decides each topology by Paxos, from the reports of the members
//!   (`src/consensus/decisions/reports.rs`).
//! - `src/consensus/catalogue.rs` decides each edit of a bucket or an access token.
//! - `src/upgrade.rs` raises the cluster version.
//!
//! [`Gossip`] combines push-pull gossip (Demers et al., 1987), the probes of SWIM (Das et al., 2002), which carry the
//! gossip, Lifeguard's local health (Dadgar et al., 2018), and the φ failure detector of Hayashibara et al. (2004).
//! `docs/internals/gossip.md` describes the protocol and has measurements.
//!
//! The modules are layered, and each uses only those before it: `records` (what gossip spreads), `consensus` (what the
//! voters decide), `message` (the wire format), `health`, and then `gossip`, `bootstrap` and `upgrade`.
//!
//! # Invariants
//!
//! [`bootstrap`] forms the cluster, and [`gossip`] tracks its members. Each member publishes a *record* with its
//! address, and a *stamp* orders the records of one member. The *registry* is the gossiped map of bucket properties and
//! access tokens that clusters use until they have a catalogue.
//!
//! - **G1** A node accepts one bootstrap proposal at a time, durably. Only the proposer can release it from that
//!   proposal. So of two proposals that share a member, at most one is ever committed.
//! - **G2** A bootstrap proposal is committed only after all of its members have accepted it.
//! - **G3** A node that has heard of an existing cluster never bootstraps another. To hear of one, it asks its seeds
//!   first. Members also announce their cluster to any process that runs at the address of an absent member.
//! - **G4** A node is identified by its id, not by its address: a record with a higher stamp replaces the address.
//! - **G5** The registry converges: the highest version of an entry wins on every node, in any order of messages.
//! - **G6** Everything is bounded: bootstrap candidates, members, entries, messages, probes.
//! - **G7** The member table converges, in any order of messages. A node's own record overrides what others report.
//! - **G8** A node is marked down only if at least two nodes, its *accusers*, could not reach it. If the nodes that can
//!   probe it are in several zones, the accusers must be in several zones too. If no other node can be asked, the node
//!   is down only in the view of the one node that could not reach it.
//! - **G9** Time during which this node was paused does not count as silence of the other nodes.
//! - **G10** An empty node becomes a member by a decision of the voters. It replaces another member only if that member
//!   has the same name and is down.
//! - **G11** If several processes have one node id, the one that started last is the member, and the others exit. A
//!   process that reaches a live process with its id does not start at all (`node/server/src/lifecycle/copies.rs`).
//!
//! [`decisions`] changes the topology. The decided topologies form a *chain*: each names the voters that decide the
//! next one, by Paxos. Two failures go beyond what Paxos tolerates:
//!
//! - A node that was restored from an old copy of its disk may have forgotten how it voted. It *lacks votes*, and could
//!   break a Paxos promise if it voted again.
//! - A majority of the voters may be lost for good, or lack votes. A *recovery* then decides the next topology without
//!   that majority. It needs the agreement of all remaining members, its *survivors*. Each topology has a *count* of
//!   the recoveries so far, and one with a higher count overrides all with a lower one.
//!
//! For example, the voters of topology 7 are A, B and C. Normally any two of them decide topology 8. If A and B are
//! destroyed, an operator starts a recovery, and C decides topology 8 together with all other remaining members.
//!
//! In the invariants of the chain, a *value* is what one round of Paxos decides, here a topology:
//!
//! - **G12** A decided value has at most one successor, which a majority of the voters named in the value decides.
//! - **G13** A decided value is never lost. Every later value descends from it.
//! - **G14** A node that may lack votes does not vote until it has learnt a value that was decided after it started.
//!   Its forgotten votes cannot concern any later decision. If most voters are waiting like this, no such value can be
//!   decided. All members together then decide one, in a recovery in which every member is a survivor.
//! - **G15** If a majority of the voters is alive and the network is calm, a proposal ends after a bounded number of
//!   round trips.
//! - **G16** An operator's recovery takes effect only after all of its survivors have agreed. A survivor abandons its
//!   own proposal when it agrees. If two recoveries with the same count have a common survivor, at most one takes
//!   effect. If they have none, both may, and the two resulting clusters reject each other.
//! - **G17** One voter, the *driver*, proposes the topologies that move partitions. It knows only what the members
//!   report to it, so any voter can replace it.
//!
//! [`upgrade`] raises the cluster version. Each member first *pledges* not to go back to a release that lacks the new
//! version, and the voters then decide a topology with that version:
//!
//! - **G18** Every member's release supports the cluster version. The version rises only after each member has
//!   *pledged*, durably, to run no earlier release. A node whose release does not support it is not admitted.
//! - **G19** While a member puts the upgrade on hold, only an operator can raise the cluster version.
//! - **G20** A pledge ends with the next decided topology. If the attempt to raise the version fails, there may be no
//!   such topology, so a member that has pledged proposes an unchanged one. Members can then be downgraded again.
//!
//! [`catalogue`] decides on bucket properties and access tokens in a second chain, whose values are called *editions*.
//! An *entry* is one bucket's properties or one token, and an *edit* changes the entries.
//!
//! - **G21** An edit is applied at most once, to the latest decided entries. It is acknowledged only after a majority
//!   of the voters has it.
//! - **G22** A node has all entries of the edition that it knows. So a majority has everything that was decided.
//! - **G23** When the topology gets new voters, the catalogue changes to the same voters. A recovery of the topology is
//!   complete only once that has happened. If most of the catalogue's voters have forgotten votes (G14), the catalogue
//!   has a recovery of its own, with the agreement of all members.
//! - **G24** In an upgrade, the catalogue replaces the gossiped registry only after it has imported every member's
//!   copy.
//!
//! The next two invariants cover a rare exception to G12 and G13, in either chain. Suppose that the chain has reached
//! value 9, and most voters are restored from disks that end at 7. If they do not learn that their disks are old, they
//! decide a second value 8. The chain then has two *branches*: the first 8 and 9, and the second 8.
//!
//! - **G25** If the catalogue's chain branches, all members end up with the entries of one branch. But two kinds of
//!   change survive from both (`node/server/src/catalogue/amendments.rs`): a revoked token stays revoked, and a bucket
//!   keeps its highest *generation*, a number that rises with each change of its mode. The branches never use one
//!   generation for different modes.
//! - **G26** If the topology's chain branches, the branch with the higher epoch wins. A member that has joined only in
//!   the losing branch sends its rows to all their replicas, and then restarts as a new node
//!   (`node/server/src/membership/leave.rs`). The restored disks are refilled only after the next decision, because
//!   only then do all members have the same topology.
//! - **G27** A node that joins serves requests only once it has a member's catalogue, however long that takes. Until
//!   then it sends its own empty catalogue to no other node.
//!
//! [`health`] evaluates this node and its peers:
//!
//! - **G28** One function decides whether this node can write. If the node cannot write for five seconds, the health
//!   verdict includes a finding that names the cause.
//! - **G29** A network path that loses large packets counts as cut, in both directions, until large packets pass again.

pub mod bootstrap;
mod consensus;
pub mod gossip;
pub mod health;
pub mod message;
mod records;
pub mod upgrade;

pub use bootstrap::{Bootstrap, BootstrapRecord, BootstrapState};
pub use consensus::{catalogue, decisions};
pub use gossip::{Gossip, arrivals, local_health, members, options};
pub use members::Members;
pub use message::{Exchange, Message, MessageError, ProbeReport};
pub use node_info::{NodeInfo, RecordVersion};
pub use options::GossipOptions;
pub use records::{node_info, registry, update};
pub use registry::{Entry, EntryVersion, Registry};
pub use update::Update;
