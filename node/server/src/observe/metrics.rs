//! Exports the Prometheus metrics of the store, its engine, this node's health, and the connections to other nodes.
//!
//! `lifecycle/start/assembly.rs` registers them once. The components keep their own counters, and the collectors here
//! read them whenever the metrics are requested.

use std::fmt::{self, Debug};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Unit;
use rondo_metrics::{Metrics, gauge, gauges, total};
use rondo_peers::{Cause, ClassCounters, Network, PeerStats, TrafficClass};
use rondo_storage::engine::EngineStatus;
use rondo_storage::store::{Store, StoreStatus};

use crate::membership::{Membership, NodeHealth};
use crate::request::disk::Disk;

/// A counter of the store: its name, its help text, and the function that reads its value.
type StoreCounter = (&'static str, &'static str, fn(&StoreStatus) -> u64);
/// A gauge of the store, in the same form.
type StoreGauge = (&'static str, &'static str, fn(&StoreStatus) -> f64);
/// A counter of one class of traffic to one peer, in the same form.
type ClassCounter = (&'static str, &'static str, fn(&ClassCounters) -> u64);

const STORE_COUNTERS: [StoreCounter; 13] = [
    ("store_updates", "Client writes queued", |s| s.updates_total),
    ("store_merges", "Replica writes queued", |s| s.merges_total),
    ("store_merges_unchanged", "Replica writes that changed nothing", |s| s.merges_unchanged_total),
    ("store_write_failures", "Writes that failed after they were queued", |s| s.write_failures_total),
    ("store_too_many_siblings", "Client writes refused for too many siblings", |s| s.too_many_siblings_total),
    ("store_conditions_failed", "Client writes whose condition did not hold", |s| s.conditions_failed_total),
    ("store_damaged", "Times a row or a range was found damaged", |s| s.damaged_total),
    ("store_repaired", "Damaged rows replaced by a healthy object", |s| s.repaired_total),
    ("reaped_rows", "Rows of deleted and expired objects removed from this disk", |s| s.reaped_total),
    ("hints_kept", "Hints kept for unavailable replicas, including merged ones", |s| s.hints_kept_total),
    ("hints_refused", "Hints refused because there was no room for them", |s| s.hints_refused_total),
    ("hints_delivered", "Hints removed after their delivery", |s| s.hints_delivered_total),
    ("hints_lost", "Hints dropped because they were damaged", |s| s.hints_lost_total),
];

const STORE_GAUGES: [StoreGauge; 11] = [
    ("store_untrusted_partitions", "Partitions whose reads do not count yet", |s| s.untrusted_partitions as f64),
    ("store_quarantined_engines", "Engines that were damaged as a whole and moved aside", |s| {
        s.quarantined_engines as f64
    }),
    ("store_digests_ready", "Partitions whose Merkle tree is ready", |s| s.digests_ready as f64),
    ("store_digests_failed", "Partitions that anti-entropy skips because they could not be read", |s| {
        s.digests_failed as f64
    }),
    ("store_pending_writes", "Writes queued and not yet durable", |s| s.pending_writes as f64),
    ("store_low_disk", "1 while writes are refused for lack of disk space", |s| f64::from(u8::from(s.low_disk))),
    ("store_copies_paused", "1 while moves, repairs or hints are refused to keep disk space for clients", |s| {
        f64::from(u8::from(s.are_copies_paused))
    }),
    ("hints", "Hints that are kept for unavailable replicas", |s| s.hints as f64),
    ("hints_bytes", "Bytes of the hints", |s| s.hints_bytes as f64),
    ("disk_used_bytes", "Bytes of the engine's files", |s| s.disk_used_bytes as f64),
    ("disk_available_bytes", "Bytes available in the file system", |s| s.disk_available_bytes as f64),
];

