//! Takes a checked transaction through the node's limits, and runs it. The limits come in this order:
//!
//! 1. The queues of its keys, where it waits for earlier transactions on the same keys.
//! 2. The node's *backlog* of admitted work, which refuses new work while it is too long.
//! 3. The memory budget.
//!
//! A transaction that waits for a hot key does no work and holds no stored value. So it does not count in the backlog
//! or the budget yet, where it would keep out requests on other keys.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::poll_immediate;
use rondo_coordinator::transaction::{TransactionRequest, TransactionResult};
use rondo_coordinator::{Outcome, Trace};
use rondo_server::Reservation;
use rondo_storage::store::Change;

use super::failure;
use crate::admission::Class;
use crate::admission::backlog::RequestWork;
use crate::auth::access::Client;
use crate::problem::Problem;
use crate::state::HttpState;

/// Runs the transaction. The outer error is a 429 from this node's limits, and the inner one a failure of the
/// transaction itself.
pub(super) async fn run(
    state: &HttpState,
    client: &Client,
    request: TransactionRequest,
    memory: Arc<Reservation>,
    trace: Option<Arc<Trace>>,
) -> Result<TransactionResult, Problem> {
    let bytes = request.lines.iter().filter_map(|line| line.operation.change()).map(Change::value_bytes).sum();
    let has_writes = request.writes();
    let deadline = request.deadline;
    let admit = |class| state.admit(class, client).map_err(|refused| refused.outcome(Outcome::NotApplied));

    // Only a transaction that really has to wait for its keys counts among the queued requests.
    let mut queued = pin!(state.service().queue_transaction(request, trace));
    let dequeued = match poll_immediate(&mut queued).await {
        Some(dequeued) => dequeued,
        None => {
            let _queued = admit(Class::Queued(bytes))?;
            queued.await
        }
    };
    let ready = match dequeued {
        Ok(ready) => ready,
        Err(failure) => return Ok(Err(failure)),
    };

    // Writes pause while a backup takes its snapshot, which waits for the transactions that are past this point. If the
    // pause came before the queues, the snapshot would wait for the whole queue of a hot key.
    if has_writes {
        state.service().backups().wait_for_snapshot(deadline).await;
    }

    // `turn` is the transaction's place in the backlog. `transaction` reserves `memory` as it runs.
    let work = RequestWork { bytes, now: state.service().now(), deadline };
    let turn = admit(Class::Transaction(work))?;
    let result = state.service().transaction(ready, memory).await;
    turn.complete(&failure::for_backlog(&result), state.service().now());
    Ok(result)
}
