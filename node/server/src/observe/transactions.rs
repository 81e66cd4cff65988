//! Exports the metrics of transactions, and checks for intents that are stuck.
//!
//! An *intent* is a change that a transaction has prepared in a row. It stays there until it is applied or dropped,
//! according to the transaction's outcome.
//!
//! An intent counts as *stuck* once it has been on this node's disk for more than ten seconds.

use std::fmt::{self, Debug};
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use rondo_metrics::{gauge, total};

use crate::problem::Problem;
use crate::request::transaction::{TransactionStatus, Transactions};

/// Reads the counters of the transactions whenever the metrics are requested.
pub(crate) struct TransactionMetrics(pub(crate) Arc<Transactions>);

impl Debug for TransactionMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TransactionMetrics")
    }
}

impl Collector for TransactionMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let status = self.0.status();
        encode_results(&mut encoder, &status)?;
        encode_counters(&mut encoder, &status)?;
        encode_gauges(&mut encoder, &status)
    }
}

fn encode_results(encoder: &mut DescriptorEncoder<'_>, status: &TransactionStatus) -> fmt::Result {
    let help = "Transactions that this node has coordinated, by result";
    let mut family = encoder.encode_descriptor("transactions", help, None, MetricType::Counter)?;

    for (result, count) in
        [("committed", status.committed), ("read", status.read), ("refused", status.refused), ("failed", status.failed)]
    {
        let labels = [("result", result)];
        ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}

fn encode_counters(encoder: &mut DescriptorEncoder<'_>, status: &TransactionStatus) -> fmt::Result {
    for (name, help, count) in [
        ("transaction_waits", "Times that a request waited for a transaction", status.waits),
        ("transaction_restarts", "Times that a transaction had to begin again", status.restarts),
        (
            "transaction_aborts",
            "Transactions that this node has aborted because they stood still, or were in the way of a wider one",
            status.aborts,
        ),
        ("intents_resolved", "Intents of other transactions that this node has applied or dropped", status.resolved),
    ] {
        total(encoder, name, help, count)?;
    }
    Ok(())
}

fn encode_gauges(encoder: &mut DescriptorEncoder<'_>, status: &TransactionStatus) -> fmt::Result {
    for (name, help, count) in [
        ("transactions_running", "Transactions that this node coordinates now", status.running),
        ("intents", "Rows with an intent on this disk", status.intents),
        ("intents_stuck", "Intents that have been on this disk for more than 10 s", status.stuck_intents),
    ] {
        gauge(encoder, name, help, None, count as f64)?;
    }
    Ok(())
}

/// Reports the number of keys on this node whose intents are stuck. The problem names no key, because a client that
/// sees the status may not be allowed to know it.
pub(crate) fn stuck_intents(own_name: &str, transactions: &Transactions) -> Option<Problem> {
    let keys = transactions.status().stuck_intents;
    if keys == 0 {
        return None;
    }

    Some(Problem::IntentsStuck { member: own_name.into(), keys })
}
