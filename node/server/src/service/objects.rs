//! Where a client's read or write of an object begins.

use std::sync::Arc;
use std::time::Duration;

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
    /// The approximate size of what a key holds. `None` if this node has no replica of it, or would have to wait for its disk.
    pub fn stored_bytes(&self, key: &Key) -> Option<usize> {
        vital_call(|| self.driver.stored_bytes(key))
    }

    /// Like [`stored_bytes`](Self::stored_bytes), but waits for the disk if that is healthy.
    pub async fn measure(&self, key: &Key) -> Option<usize> {
        vital(self.driver.measure(key)).await
    }

    /// The sizes of large siblings that this node has met lately.
    pub fn sibling_sizes(&self) -> &SiblingSizes {
        self.driver.local.store().sibling_sizes()
    }

    /// How old the first attempt of a request may be, if its client has sent this age (V15).
    pub fn age_on_arrival(&self, sent: Duration) -> Duration {
        if mutant("takes a retry for instant") {
            return sent;
        }
        sent.saturating_add(self.shared.membership.health.longest_transit())
    }

    /// The attempt of a client. With an age, it says that it first sent its request that long ago. During an upgrade it counts
    /// as a first attempt without a series, because no row has receipts yet.
    pub fn attempt(&self, age: Option<Duration>, series: Option<Series>) -> Attempt {
        if self.view().is_none_or(|view| view.cluster_version() < ClusterVersion::EXACT_WRITES) {
            return Attempt::default();
        }
        let Some(age) = age else { return Attempt { series, ..Attempt::default() } };
        let age_us = u64::try_from(age.as_micros()).unwrap_or(u64::MAX);
        let since_us = self.driver.local.store().clock().slowest_us().saturating_sub(age_us);
        Attempt { is_repeated: true, is_resent: true, since_us, series, ..Attempt::default() }
    }

    /// Carries out a client's write. The trace is sent with every operation to the peers.
    pub fn write(
        &self,
        mut request: WriteRequest,
        trace: Option<Arc<Trace>>,
    ) -> impl Future<Output = Answered<WriteAnswer>> + Send + use<> {
        if !request.change.attempt.is_repeated {
            // This node may have to repeat it.
            request.change.attempt.since_us = self.driver.local.store().clock().slowest_us();
        }
        request.locality.is_serial = self.shared.notices.serial.contains(request.key.bucket(), || self.now())
            && !mutant("coordinates writes anywhere during a restore");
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
        // Only a read with a context may have to be repeated. That part is boxed, to keep other reads small.
        let repeated = || Box::new((self.shared.clone(), self.driver.clone(), request.clone()));
        let repeated = request.at_least.is_some().then(repeated);
        let reading = self.view().map(|view| vital_call(|| self.driver.read(request, &view, trace)));
        vital(async move {
            let Some(reading) = reading else { return Failure::Busy.into() };
            match (reading.await, repeated) {
                (answer @ Answered { result: Err(Failure::ContextNotReached), .. }, Some(repeated)) => {
                    let (shared, driver, request) = *repeated;
                    Box::pin(read_unsettled(shared, driver, request, answer)).await
                }
                (answer, _) => answer,
            }
        })
    }

    /// Carries out a read for a follower of kept changes. It is answered once R replicas have what it returns.
    pub async fn read_settled(&self, request: ReadRequest) -> Result<ReadAnswer, Failure> {
        let view = self.view().ok_or(Failure::Busy)?;
        vital(vital_call(|| self.driver.read_settled(request, &view))).await.result
    }
}

/// Repeats a read without the parts of its context that no row may have any more: first those that all replicas have seen, and then
/// those that may be lost.
async fn read_unsettled(
    shared: Arc<SharedServices>,
    driver: Arc<Driver>,
    request: ReadRequest,
    mut answer: Answered<ReadAnswer>,
) -> Answered<ReadAnswer> {
    let (mut needed, key) = (request.at_least.clone().unwrap_or_default(), request.key.clone());
    let deadline = shared.clock.instant(request.deadline);
    if let Ok(Some(left)) = timeout_at(deadline, shared.anti_entropy.unsettled(key.clone(), needed.clone())).await {
        answer = read_needing(&shared, &driver, request.clone(), left.clone()).await;
        needed = left;
    }
    if !matches!(answer.result, Err(Failure::ContextNotReached)) {
        return answer;
    }
    let Ok(Some(writing)) = timeout_at(deadline, shared.anti_entropy.instances_at_rest(key)).await else {
        return answer;
    };
    if needed.actors().all(|(actor, _)| writing.contains(&actor)) {
        return answer;
    }
    // An instance that has ended sends nothing more, and no hint waits. So a write of it that no replica has is lost for good.
    needed.keep_actors(|actor| writing.contains(&actor));
    let request = ReadRequest { r: ConsistencyLevel::All, quorum: QuorumKind::Strict, ..request };
    let of_all = read_needing(&shared, &driver, request, needed).await;
    if of_all.result.is_err() {
        return answer;
    }
    reached("reads without a lost write");
    of_all
}

/// Reads until the answer covers this part of the request's context.
async fn read_needing(
    shared: &SharedServices,
    driver: &Arc<Driver>,
    request: ReadRequest,
    needed: CausalContext,
) -> Answered<ReadAnswer> {
    let Some(view) = shared.membership.now().view.clone() else { return Failure::Busy.into() };
    driver.read(ReadRequest { unsettled: Some(Box::new(needed)), ..request }, &view, None).await
}
