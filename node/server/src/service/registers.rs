//! Where a client's request on a linearizable bucket begins: on one key, or as a transaction.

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
        match self.view() {
            Some(view) if self.buckets().is_lost_in(&view, request.key.bucket()) => {
                without_replicas(request.n, Outcome::NotApplied).into()
            }
            Some(view) => vital(self.driver.register_resolving(request, view, trace, Caller::Client)).await,
            None => Failure::Busy.into(),
        }
    }

    /// Like [`register`](Self::register), also while the bucket [is lost](Self::is_lost).
    pub async fn restore_register(
        &self,
        request: RegisterRequest,
        trace: Option<Arc<Trace>>,
    ) -> Answered<RegisterAnswer> {
        match self.view() {
            Some(view) => vital(self.driver.register_resolving(request, view, trace, Caller::Restore)).await,
            None => Failure::Busy.into(),
        }
    }

    /// A counter that a key of a linearizable bucket has reached. 0 if this node does not know the key.
    pub fn counter_reached(&self, key: &Key) -> u64 {
        vital_call(|| self.driver.local.store().registers().counter_reached(key))
    }

    /// Waits for this node's earlier transactions on the same keys. The trace is sent with every operation to the peers.
    #[expect(clippy::result_large_err, reason = "it is returned once for each transaction")]
    pub async fn queue_transaction(
        &self,
        request: TransactionRequest,
        trace: Option<Arc<Trace>>,
    ) -> Result<ReadyTransaction, TransactionFailure> {
        let cluster_version = self.admit_transaction(&request)?;
        let ready = self.driver.queue_transaction(request, cluster_version, trace).await;
        ready.inspect_err(|_| self.driver.transactions.count(|status| status.failed += 1))
    }

    /// Carries out all lines or none, or reads all keys at one instant. `memory` is resized for the stored values.
    #[expect(clippy::result_large_err, reason = "it is returned once for each transaction")]
    pub async fn transaction(&self, ready: ReadyTransaction, memory: Arc<Reservation>) -> TransactionResult {
        let result = self.driver.transaction(ready, memory).await;
        self.driver.transactions.count_result(&result);
        result
    }

    /// Returns the cluster version under which the transaction runs.
    #[allow(clippy::result_large_err, reason = "a transaction fails only once")]
    fn admit_transaction(&self, request: &TransactionRequest) -> Result<ClusterVersion, TransactionFailure> {
        request.check()?;
        let view = self.view().ok_or(TransactionFailure::not_applied(None, Cause::Key(Failure::Busy)))?;
        if view.cluster_version() < ClusterVersion::TRANSACTIONS {
            return Err(TransactionFailure::not_applied(None, Cause::TooEarly));
        }
        match request.lines.iter().position(|line| !self.bucket(line.key.bucket()).is_linearizable()) {
            None => Ok(view.cluster_version()),
            line => Err(TransactionFailure::not_applied(line, Cause::Eventual)),
        }
    }
}
