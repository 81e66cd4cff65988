//! Decides which nodes store a key, and how data moves when the members change. The crate consists of pure functions,
//! without I/O, clock or randomness.
//!
//! Read these three types first, in this order:
//!
//! 1. A [`Layout`] lists the replicas of each partition, in order. A key hashes to a token, and the token space is cut
//!    into Q equal partitions (Dynamo, SOSP 2007, section 6.2, strategy 3).
//! 2. A [`Topology`] names the members, and moves partitions from one layout to the next while requests continue. Each
//!    topology is decided by the voters of the one before (Lamport, Malkhi and Zhou, *Reconfiguring a State Machine*,
//!    2010).
//! 3. A [`View`] adds the liveness of each member. It is all that the coordinator sees of the membership.
//!
//! `docs/internals/ring.md` explains the algorithms, with measurements. [`Random`] has nothing to do with placement. It
//! is exported here because every crate depends on this one.
//!
//! # Code map
//! - `src/assign.rs` assigns replicas to partitions. `src/regions.rs` and `src/blocks.rs` divide them among regions.
//! - `src/topology/advance.rs` computes the next topology. The other files in `src/topology/` choose the voters, change
//!   N or the regions, and record the losses of a recovery.
//! - `src/key_group.rs` keeps a group of keys in one partition.
//! - `src/capacity.rs` computes where a new node helps, for the status and for autoscaling.
//! - `src/cluster_version.rs` says which formats and features the members may use.
//!
//! # Invariants of layouts
//! These hold for a cluster's initial layout and for every *successor*, the layout computed from it after a change of
//! members, with every N from 1 to 9. A *row* lists the replicas of one partition, and a node's *share* is the number
//! of partitions that it should store. For example, with Q = 4, N = 3 and four equal nodes, each share is 3:
//!
//! ```text
//! partition 0   a b c
//! partition 1   b c d
//! partition 2   c d a
//! partition 3   d a b
//! ```
//!
//! - **R1** Each partition has min(N, members) replicas, all distinct nodes.
//! - **R2** Replicas are in distinct zones if there are at least N zones (or as many zones as replicas, while there are
//!   fewer members than N). With fewer zones, replicas are spread as evenly as the zone sizes allow. With N = 3 and two
//!   zones, for example, each has one or two of a partition's replicas. In general, let k be the greatest number with Σ
//!   min(size, k) ≤ min(N, members), summed over the zones. Then a zone has min(size, k) or min(size, k + 1).
//! - **R3** Each node stores its share, rounded up or down to a whole number. Shares are proportional to weight, except
//!   that no node stores a partition twice and no zone leaves its bounds of R2. What such a limit cuts off is spread
//!   over the other nodes by weight.
//! - **R4** Each node is the first replica in 1/width of its partitions, rounded up or down, where width is min(N,
//!   members). The first k replicas of a partition are in as many zones as possible, for every k, because a bucket with
//!   a smaller N uses only those.
//! - **R5** A change of members moves few replicas. If nothing changes, nothing moves. If all nodes have equal weight
//!   and are in one zone, or each in its own, a join or leave moves only the share of that node. Otherwise the number
//!   of copies is close to the least possible (tested: at most 1.5 times that, plus one partition per member).
//! - **R6** An initial layout depends only on the set of members, Q and N. A successor depends only on its predecessor
//!   and the set of members. So every node computes the same layout.
//! - **R7** Few pairs of nodes share a partition. In an initial layout with N = 3 and more than 4 N equal nodes, a node
//!   shares partitions with at most 12 others, its neighbours. Where R3 and R5 leave a choice, a successor adds as few
//!   neighbours as possible.
//! - **R8** A preference list has min(members, 12) distinct nodes: the replicas, then fallbacks. Each fallback is in a
//!   zone that is least represented in the list so far.
//! - **R9** With regions, each position in a row belongs to a region: `eu=3, us=2` gives five [slots](ReplicaSlots). A
//!   row has the first N slots for which there are members. R1 to R7 hold within each region, and a change in one
//!   region moves nothing in another while all slots are filled. Fallbacks come in turn from the regions of the row.
//! - **R10** The keys of a [`KeyGroup`] are in one partition, for every Q.
//!
//! # Invariants of topologies
//! A partition that moves passes through four [phases](Phase). Suppose that d replaces c among the replicas a, b, c. d
//! is then a *receiver*, which copies the data from old replicas, its *sources*:
//!
//! ```text
//! phase     reads ask   writes need a quorum of    meanwhile
//! Old       a b c       a b c
//! Filling   a b c       a b c, and also of a b d   d copies the data
//! Filled    a b d       a b c, and also of a b d   the sources install (begin to use) this topology
//! New       a b d       a b d
//! ```
//!
//! A partition's *fence* is the epoch that last changed who serves it. Replicas refuse a request whose coordinator
//! chose them from an earlier topology. A *resize* changes the N of a bucket. A *recovery* continues a cluster that has
//! lost its voters, without their decision. A member is *normal* unless it is leaving or was declared lost.
//!
//! - **T1** 1, 3 or 5 normal members are voters, in as many zones as possible. A voter that leaves or is lost is
//!   replaced by the same decision. One that is only down stays. With two regions, the first has all voters if it has
//!   three members. With more regions, none has a majority. While data moves between regions, the voters stay in the
//!   regions where they are.
//! - **T2** With R + W > N, a read finds every acknowledged write, in buckets of every N, also while partitions move
//!   and nodes use topologies of different ages. In the table above, the set that reads ask in one phase is a set that
//!   writes need in that phase, and in the ones before and after it. Replicas refuse operations that were planned with
//!   a topology too old or too new for them.
//! - **T3** Replicas change only through the phases `Filling` and `Filled`. If the ordered replicas of a partition are
//!   the same in both layouts, its phase and its fence do not change. Only a recovery and a resize raise all fences.
//! - **T4** `Filling` ends when every receiver has a complete copy, and `Filled` when every source has installed that
//!   phase. A move waits for no other node.
//! - **T5** At most 128 partitions with the same receiver are in `Filling`. A node copies only the buckets of which it
//!   was not a replica, and those whose number of replicas changes.
//! - **T6** Moves end if the nodes that they need are up. Then there is one layout, which satisfies R1 to R8, and every
//!   member is normal.
//! - **T7** The next topology depends only on the present one and the [facts](topology::TopologyFacts) that members
//!   report.
//! - **T8** A change that leaves fewer than N members with data is refused. While a resize lowers N, only a dead member
//!   may go. Only a recovery gives up a majority of the replicas of a partition.
//! - **T9** A resize changes the N of a bucket through the same phases. Whenever the number of replicas changes, every
//!   receiver copies from every old replica. The next resize begins after the former replicas have removed their data.
//!   A resize can be withdrawn until a partition is `Filled`. A resize of the default N moves every bucket that began
//!   with the default, whether or not the voters know the bucket, unless the topology has an entry for that bucket.
//! - **T10** All members have a region, or none has. A region with replica slots has a normal member. T2 also holds for
//!   majorities within a region, however the slots change.
//! - **T11** The replacement of a lost member waits for a region with later slots only in the buckets that have
//!   replicas there. With `eu=3, us=3` and `us` cut off, a replacement in `eu` is completed for the buckets with an N
//!   up to 3. Until it has copied from `us`, its responses to reads of the other buckets do not count.
//! - **T12** From cluster version 9 on, the decision that gives up a majority of a partition's replicas also records
//!   that loss, for each N. So no node can use the new replicas without knowing of the loss.

mod assign;
mod balance;
mod blocks;
pub mod capacity;
pub mod cluster_version;
pub mod ids;
mod key_group;
pub mod layout;
mod order;
mod partition_set;
mod preference;
pub mod regions;
mod share;
mod table;
pub mod topology;
pub mod view;

pub use cluster_version::ClusterVersion;
pub use ids::{Epoch, NodeId, PartitionCount, PartitionId, ReplicationFactor, Token};
pub use key_group::KeyGroup;
pub use layout::{Layout, LayoutError, Member, Move};
pub use partition_set::PartitionSet;
pub use regions::ReplicaSlots;
pub use rondo_simulation::{self as simulation, Random};
pub use topology::{Compatibility, FirstN, Phase, Placement, Replication, Topology, TopologyMember};
pub use view::{Liveness, Measurements, Responsiveness, View};
