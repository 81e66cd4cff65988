//! Drives a refill (docs/decisions/0005-refill-before-voting.md): rounds of anti-entropy with the other owners.

use std::sync::Arc;
use std::time::Duration;

use rondo_antientropy::refill::NextStep;
use rondo_host::spawn_blocking;
use rondo_ring::{Epoch, PartitionId};
use rondo_simulation::{mutant, reached};
use rondo_storage::store::{DirectoryError, PartitionSyncStatus, Store};
use tokio::task::JoinSet;

use crate::background::anti_entropy::AntiEntropy;
use crate::time::Clock;

/// Pause before a partition is refilled again. That is needed if it has lost something meanwhile, or if an engine that
/// was moved aside has yet to be read.
const RETRY_AFTER: Duration = Duration::from_secs(1);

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
    tracing::warn!(partitions, "this disk may lack writes it acknowledged: refilling from the other owners");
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
    let mut taken_up = clock.now();
    loop {
        if anti_entropy.may_have_forked() {
            reached("refills that waited for one topology");
            return Ok(());
        }
        if let Some(view) = anti_entropy.view().filter(|_| clock.now() >= taken_up + RETRY_AFTER)
            && !mutant("awaits earlier refills")
        {
            taken_up = clock.now();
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
                trust(store, anti_entropy.begin_rounds(&partitions).await, others).await?;
            }
            NextStep::Wait(until) => tokio::select! {
                biased;
                Some(ended) = rounds.join_next() => {
                    let (source, partitions, reported) = ended.expect("invariant: a round runs to its end");
                    refill.on_round_ended(source, &partitions, reported, clock.now());
                }
                () = tokio::time::sleep_until(clock.instant(until)) => {}
            },
            NextStep::Finished => return Ok(()),
        }
    }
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
