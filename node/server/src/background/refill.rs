//! Refills a disk that may have lost acknowledged writes (docs/internals/repair.md#refill).
//!
//! The store marks the affected partitions as *untrusted*, and their reads do not count towards a quorum. A partition
//! is trusted again after a round of anti-entropy with each of its other replicas, called its *sources*.
//! `lifecycle/join.rs` calls [`run`]. The state machine [`Refill`] says which rounds to run and when to trust, and this
//! file carries that out.
//!
//! Usually it goes like this. n1 has a new disk, and a partition's replicas are n1, n2 and n3. `Refill` asks for a
//! `Round` with n2 and one with n3, and says `Wait` while they run. When both have succeeded, it says `Trust`, and then
//! `Finished`.
//!
//! More rarely, a partition is trusted *partly* while a distant region is unreachable (A1). Suppose that it also has
//! the replicas n4 and n5, in that region. After the rounds with n2 and n3, n1 trusts the partition for the buckets
//! with an N of up to 3, because n4 and n5 store none of their keys.
//!
//! Two things happen before a partition is trusted:
//!
//! - If the replicas that have lost writes make up a quorum, a write that a change feed has delivered may be gone for
//!   good. A *gap* is then recorded in the feed, to tell its readers.
//! - Linearizable buckets elect new leaders. This node may have forgotten its promises in earlier elections, so its
//!   votes must not count before that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rondo_antientropy::Refill;
use rondo_antientropy::refill::NextStep;
use rondo_host::spawn_blocking;
use rondo_ring::{Epoch, NodeId, PartitionId, ReplicationFactor};
use rondo_simulation::{mutant, reached};
use rondo_storage::store::{DirectoryError, PartitionSyncStatus, Store};
use tokio::task::JoinSet;

use crate::background::anti_entropy::AntiEntropy;
use crate::catalogue::gaps::Loss;
use crate::time::Clock;

/// The pause before a partition is refilled again. That is needed if it has lost more data meanwhile, or if a damaged
/// storage engine that was moved aside has not been read yet.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// For each partition, the sources that may have lost writes too: their `PartitionSyncStatus` is not `Complete`.
type IncompleteSources = BTreeMap<PartitionId, BTreeSet<NodeId>>;

/// A round that has ended.
struct EndedRound {
    source: NodeId,
    partitions: Vec<PartitionId>,
    /// How complete the source's own data is. `None` if the round failed.
    source_status: Option<PartitionSyncStatus>,
}

