//! Drives a refill (docs/decisions/0005-refill-before-voting.md): rounds of anti-entropy with the other replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rondo_antientropy::refill::NextStep;
use rondo_host::spawn_blocking;
use rondo_ring::{Epoch, NodeId, PartitionId};
use rondo_simulation::{mutant, reached};
use rondo_storage::store::{DirectoryError, PartitionSyncStatus, Store};
use tokio::task::JoinSet;

use crate::background::anti_entropy::AntiEntropy;
use crate::catalogue::gaps::Loss;
use crate::time::Clock;

/// Pause before a partition is refilled again. That is needed if it has lost something meanwhile, or if an engine that
/// was moved aside has yet to be read.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// For each partition, the sources that have lost writes too.
type IncompleteSources = BTreeMap<PartitionId, BTreeSet<NodeId>>;

/// Refills until every partition is trusted. Returns how many were not.
pub(crate) async fn run(
    store: &Arc<Store>,
    anti_entropy: &Arc<AntiEntropy>,
    clock: Clock,
) -> Result<usize, DirectoryError> {
    let partitions = store.recovery().untrusted().len();
    if partitions == 0 || mutant("never refills") {
        return Ok(0);
    }
    tracing::warn!(partitions, "this disk may have lost acknowledged writes; refilling it from the other replicas");
    loop {
        pass(store, anti_entropy, clock).await?;
        if store.recovery().untrusted().is_empty() {
            tracing::info!(partitions, "refilled");
            (0..partitions).for_each(|_| reached("partitions refilled"));
            return Ok(partitions);
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

/// Refills what is untrusted. Dropping it ends its rounds; the rows they have merged stay.
async fn pass(store: &Arc<Store>, anti_entropy: &Arc<AntiEntropy>, clock: Clock) -> Result<(), DirectoryError> {
    let Some(mut refill) = anti_entropy.pending_refill() else { return Ok(()) };
    let (mut rounds, mut known) = (JoinSet::new(), Epoch(0));
    let (mut taken_up, mut incomplete) = (clock.now(), IncompleteSources::new());
    loop {
        if anti_entropy.may_have_forked() {
            reached("refills that waited for one topology");
            return Ok(());
        }
        if let Some(view) = anti_entropy.view().filter(|_| clock.now() >= taken_up + RETRY_AFTER)
            && !mutant("awaits earlier refills")
        {
            taken_up = clock.now();
            refill.follow_store(&store.recovery().partly_trusted());
            refill.take_up(store.recovery().untrusted(), &view, anti_entropy.n_max());
        }
        anti_entropy.follow(&mut refill, &mut known);
        match refill.next(clock.now()) {
            NextStep::Round(source, partitions) => {
                let anti_entropy = anti_entropy.clone();
                rounds.spawn(rondo_host::task(async move {
                    let reported = anti_entropy.refill_from(source, partitions.clone()).await;
                    (source, partitions, reported)
                }));
            }
            NextStep::Trust(partitions, others) => {
                note_losses(store, anti_entropy, (&partitions, u8::MAX), &incomplete).await;
                incomplete.retain(|partition, _| !partitions.contains(partition));
                trust(store, anti_entropy.begin_rounds(&partitions, anti_entropy.n_max()).await, others).await?;
            }
            NextStep::TrustPartly(partitions, n) => {
                note_losses(store, anti_entropy, (&partitions, n.get()), &incomplete).await;
                let (trusting, ready) = (store.clone(), anti_entropy.begin_rounds(&partitions, n).await);
                // It waits for a change of the trust that is being written.
                let trusted = spawn_blocking(move || trusting.recovery().trust_partly(&ready, n)).await;
                trusted.expect("invariant: the store does not panic and is not cancelled");
                refill.follow_store(&store.recovery().partly_trusted());
                reached("partitions trusted in part");
            }
            NextStep::Wait(until) => tokio::select! {
                biased;
                Some(ended) = rounds.join_next() => {
                    let (source, partitions, reported) = ended.expect("invariant: a round runs to its end");
                    if reported.is_some_and(|status| status != PartitionSyncStatus::Complete) {
                        partitions.iter().for_each(|it| _ = incomplete.entry(*it).or_default().insert(source));
                    }
                    refill.on_round_ended(source, &partitions, reported, clock.now());
                }
                () = tokio::time::sleep_until(clock.instant(until)) => {}
            },
            NextStep::Finished => return Ok(()),
        }
    }
}

/// Notes the gaps in the kept changes of the buckets with up to `n` replicas. That comes before their reads count again, because
/// these may show an earlier state then.
async fn note_losses(
    store: &Arc<Store>,
    anti_entropy: &AntiEntropy,
    (partitions, n): (&[PartitionId], u8),
    incomplete: &IncompleteSources,
) {
    let (Some(view), trusted) = (anti_entropy.view(), store.recovery().partly_trusted()) else { return };
    let losses = Vec::from_iter(partitions.iter().map(|partition| Loss {
        partition: *partition,
        disks: incomplete.get(partition).into_iter().flatten().copied().chain([view.this()]).collect(),
        replicas: trusted.get(partition).map_or(1, |noted| usize::from(*noted) + 1)..=usize::from(n),
    }));
    let (store, buckets) = (store.clone(), anti_entropy.buckets.clone());
    let noted = spawn_blocking(move || buckets.note_losses(view.topology(), &losses, &store));
    noted.await.expect("invariant: the store does not panic and is not cancelled");
}

/// Marks partitions as trusted, durably, without blocking the control thread.
async fn trust(
    store: &Arc<Store>,
    partitions: Vec<PartitionId>,
    others: PartitionSyncStatus,
) -> Result<(), DirectoryError> {
    let store = store.clone();
    let trusted = spawn_blocking(move || store.recovery().trust(&partitions, others));
    trusted.await.expect("invariant: the store does not panic and is not cancelled")
}
