//! Where a client's read or write of an object begins.

use std::sync::Arc;
use std::time::Duration;

use rondo_coordinator::get::ReadRequest;
use rondo_coordinator::put::WriteRequest;
use rondo_coordinator::{Failure, ReadAnswer, Trace, WriteAnswer};
use rondo_ring::ClusterVersion;
use rondo_simulation::mutant;
use rondo_storage::store::Attempt;
use rondo_storage::versions::Series;

use crate::lifecycle::panics::{vital, vital_call};
use crate::request::drive::Driver;
use crate::request::steps::Answered;
use crate::service::{Service, SharedServices};

impl Service {
    /// How old the first attempt of a request may be, if its client has sent this age (V15).
    pub fn age_on_arrival(&self, sent: Duration) -> Duration {
        if mutant("takes a repetition for instant") {
            return sent;
        }
        sent.saturating_add(self.shared.membership.transit.longest(self.now()))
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
}

/// Repeats a read without the part of its context that all owners have seen. The rows that had it may be gone.
async fn read_unsettled(
    shared: Arc<SharedServices>,
    driver: Arc<Driver>,
    request: ReadRequest,
    first: Answered<ReadAnswer>,
) -> Answered<ReadAnswer> {
    let context = request.at_least.clone().unwrap_or_default();
    let asking = shared.anti_entropy.unsettled(request.key.clone(), context);
    let limit = request.deadline.saturating_sub(shared.clock.now());
    let Ok(Some(left)) = tokio::time::timeout(limit, asking).await else { return first };
    let Some(view) = shared.membership.now().view.clone() else { return Failure::Busy.into() };
    driver.read(ReadRequest { unsettled: Some(Box::new(left)), ..request }, &view, None).await
}