const CLASS_COUNTERS: [ClassCounter; 7] = [
    ("peer_batches", "Batches of replica operations sent", |c| c.batches),
    ("peer_operations", "Replica operations sent", |c| c.ops),
    ("peer_sent_bytes", "Bytes of batches sent", |c| c.sent_bytes),
    ("peer_received_bytes", "Bytes of answers to batches", |c| c.received_bytes),
    ("peer_not_sent", "Operations that were not sent", |c| c.not_sent),
    ("peer_lost", "Operations whose connection broke before the reply", |c| c.lost),
    ("peer_timed_out", "Operations without a reply in time", |c| c.timed_out),
];

/// Registers the metrics of the store, of the peer connections, and of this node's health.
pub(crate) fn register(metrics: &Metrics, store: &Arc<Store>, network: &Arc<Network>, membership: &Membership) {
    metrics.register(StoreMetrics(store.clone()));
    metrics.register(PeerMetrics { network: network.clone(), membership: membership.clone() });
    metrics.register(HealthMetrics(membership.health.clone()));
}

/// Registers the counter of hedged reads, and returns it for the request drivers to increment.
pub(crate) fn register_hedges(metrics: &Metrics) -> Arc<AtomicU64> {
    let hedged_total = Arc::new(AtomicU64::new(0));

    let counter = hedged_total.clone();
    let help = "Reads that asked an additional replica because another one was late";
    metrics.register_total("hedged_reads", help, move || counter.load(Ordering::Relaxed));

    hedged_total
}

/// Registers the metrics of the disk threads.
pub(crate) fn register_disk(metrics: &Metrics, disk: &Arc<Disk>) {
    let threads = disk.clone();
    let help = "Reads and writes of keys that had to wait for the disk";
    metrics.register_total("disk_jobs", help, move || threads.jobs_total());

    let threads = disk.clone();
    let help = "Disk jobs refused because the disk was slow or too many jobs waited for it";
    metrics.register_total("disk_jobs_refused", help, move || threads.refused_total());
}

/// Metrics of the store and its engine, all read from one status.
struct StoreMetrics(Arc<Store>);

impl Debug for StoreMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("store")
    }
}

impl Collector for StoreMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let status = self.0.status();

        for (name, help, read) in STORE_COUNTERS {
            total(&mut encoder, name, help, read(&status))?;
        }
        for (name, help, read) in STORE_GAUGES {
            gauge(&mut encoder, name, help, None, read(&status))?;
        }

        encode_engine(&mut encoder, &status.engine)
    }
}

/// Writes the metrics of the storage engine.
fn encode_engine(encoder: &mut DescriptorEncoder<'_>, status: &EngineStatus) -> fmt::Result {
    for (name, help, value) in [
        ("engine_batches", "Batches written", status.batches_total),
        ("engine_groups", "Groups of batches written together", status.groups_total),
        ("engine_log_written_bytes", "Bytes written to the commit log", status.log_bytes_total),
        ("engine_fsyncs", "Calls of fsync for the commit log", status.fsyncs_total),
        ("engine_flushes", "Memtables flushed to tables", status.flushes_total),
        ("engine_compactions", "Compactions of tables", status.compactions_total),
        ("engine_stall_milliseconds", "Earlier form of rondo_engine_stall_seconds_total", status.stall_ms_total),
    ] {
        total(encoder, name, help, value)?;
    }

    let stalled = Duration::from_millis(status.stall_ms_total);
    total_time(encoder, "engine_stall", "Time the writer waited for flushes and compactions", stalled)?;
    total_time(encoder, "engine_fsync", "Time spent in completed syncs of the commit log", status.fsync_time_total)?;

    let help = "Age of the commit log's write or sync in progress, or 0";
    gauge(encoder, "engine_log_wait", help, Some(&Unit::Seconds), status.log_wait.as_secs_f64())?;

    let bytes = Some(&Unit::Bytes);
    for (name, help, unit, value) in [
        ("engine_memtable", "Size of the memtables", bytes, status.memtable_bytes),
        ("engine_log", "Size of the commit log", bytes, status.log_bytes),
        ("engine_tables", "Size of the tables", bytes, status.table_bytes),
        ("engine_queued_batches", "Batches waiting for the writer", None, status.queue_len as u64),
        ("engine_failing", "1 while writes fail", None, u64::from(status.failing)),
    ] {
        gauge(encoder, name, help, unit, value as f64)?;
    }
    Ok(())
}

