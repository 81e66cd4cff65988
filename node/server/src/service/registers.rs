//! The entry points for a client's request on a linearizable bucket: on one key, or as a transaction.
//!
//! The HTTP server calls them, and they pass the request to the worker's driver, which coordinates it. A transaction
//! takes two calls: [`Service::queue_transaction`] checks it and waits for its turn, and [`Service::transaction`] runs
//! it. A transaction consists of *lines*, each of which is an operation on one key.

use std::sync::Arc;

use rondo_coordinator::transaction::{Cause, TransactionFailure, TransactionRequest, TransactionResult};
use rondo_coordinator::{Failure, Outcome, RegisterAnswer, RegisterRequest, Trace};
use rondo_ring::ClusterVersion;
use rondo_storage::Key;

use crate::base::budget::Reservation;
use crate::base::panics::{vital, vital_call};
use crate::request::register::without_replicas;
use crate::request::steps::Answered;
use crate::request::transaction::{Caller, ReadyTransaction};
use crate::service::Service;

impl Service {
    /// Carries out a client's request on a linearizable bucket. The trace is sent with every operation to the peers.
    pub async fn register(&self, request: RegisterRequest, trace: Option<Arc<Trace>>) -> Answered<RegisterAnswer> {
        let Some(view) = self.view() else { return Failure::Busy.into() };

        // A bucket is *lost* if most replicas of some of its keys are gone for good, so that counters could go back and
        // locks could seem free. It fails as if no replica could be reached, until an operator accepts the loss.
        if self.buckets().is_lost_in(&view, request.key.bucket()) {
            return without_replicas(request.n, Outcome::NotApplied).into();
        }

        // This also resolves the intents of transactions that are in the way. `vital` makes a panic end the process.
        vital(self.driver.register_resolving(request, view, trace, Caller::Client)).await
    }

    /// Like [`register`](Self::register), for a restore. It also works while the bucket [is lost](Self::is_lost).
    pub async fn restore_register(
        &self,
        request: RegisterRequest,
        trace: Option<Arc<Trace>>,
    ) -> Answered<RegisterAnswer> {
        let Some(view) = self.view() else { return Failure::Busy.into() };
        vital(self.driver.register_resolving(request, view, trace, Caller::Restore)).await
    }

    /// The latest version counter that this node knows for a key of a linearizable bucket, or 0.
    ///
    /// A request that begins now can only write a higher one, so a leader knows where to look for its earlier attempts.
    pub fn counter_reached(&self, key: &Key) -> u64 {
        vital_call(|| self.driver.local.store().registers().counter_reached(key))
    }

    /// Checks a transaction, and waits for this node's earlier transactions on the same keys. The trace is sent with
    /// every operation to the peers.
    #[expect(clippy::result_large_err, reason = "it is returned once for each transaction")]
    pub async fn queue_transaction(
        &self,
        request: TransactionRequest,
        trace: Option<Arc<Trace>>,
    ) -> Result<ReadyTransaction, TransactionFailure> {
        let cluster_version = self.admit_transaction(&request)?;

        let queued = self.driver.queue_transaction(request, cluster_version, trace).await;
        if queued.is_err() {
            self.driver.transactions.count(|status| status.failed += 1);
        }
        queued
    }

    /// Runs a transaction: applies all of its lines or none, or reads all of its keys at one instant. `memory` is the
    /// request's share of the node's memory budget, and is resized to cover the stored values.
    #[expect(clippy::result_large_err, reason = "it is returned once for each transaction")]
    pub async fn transaction(&self, ready: ReadyTransaction, memory: Arc<Reservation>) -> TransactionResult {
        let result = self.driver.transaction(ready, memory).await;
        self.driver.transactions.count_result(&result);
        result
    }

    /// Refuses a transaction that cannot run at all. Otherwise returns the cluster version under which it runs.
    #[allow(clippy::result_large_err, reason = "a transaction fails only once")]
    fn admit_transaction(&self, request: &TransactionRequest) -> Result<ClusterVersion, TransactionFailure> {
        request.check()?;

        // The first argument of `not_applied` is the index of the line that caused the failure, if one did.
        let view = self.view().ok_or(TransactionFailure::not_applied(None, Cause::Key(Failure::Busy)))?;
        if view.cluster_version() < ClusterVersion::TRANSACTIONS {
            return Err(TransactionFailure::not_applied(None, Cause::TooEarly));
        }

        let eventual_line = request.lines.iter().position(|line| !self.bucket(line.key.bucket()).is_linearizable());
        if eventual_line.is_some() {
            return Err(TransactionFailure::not_applied(eventual_line, Cause::Eventual));
        }

        Ok(view.cluster_version())
    }
}
