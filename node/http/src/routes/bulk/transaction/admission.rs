//! Takes a transaction through the node's limits: first the queues of its keys, then the backlog, then the memory budget.
//!
//! One that waits for a hot key does no work and holds no stored value. So it counts in neither of the latter two, where it would
//! keep out requests on other keys.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::poll_immediate;
use rondo_coordinator::transaction::{TransactionRequest, TransactionResult};
use rondo_coordinator::{Outcome, Trace};
use rondo_server::Reservation;
use rondo_storage::store::Change;

use super::failure;
use crate::admission::Class;
use crate::admission::backlog::Work;
use crate::auth::access::Client;
use crate::problem::Problem;
use crate::state::HttpState;

/// Carries out the transaction, or returns a 429.
pub(super) async fn run(
    state: &HttpState,
    client: &Client,
    request: TransactionRequest,
    memory: Arc<Reservation>,
    trace: Option<Arc<Trace>>,
) -> Result<TransactionResult, Problem> {
    let bytes = request.lines.iter().filter_map(|line| line.operation.change()).map(Change::value_bytes).sum();
    let (writes, deadline) = (request.writes(), request.deadline);
    let admit = |class| state.admit(class, client).map_err(|refused| refused.outcome(Outcome::NotApplied));
    let mut queued = pin!(state.service().queue_transaction(request, trace));
    let ready = match poll_immediate(&mut queued).await {
        Some(ready) => ready,
        None => {
            let _queued = admit(Class::Queued(bytes))?;
            queued.await
        }
    };
    let ready = match ready {
        Ok(ready) => ready,
        Err(failure) => return Ok(Err(failure)),
    };
    // This follows the queues, so that a snapshot need not wait for all the transactions of a hot key.
    if writes {
        state.service().backups().wait_for_snapshot(deadline).await;
    }
    let turn = admit(Class::Transaction(Work { bytes, now: state.service().now(), deadline }))?;
    let result = state.service().transaction(ready, memory).await;
    turn.complete(&failure::for_backlog(&result), state.service().now());
    Ok(result)
}
