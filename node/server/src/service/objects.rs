//! The entry points for a client's read or write of a key in an eventual bucket.
//!
//! The HTTP server calls them, and they pass the request to the worker's [`Driver`], which coordinates it. A panic in
//! an HTTP handler ends only its request, but one in the driver or the store must end the process. That is what the
//! wrappers [`vital`] and [`vital_call`] are for.
//!
//! The usual read and write only pass through. A read has two rare detours:
//!
//! - It waits while its bucket is *fenced*: paused for a change of its mode or N.
//! - It can demand a result that includes every write in the client's context (`at_least`), so that the client sees its
//!   own writes. If some of those no longer exist anywhere, [`retry_with_reduced_context`] retries it without them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::Either;
use rondo_coordinator::get::ReadRequest;
use rondo_coordinator::put::WriteRequest;
use rondo_coordinator::{ConsistencyLevel, Failure, QuorumKind, ReadAnswer, Trace, WriteAnswer};
use rondo_ring::ClusterVersion;
use rondo_simulation::{mutant, reached};
use rondo_storage::Key;
use rondo_storage::store::{Attempt, SiblingSizes};
use rondo_storage::versions::{CausalContext, Series};
use tokio::time::timeout_at;

use crate::base::panics::{vital, vital_call};
use crate::request::drive::Driver;
use crate::request::steps::Answered;
use crate::service::{Service, SharedServices};

impl Service {
    /// The approximate size of a key's object. `None` if this node is not a replica, or would have to read its disk.
    pub fn stored_bytes(&self, key: &Key) -> Option<usize> {
        vital_call(|| self.driver.stored_bytes(key))
    }

    /// Like [`stored_bytes`](Self::stored_bytes), but waits for the disk if that is healthy.
    pub async fn measure(&self, key: &Key) -> Option<usize> {
        vital(self.driver.measure(key)).await
    }

    /// The sizes of large siblings that this node has seen recently.
    pub fn sibling_sizes(&self) -> &SiblingSizes {
        self.driver.local.store().sibling_sizes()
    }

    /// The greatest age that the first attempt of a retried request can have, if the client has stated `stated_age`.
    ///
    /// A replica recognises a retry by the *receipt* that the first attempt has left. It discards old receipts, so it
    /// needs the age to tell whether it would still have that one (V15):
    ///
    /// 1. Say the replica has discarded the receipts that are older than 60 s.
    /// 2. The client states an age of 58 s, but the retry waits in a socket for another 5 s.
    /// 3. With 58 s, the replica would conclude that there never was a receipt, and write again.
    ///
    /// So the longest time in transit is added.
    pub fn age_on_arrival(&self, stated_age: Duration) -> Duration {
        if mutant("takes a retry for instant") {
            return stated_age;
        }
        stated_age.saturating_add(self.shared.membership.health.longest_transit())
    }

    /// Builds the `Attempt` of a write, from which the replicas learn whether to look for the receipt of an earlier
    /// attempt. `age` is set for a retry, and says how long ago the first attempt was.
    pub fn attempt(&self, age: Option<Duration>, series: Option<Series>) -> Attempt {
        // No row has receipts until the cluster has reached the version `EXACT_WRITES`, so every request counts as a
        // first attempt.
        let has_receipts = self.view().is_some_and(|view| view.cluster_version() >= ClusterVersion::EXACT_WRITES);
        if !has_receipts {
            return Attempt::default();
        }

        let Some(age) = age else { return Attempt { series, ..Attempt::default() } };

        let age_us = u64::try_from(age.as_micros()).unwrap_or(u64::MAX);
        // `since_us` is the earliest time at which any replica can have dated the first attempt's receipt. So it is
        // counted back from `slowest_us`, a time that the clock of every member has reached.
        let since_us = self.driver.local.store().clock().slowest_us().saturating_sub(age_us);
        // `is_retry` marks any retry, and `is_client_retry` one that the client itself has made.
        Attempt { is_retry: true, is_client_retry: true, since_us, series, ..Attempt::default() }
    }

    /// Carries out a client's write. The trace is sent with every operation to the peers.
    pub fn write(
        &self,
        mut request: WriteRequest,
        trace: Option<Arc<Trace>>,
    ) -> impl Future<Output = Answered<WriteAnswer>> + Send + use<> {
        if !request.change.attempt.is_retry {
            // This node may have to retry the write itself, and a retry must say when the first attempt began.
            request.change.attempt.since_us = self.driver.local.store().clock().slowest_us();
        }

        // A restore uses conditional writes, which could overlook and hide a concurrent write that another replica
        // coordinates. So a restore announces that its bucket is *serial* for the time being, and this looks that up.
        // All writes of a key then go to the one replica that evaluates the key's conditions.
        request.locality.is_serial = self.shared.notices.serial.contains(request.key.bucket(), || self.now());
        if mutant("coordinates writes anywhere during a restore") {
            request.locality.is_serial = false;
        }

        // `driver.write` begins the write before its future is polled. There is no view until this node serves
        // requests.
        let writing = self.view().map(|view| vital_call(|| self.driver.write(request, &view, trace)));
        vital(async {
            match writing {
                Some(writing) => writing.await,
                None => Failure::Busy.into(),
            }
        })
    }