/// Refills until every partition is trusted. Returns how many were untrusted at the start.
pub(crate) async fn run(
    store: &Arc<Store>,
    anti_entropy: &Arc<AntiEntropy>,
    clock: Clock,
) -> Result<usize, DirectoryError> {
    let partitions = store.recovery().untrusted().len();
    if partitions == 0 {
        return Ok(0);
    }
    if mutant("never refills") {
        return Ok(0);
    }

    tracing::warn!(partitions, "this disk may have lost acknowledged writes; refilling it from the other replicas");
    loop {
        refill_once(store, anti_entropy, clock).await?;
        if store.recovery().untrusted().is_empty() {
            break;
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }

    tracing::info!(partitions, "refilled");
    for _ in 0..partitions {
        reached("partitions refilled");
    }
    Ok(partitions)
}

/// Runs one [`Refill`]. It may leave partitions untrusted, in which case [`run`] calls it again.
///
/// Dropping this future ends its rounds, but the rows that they have merged stay.
async fn refill_once(store: &Arc<Store>, anti_entropy: &Arc<AntiEntropy>, clock: Clock) -> Result<(), DirectoryError> {
    // `None` until this node serves requests.
    let Some(mut refill) = anti_entropy.pending_refill() else { return Ok(()) };
    let mut rounds = JoinSet::new();
    let mut followed_epoch = Epoch(0);
    let mut store_checked_at = clock.now();
    let mut incomplete = IncompleteSources::new();

    loop {
        // A rare case, in which the refill must wait (G26):
        //
        // 1. This node votes for a topology of epoch 8, and is then restored from an older disk.
        // 2. It has forgotten that vote, and helps to decide a different topology of epoch 8.
        // 3. The members now disagree on the replicas. Once refilled, this node could complete a quorum for one group
        //    while the other group has a quorum too.
        //
        // The voters' next decision leaves a single topology. Until then, `run` keeps calling this function.
        if anti_entropy.may_have_forked() {
            reached("refills that waited for one topology");
            return Ok(());
        }

        // Once a second, look for partitions that have lost data during this refill. They join it, so that they need
        // not wait until it ends.
        let awaits_earlier_refills = mutant("awaits earlier refills");
        if let Some(view) = anti_entropy.view()
            && clock.now() >= store_checked_at + RETRY_AFTER
            && !awaits_earlier_refills
        {
            store_checked_at = clock.now();
            // If a partly trusted partition loses further rows, the store withdraws that trust, and its rounds must be
            // repeated. So the refill forgets it here, and gets it back in the next line as a new partition.
            refill.confirm_partial_trust(&store.recovery().partly_trusted());
            // `n_max` is the largest N of any bucket, which determines the sources.
            refill.add_untrusted_partitions(store.recovery().untrusted(), &view, anti_entropy.n_max());
        }
        // Tell the refill about moved partitions and lost members, if the epoch has changed.
        anti_entropy.follow_topology(&mut refill, &mut followed_epoch);

        match refill.next(clock.now()) {
            NextStep::Round(source, partitions) => {
                rounds.spawn(rondo_host::task(run_round(anti_entropy.clone(), source, partitions)));
            }
            NextStep::Trust(partitions, worst_source_status) => {
                // `u8::MAX` covers buckets of every N.
                note_feed_gaps(store, anti_entropy, &partitions, u8::MAX, &incomplete).await;
                incomplete.retain(|partition, _| !partitions.contains(partition));
                trust(store, anti_entropy, &partitions, worst_source_status).await?;
            }
            NextStep::TrustPartly(partitions, n) => {
                note_feed_gaps(store, anti_entropy, &partitions, n.get(), &incomplete).await;
                // This may fail for some partitions. `confirm_partial_trust` then drops them from the refill, so that
                // they begin again at the next look at the store.
                trust_partly(store, anti_entropy, &partitions, n).await;
                refill.confirm_partial_trust(&store.recovery().partly_trusted());
                reached("partitions trusted in part");
            }
            NextStep::Wait(until) => tokio::select! {
                biased;
                Some(ended) = rounds.join_next() => {
                    let round = ended.expect("invariant: a round runs to its end");
                    on_round_ended(round, &mut refill, &mut incomplete, clock);
                }
                () = tokio::time::sleep_until(clock.instant(until)) => {}
            },
            NextStep::Finished => return Ok(()),
        }
    }
}

async fn run_round(anti_entropy: Arc<AntiEntropy>, source: NodeId, partitions: Vec<PartitionId>) -> EndedRound {
    let source_status = anti_entropy.refill_from(source, partitions.clone()).await;
    EndedRound { source, partitions, source_status }
}

fn on_round_ended(round: EndedRound, refill: &mut Refill, incomplete: &mut IncompleteSources, clock: Clock) {
    let EndedRound { source, partitions, source_status } = round;

    let source_has_lost_writes = source_status.is_some_and(|status| status != PartitionSyncStatus::Complete);
    if source_has_lost_writes {
        for &partition in &partitions {
            incomplete.entry(partition).or_default().insert(source);
        }
    }

    refill.on_round_ended(source, &partitions, source_status, clock.now());
}

/// Records a gap in the change feed of each bucket, with an N of up to `n_max`, in which the replicas that have lost
/// writes make up a quorum. This must come before the partitions are trusted, because their reads may then show an
/// earlier state than the feed has delivered.
async fn note_feed_gaps(
    store: &Arc<Store>,
    anti_entropy: &AntiEntropy,
    partitions: &[PartitionId],
    n_max: u8,
    incomplete: &IncompleteSources,
) {
    let Some(view) = anti_entropy.view() else { return };
    let partly_trusted = store.recovery().partly_trusted();

    let mut losses = Vec::new();
    for &partition in partitions {
        // The nodes that have lost writes in this partition.
        let mut disks = Vec::new();
        if let Some(sources) = incomplete.get(&partition) {
            disks.extend(sources);
        }
        disks.push(view.this());

        // `replicas` is a range of replication factors, and only the buckets with such an N are checked. If the
        // partition was trusted partly up to N=3, those buckets were checked then, and the range begins at 4.
        let n_trusted = partly_trusted.get(&partition).copied().unwrap_or(0);
        let replicas = usize::from(n_trusted) + 1..=usize::from(n_max);

        losses.push(Loss { partition, disks, replicas });
    }

    let store = store.clone();
    let buckets = anti_entropy.buckets.clone();
    let noting = spawn_blocking(move || buckets.note_losses(view.topology(), &losses, &store));
    noting.await.expect("invariant: the store does not panic and is not cancelled");
}

/// Durably marks refilled partitions as trusted. Those whose linearizable buckets cannot elect a leader stay untrusted.
///
/// `worst_source_status` says how complete the least complete source was. Unless it is `Complete`, some writes may be
/// lost on every replica. The store may also keep a partition untrusted, for example if it has lost more data
/// meanwhile.
async fn trust(
    store: &Arc<Store>,
    anti_entropy: &AntiEntropy,
    partitions: &[PartitionId],
    worst_source_status: PartitionSyncStatus,
) -> Result<(), DirectoryError> {
    // `ready` has the partitions whose elections have succeeded. In the others, some replica did not respond.
    let ready = anti_entropy.elect_after_refill(partitions, anti_entropy.n_max()).await;

    let store = store.clone();
    let trusting = spawn_blocking(move || store.recovery().trust(&ready, worst_source_status));
    trusting.await.expect("invariant: the store does not panic and is not cancelled")
}

/// Like [`trust`], but only for the buckets with an N of up to `n`.
async fn trust_partly(
    store: &Arc<Store>,
    anti_entropy: &AntiEntropy,
    partitions: &[PartitionId],
    n: ReplicationFactor,
) {
    let ready = anti_entropy.elect_after_refill(partitions, n).await;

    // This blocks while another change to the trusted partitions is being written to disk.
    let store = store.clone();
    let trusting = spawn_blocking(move || store.recovery().trust_partly(&ready, n));
    trusting.await.expect("invariant: the store does not panic and is not cancelled");
}
