//! The metrics of anti-entropy. They are registered when the node starts, and read the live state at each scrape.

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
        let register_total = |name: &'static str, help: &'static str, counter: fn(&ExchangeTotals) -> &AtomicU64| {
            let anti_entropy = self.clone();
            metrics.register_total(name, help, move || counter(&anti_entropy.totals).load(Ordering::Relaxed));
        };

        let help = "Exchanges of anti-entropy, begun by either side";
        register_total("repair_exchanges", help, |totals| &totals.exchanges);

        let help = "Keys that anti-entropy repaired, or that were copied to replace a lost replica";
        register_total("repair_keys", help, |totals| &totals.keys_repaired);

        let help = "Bytes of anti-entropy messages sent";
        register_total("repair_sent_bytes", help, |totals| &totals.bytes_sent);

        let help = "Bytes of anti-entropy messages received";
        register_total("repair_received_bytes", help, |totals| &totals.bytes_received);

        let anti_entropy = self.clone();
        let help = "Nodes that share keys with this one and hold different data";
        metrics.register_gauge("repair_peers_differing", help, None, move || {
            anti_entropy.schedule.lock().sync_statuses().filter(|(_, status)| !status.in_sync).count() as f64
        });

        let anti_entropy = self.clone();
        let unit = Some(prometheus_client::registry::Unit::Seconds);
        let help = "Pause between two pages of background work, which protects the latency of client requests";
        metrics.register_gauge("repair_pause", help, unit, move || anti_entropy.pace.pause().as_secs_f64());
    }
}
