//! The metrics of anti-entropy.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rondo_metrics::Metrics;

use super::{AntiEntropy, ExchangeTotals};

impl AntiEntropy {
    /// Counts keys whose replica on this node was missing or out of date.
    pub(crate) fn count_repaired(&self, keys: u64) {
        self.totals.keys_repaired.fetch_add(keys, Ordering::Relaxed);
    }

    /// Registers the metrics of anti-entropy.
    pub(crate) fn register_metrics(self: &Arc<Self>, metrics: &Metrics) {
        type Read = fn(&ExchangeTotals) -> &AtomicU64;
        let totals: [(&str, &str, Read); 4] = [
            ("repair_exchanges", "Exchanges of anti-entropy, begun by either side", |t| &t.exchanges),
            ("repair_keys", "Keys that anti-entropy repaired, or that were copied to replace a lost replica", |t| {
                &t.keys_repaired
            }),
            ("repair_sent_bytes", "Bytes of anti-entropy messages sent", |t| &t.bytes_sent),
            ("repair_received_bytes", "Bytes of anti-entropy messages received", |t| &t.bytes_received),
        ];
        for (name, help, read) in totals {
            let exchange = self.clone();
            metrics.register_total(name, help, move || read(&exchange.totals).load(Ordering::Relaxed));
        }
        let exchange = self.clone();
        let help = "Nodes that share keys with this one and hold different data";
        metrics.register_gauge("repair_peers_differing", help, None, move || {
            exchange.schedule.lock().sync_statuses().filter(|(_, status)| !status.in_sync).count() as f64
        });
        let exchange = self.clone();
        let unit = Some(prometheus_client::registry::Unit::Seconds);
        let help = "Pause between two pages of background work, which protects the latency of client requests";
        metrics.register_gauge("repair_pause", help, unit, move || exchange.pace.pause().as_secs_f64());
    }
}
