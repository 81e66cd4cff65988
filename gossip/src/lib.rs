//! Membership and failure detection: which nodes are in the cluster, and which of them are alive. The state machines do
//! no I/O: time, randomness and messages arrive as arguments.
//!
//! [`Bootstrap`] forms the cluster, or joins it. [`Gossip`] keeps its nodes informed about each other. It combines
//! push-pull gossip (Demers et al., 1987), the probes of SWIM (Das et al., 2002), which carry the gossip, Lifeguard's local
//! health (Dadgar et al., 2018), and the φ failure detector of Hayashibara et al. (2004). `docs/internals/gossip.md` describes the
//! protocol and has measurements.
//!
//! A folder uses only those before it: `records`, `consensus` (what the voters decide), `message` (the wire format),
//! `health` (the verdict on slow and sick nodes), and then `gossip` (failure detection and news), `bootstrap` (the founding)
//! and `upgrade`.
//!
//! - **G1** A node accepts one founding at a time, durably. Only the node that proposed the founding can release it. So
//!   of two foundings that share a member, at most one is ever committed.
//! - **G2** A founding is committed only after all of its members have accepted it.
//! - **G3** A node that has heard of a formed cluster never founds another. It asks its seeds first, and members tell
//!   the process at the address of an absent one.
//! - **G4** A node is identified by its id, not by its address: a record with a higher stamp replaces the address.
//! - **G5** The registry converges: the highest version of an entry wins on every node, in any order of messages.
//! - **G6** Everything is bounded: candidates, members, entries, messages, probes.
//! - **G7** The table of members converges, in any order of messages. A node's own record overrides what others report.
//! - **G8** A node is marked down only if at least two nodes, its accusers, could not reach it. If the nodes that are
//!   able to tell are in several zones, so are the accusers. If no other node can be asked, the node is down only for
//!   the one that could not reach it.
//! - **G9** A pause of this node is not silence of the other nodes: time that it did not observe is not counted.
//! - **G10** An empty node becomes a member by a decision of the voters. It takes the place of another member only if that
//!   one has the same name and is down.
//! - **G11** Of several processes with one node id, the one with the newest start is the member. The others end. A process
//!   that reaches a living one with its id does not start at all (`node/server/src/lifecycle/copies.rs`).
//!
//! [`decisions`] has the chain of decisions that changes the topology of a cluster:
//!
//! - **G12** A decided value has at most one successor. A majority of the voters named in the value decides it.
//! - **G13** A decided value is never lost. Every later one follows it.
//! - **G14** A node whose disk may lack votes does not vote until it has learnt a value that was decided since it started.
//!   If most voters are in that state, all members together decide one, as a recovery that gives up no member.
//! - **G15** If a majority of the voters is alive and the network is calm, a proposal ends after a bounded number of round
//!   trips.
//! - **G16** An operator's recovery takes effect only after all named survivors have agreed. Of two recoveries with the
//!   same count and a common survivor, at most one takes effect. Without a common survivor, the two refuse each other.
//!   A survivor ends its own ballot when it agrees.
//! - **G17** One voter drives the moves. It knows only what the members report to it, so any voter can take its place.
//!
//! [`upgrade`] raises the cluster version:
//!
//! - **G18** Every member knows the cluster version. It rises only after each has pledged, durably, to run no earlier
//!   release. A node that does not know it is not admitted.
//! - **G19** While a member holds the cluster version, only an operator raises it.
//! - **G20** A pledge ends with the next decision, and a member that has pledged brings one about. So the way back is open
//!   again after an attempt that has failed.
//!
//! [`catalogue`] decides on bucket properties and access tokens:
//!
//! - **G21** An edit is applied at most once, to the latest decided entries. It is acknowledged only after a majority of
//!   the voters has it.
//! - **G22** A node has all entries of the edition that it knows. So a majority has everything that was decided.
//! - **G23** The voters of the catalogue follow those of the topology, also through a recovery, which ends only then.
//!   The catalogue also recovers, with the agreement of all members, if most of its voters lack votes (G14).
//! - **G24** The catalogue replaces the registries only after it has the entries of every member.
//! - **G25** If most voters get old disks and no member tells them, the chain branches. All members end with the entries of one
//!   branch, and with the generations and revocations of both (`node/server/src/catalogue/amendments.rs`).
//!   No generation stands for two modes.
//! - **G26** The topology can branch in the same way, and the higher epoch wins. A member that has joined only in the other
//!   branch hands its rows to all their replicas before it begins anew (`node/server/src/membership/leave.rs`). The old disks are refilled only
//!   after the next decision, which leaves one topology.
//! - **G27** A node that joins serves only once it has the catalogue of a member, however long that takes. Until then it tells its
//!   empty one to no other node.
//!
//! [`health`] judges this node and its peers:
//!
//! - **G28** One function decides whether this node can write. If it cannot for five seconds, the verdict has a finding with the cause.
//! - **G29** A path that loses large packets counts as cut, in both directions, until large packets pass again.
//!
//! # Code map
//! - `src/bootstrap.rs` forms a cluster, and `src/bootstrap/join.rs` joins an existing one.
//! - `src/gossip.rs` reports which members are up, suspect or down.
//! - `src/health.rs` reports which nodes have stalled, and whether this one can write.
//! - `src/consensus/decisions.rs` decides each topology from the members' reports
//!   (`src/consensus/decisions/reports.rs`).
//! - `src/consensus/catalogue.rs` decides each edit of a bucket or an access token.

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
pub use node_info::{NodeInfo, Stamp};
pub use options::GossipOptions;
pub use records::{node_info, registry, update};
pub use registry::{Entry, EntryVersion, Registry};
pub use update::Update;