/// Metrics from this node's health monitor.
struct HealthMetrics(Arc<NodeHealth>);

impl Debug for HealthMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("health")
    }
}

impl Collector for HealthMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let can_write = self.0.verdict().cannot_write.is_none();
        let help = "0 while this node hands writes to other replicas, because of its disk, its network or its stalls";
        gauge(&mut encoder, "can_write", help, None, f64::from(u8::from(can_write)))?;

        let help = "Time for which the process did not run because it was starved of CPU, swapped out or paused";
        total_time(&mut encoder, "process_stall", help, self.0.total_pause())
    }
}

/// Writes a counter of seconds.
fn total_time(encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str, time: Duration) -> fmt::Result {
    let counter = ConstCounter::new(time.as_secs_f64());
    let metric = encoder.encode_descriptor(name, help, Some(&Unit::Seconds), counter.metric_type())?;
    counter.encode(metric)
}

/// Metrics of the peer connections, by the peer's name and the class of traffic. The label for the class is `lane`.
struct PeerMetrics {
    network: Arc<Network>,
    membership: Membership,
}

impl Debug for PeerMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("peers")
    }
}

/// The statistics of the connections to one peer, with the values of its labels.
struct LabelledPeer<'a> {
    name: String,
    id: String,
    stats: &'a PeerStats,
}

impl Collector for PeerMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let all_stats = self.network.health().all();
        let members = self.membership.now().members.clone();

        let mut peers = Vec::new();
        for (node, stats) in all_stats.iter() {
            // A node that is not a member has no name, and is left out.
            if let Some(member) = members.iter().find(|member| member.id == *node) {
                peers.push(LabelledPeer { name: member.name.clone(), id: node.to_string(), stats });
            }
        }

        encode_peer_counters(&mut encoder, &peers)?;
        encode_peer_latencies(&mut encoder, &peers)?;
        encode_refused_handshakes(&mut encoder, &self.network)
    }
}

fn encode_peer_counters(encoder: &mut DescriptorEncoder<'_>, peers: &[LabelledPeer<'_>]) -> fmt::Result {
    for (name, help, read) in CLASS_COUNTERS {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;

        for peer in peers {
            for class in TrafficClass::ALL {
                let labels = [("peer", peer.name.as_str()), ("lane", class.name()), ("node", peer.id.as_str())];
                let counter = ConstCounter::new(read(&peer.stats.counters(class)));
                counter.encode(family.encode_family(&labels)?)?;
            }
        }
    }
    Ok(())
}

fn encode_peer_latencies(encoder: &mut DescriptorEncoder<'_>, peers: &[LabelledPeer<'_>]) -> fmt::Result {
    for (name, help, quantile) in [
        ("peer_latency_p50", "Median time until a peer answers, in the last 2 to 4 minutes", 0.5),
        ("peer_latency_p99", "99th percentile of that time", 0.99),
    ] {
        let latencies = peers.iter().flat_map(|peer| {
            [TrafficClass::Read, TrafficClass::Write].map(|class| {
                let labels = [("peer", peer.name.as_str()), ("lane", class.name())];
                let latency_ms = peer.stats.latencies(class, peer.stats.now()).quantile_ms(quantile);
                (labels, latency_ms / 1e3)
            })
        });
        gauges(encoder, name, help, Some(&Unit::Seconds), latencies)?;
    }
    Ok(())
}

fn encode_refused_handshakes(encoder: &mut DescriptorEncoder<'_>, network: &Network) -> fmt::Result {
    let help = "Peer handshakes refused, by either side";
    let mut family = encoder.encode_descriptor("peer_refused", help, None, MetricType::Counter)?;

    for cause in Cause::ALL {
        let labels = [("cause", cause.name())];
        let counter = ConstCounter::new(network.refused(cause));
        counter.encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}