    /// Carries out a client's read. For the trace, see [`Service::write`].
    pub fn read(
        &self,
        request: ReadRequest,
        trace: Option<Arc<Trace>>,
    ) -> impl Future<Output = Answered<ReadAnswer>> + Send + use<> {
        // The read can begin at once unless the bucket is fenced, or has got another N since the read was prepared.
        if self.driver.may_read_with(request.key.bucket(), request.n) {
            return Either::Left(start_read(&self.shared, &self.driver, request, trace));
        }

        // This case is rare. It is boxed, to keep other reads small.
        let shared = self.shared.clone();
        let driver = self.driver.clone();
        Either::Right(Box::pin(async move {
            match wait_for_fence(&driver, request).await {
                Ok(request) => start_read(&shared, &driver, request, trace).await,
                Err(failure) => failure.into(),
            }
        }))
    }

    /// Carries out a read for a client that follows the change feed. It returns only once R replicas have stored its
    /// result, after read repair if necessary. Otherwise the client could keep a write that is then lost with the only
    /// disk that had it.
    pub async fn read_settled(&self, mut request: ReadRequest) -> Result<ReadAnswer, Failure> {
        if !self.driver.may_read_with(request.key.bucket(), request.n) {
            request = wait_for_fence(&self.driver, request).await?;
        }

        let view = self.view().ok_or(Failure::Busy)?;
        let reading = vital_call(|| self.driver.read_settled(request, &view));
        vital(reading).await.result
    }
}

/// Waits until the bucket has no fence, and adapts the request to the N that the bucket has then.
async fn wait_for_fence(driver: &Driver, mut request: ReadRequest) -> Result<ReadRequest, Failure> {
    let n = driver.n_after_fence(request.key.bucket(), request.n, request.quorum, request.deadline).await?;
    // R was chosen for the old N.
    request.r = request.r.translate(request.n.n(), n.n());
    request.n = n;

    Ok(request)
}

/// Starts a client's read. It has begun when this returns.
fn start_read(
    shared: &Arc<SharedServices>,
    driver: &Arc<Driver>,
    request: ReadRequest,
    trace: Option<Arc<Trace>>,
) -> impl Future<Output = Answered<ReadAnswer>> + Send + use<> {
    // Only a read with a context may have to be retried. The state for that is boxed, to keep other reads small.
    // `at_least` is the context that the result must cover.
    let retry = if request.at_least.is_some() {
        Some(Box::new((shared.clone(), driver.clone(), request.clone())))
    } else {
        None
    };

    let view = shared.membership.now().view.clone();
    let reading = view.map(|view| vital_call(|| driver.read(request, &view, trace)));
    vital(async move {
        let Some(reading) = reading else { return Failure::Busy.into() };

        match (reading.await, retry) {
            (failed @ Answered { result: Err(Failure::ContextNotReached), .. }, Some(retry)) => {
                let (shared, driver, request) = *retry;
                Box::pin(retry_with_reduced_context(shared, driver, request, failed)).await
            }
            (response, _) => response,
        }
    })
}

/// Retries a read whose result did not cover the client's context. `response` is that failure.
///
/// A context can name writes that no row has any more, and then no read would ever cover it. There are two causes, and
/// each gets a retry without the writes concerned:
///
/// 1. All replicas have seen the write, and its row has been reaped since. For example, Ann's context has her write
///    n1:7. Bob deletes the key, and the tombstone is reaped. No reply mentions n1:7 again.
/// 2. The write was lost with the only disk that had it.
///
/// If neither helps, the client gets the failure.
async fn retry_with_reduced_context(
    shared: Arc<SharedServices>,
    driver: Arc<Driver>,
    request: ReadRequest,
    mut response: Answered<ReadAnswer>,
) -> Answered<ReadAnswer> {
    let mut needed = request.at_least.clone().unwrap_or_default();
    let key = request.key.clone();
    let deadline = shared.clock.instant(request.deadline);

    // First leave out the writes that all replicas have seen. `unsettled` is the rest of the context, or `None` if
    // there is nothing to leave out.
    let unsettled = timeout_at(deadline, shared.anti_entropy.without_stable_writes(key.clone(), needed.clone())).await;
    if let Ok(Some(unsettled)) = unsettled {
        response = read_needing(&shared, &driver, request.clone(), unsettled.clone()).await;
        needed = unsettled;
    }
    if !matches!(response.result, Err(Failure::ContextNotReached)) {
        return response;
    }

    // Then leave out the writes that are lost. Get the storage instances that members still use. This yields `None` if
    // a member does not respond, or keeps a hint in the key's partition, which could hold the missing write.
    let Ok(Some(live_instances)) = timeout_at(deadline, shared.anti_entropy.live_instances_if_no_hints(key)).await
    else {
        return response;
    };
    // An *actor* is the storage instance that made a write. If all of them are still in use, no write is lost.
    if needed.actors().all(|(actor, _)| live_instances.contains(&actor)) {
        return response;
    }

    // An instance that is no longer in use sends nothing more. So if none of the replicas has one of its writes, that
    // write is lost for good. Drop those instances from the context, and read all replicas to get everything that is
    // left.
    needed.keep_actors(|actor| live_instances.contains(&actor));
    let request = ReadRequest { r: ConsistencyLevel::All, quorum: QuorumKind::Strict, ..request };
    let from_all_replicas = read_needing(&shared, &driver, request, needed).await;
    if from_all_replicas.result.is_err() {
        return response;
    }

    reached("reads without a lost write");
    from_all_replicas
}

/// Runs a read whose result has to cover only `needed`, a part of the request's context. The request carries that part
/// as `unsettled`.
async fn read_needing(
    shared: &SharedServices,
    driver: &Arc<Driver>,
    request: ReadRequest,
    needed: CausalContext,
) -> Answered<ReadAnswer> {
    let Some(view) = shared.membership.now().view.clone() else { return Failure::Busy.into() };
    let request = ReadRequest { unsettled: Some(Box::new(needed)), ..request };
    driver.read(request, &view, None).await
}
