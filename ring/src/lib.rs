//! Placement: which nodes own a key. Pure functions without I/O, clock or randomness.
//!
//! The token space is cut into Q equal partitions. An explicit, epoch-numbered [`Layout`] names the ordered replicas of
//! each partition (Dynamo, SOSP 2007, section 6.2, strategy 3). A [`View`] adds the liveness of each member; it is all
//! that the coordinator sees of the membership. `docs/internals/ring.md` explains the assignment function.
//!
//! A [`Topology`] names the members and moves partitions from one layout to the next, while requests go on. Each
//! topology is decided by the voters of the one before (Lamport, Malkhi and Zhou, *Reconfiguring a State Machine*,
//! 2010).
//!
//! [`Random`] has nothing to do with placement. It is here because every crate uses this one.
//!
//! # Invariants
//! They hold for every layout, founding or successor, and for every N from 1 to 9:
//!
//! - **R1** Each partition has min(N, members) replicas, all distinct nodes.
//! - **R2** Replicas are in distinct zones if there are at least N zones (or as many zones as replicas, while there are
//!   fewer members than N). With fewer zones, replicas are spread as evenly as the zone sizes allow: let k be the
//!   greatest number with Σ min(size, k) ≤ min(N, members). Then a zone has min(size, k) or min(size, k + 1) of each
//!   partition's replicas.
//! - **R3** Each node owns its share, rounded up or down to a whole number. Shares are proportional to weight, except
//!   that no node owns a partition twice and no zone leaves its bounds of R2. What such a limit cuts off is spread over
//!   the other nodes by weight.
//! - **R4** Each node is the first replica in 1/width of its partitions, rounded up or down, where width is min(N,
//!   members). The first k replicas of a partition are in as many zones as possible, for every k, because a bucket with a
//!   smaller N uses only those.
//! - **R5** A change of members moves few replicas. If nothing changes, nothing moves. If all nodes have equal weight
//!   and are in one zone, or each in its own, a join or leave moves only the share of that node. Otherwise the number
//!   of copies is close to the least possible (tested: at most 1.5 times that, plus one partition per member).
//! - **R6** A founding layout depends only on the set of members, Q and N. A successor depends only on its predecessor
//!   and the set of members. So every node computes the same layout.
//! - **R7** Few pairs of nodes share a partition. In a founding layout with N = 3 and more than 4 N equal nodes, a node
//!   shares partitions with at most 12 others, its neighbours. Where R3 and R5 leave a choice, a successor adds as few
//!   neighbours as possible.
//! - **R8** A preference list has min(members, 12) distinct nodes: the replicas, then fallbacks. Each fallback is in a
//!   zone that is least represented in the list so far.
//! - **R9** With regions, a row has the first N [`Places`] for which there are members. R1 to R7 hold within each region, and
//!   a change in one region moves nothing in another while all places are filled. Fallbacks come in turn from the regions of the row.
//! - **R10** The keys of a [`KeyGroup`] are in one partition, for every Q.
//!
//! The following hold for every topology:
//!
//! - **T1** 1, 3 or 5 normal members are voters, in as many zones as possible. A voter that leaves or is lost is
//!   replaced by the same decision. One that is only down stays. Of two regions, the first has all voters if it has three
//!   members. Of more regions, none has a majority. While data moves between regions, the voters stay in theirs.
//! - **T2** With R + W > N, a read finds every acknowledged write, in buckets of every N, also while partitions move
//!   and nodes use topologies of different ages. The replicas that a read asks are always a set that writes need, both
//!   in its own topology and in the ones before and after. Replicas refuse operations that were planned with a topology
//!   too old or too new for them.
//! - **T3** Replicas change only through the phases `Filling` and `Filled`. If the ordered replicas of a partition are the
//!   same in both layouts, its phase and its fence do not change. Only a recovery and a resize raise all fences.
//! - **T4** `Filling` ends when every receiver is complete, and `Filled` when every source has installed it. A move
//!   waits for no other node.
//! - **T5** At most 128 partitions with the same receiver are in `Filling`. A node copies only buckets in which it was no
//!   replica, and those whose number of replicas changes.
//! - **T6** Moves end if the nodes that they need are up. Then there is one layout, with R1 to R8, and every member is
//!   normal.
//! - **T7** The next topology depends only on the present one and the facts.
//! - **T8** A change that leaves fewer than N members with data is refused. Only a dead member may go while a resize lowers N.
//!   Only a recovery gives up a majority of the replicas of a partition.
//! - **T9** A resize changes the N of a bucket through the same phases. Whenever the number of replicas changes, every
//!   receiver copies from every old replica. The next resize begins after the former replicas have removed their rows. A resize
//!   can be taken back until a partition is `Filled`. That of the default N moves every bucket that began with the default, known
//!   or not, unless the topology names it.
//! - **T10** All members have a region, or none. A region with places has a normal member. T2 also holds for majorities within a
//!   region, whatever happens to the places.
//! - **T11** The replacement of a lost member waits for a later region only in the buckets that have replicas there. Its reads of
//!   those do not count until then.
//! - **T12** From cluster version 9 on, the decision that gives up a majority of a partition's replicas also records that loss,
//!   for each N. So no node can use their successors without knowing of it.
//!
//! # Code map
//! - `src/assign.rs` assigns replicas to partitions. `src/regions.rs` and `src/blocks.rs` divide them among regions.
//! - `src/topology/advance.rs` computes the next topology. The other files in `src/topology/` choose the voters, change
//!   N or the regions, and record the losses of a recovery.
//! - `src/key_group.rs` keeps a group of keys in one partition.
//! - `src/capacity.rs` computes where a new node helps, for the status and for autoscaling.
//! - `src/cluster_version.rs` says which formats and features the members may use.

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
pub use regions::Places;
pub use rondo_simulation::{self as simulation, Random};
pub use topology::{Compatibility, FirstN, Phase, Placement, Replication, Topology, TopologyMember};
pub use view::{Liveness, Measurements, Responsiveness, View};
