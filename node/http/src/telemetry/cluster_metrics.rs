//! The metrics about the whole cluster, as this node sees it: members, partitions, health checks, regions, upgrades and
//! transfers.
//!
//! These values are not counters that the node keeps. For each request to `/metrics`, [`ClusterMetrics::of`] takes a
//! snapshot from the same sources as `/v1/cluster`, but without asking other nodes.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use rondo_api::{Advice, Check, Member, Partitions, Region, Upgrade};
use rondo_metrics::{gauge, gauges};
use rondo_server::{Progress, QuotaUse, Readiness};

use crate::auth::access::Client;
use crate::routes::cluster;
use crate::state::HttpState;

/// The states of members, as `/v1/cluster` names them.
const STATES: [&str; 5] = ["up", "suspect", "down", "joining", "leaving"];

/// A snapshot of the cluster.
#[derive(Debug)]
pub(crate) struct ClusterMetrics {
    is_ready: bool,
    /// The members, and how many replicas of the partitions are available. `None` until this node knows its cluster.
    /// The metrics are then omitted, because zeros would hide what other nodes report.
    cluster: Option<(Vec<Member>, Partitions)>,
    /// What this node finds wrong with the cluster and with itself.
    advice: Vec<Advice>,
    regions: Vec<Region>,
    upgrade: Option<Upgrade>,
    /// The partitions that this node is copying, has yet to copy, or is removing.
    transfers: Progress,
    /// The share of its quota that the fullest bucket uses. Any token may read the metrics, so they name no bucket.
    quota_ratio: f64,
}

impl ClusterMetrics {
    /// Takes the snapshot.
    pub(crate) fn of(state: &HttpState) -> Self {
        let service = state.service();
        // `own_findings` are the problems that this node has found by itself.
        let status = cluster::cluster_status(state, service.overview().own_findings(), &Client::ANYONE);

        let mut snapshot = Self {
            is_ready: service.readiness() == Readiness::Ready,
            cluster: None,
            advice: Vec::new(),
            regions: Vec::new(),
            upgrade: service.view().map(|view| service.observer().upgrade(&view)),
            transfers: service.admin().own_transfers(),
            quota_ratio: service.usage().quotas().fullest().first().map_or(0.0, QuotaUse::ratio),
        };
        if let Ok(status) = status {
            snapshot.cluster = Some((status.members, status.partitions));
            snapshot.advice = status.advice;
            snapshot.regions = status.regions;
        }
        snapshot
    }

    /// Writes one gauge for each health check, which is 1 while the check finds a problem.
    fn encode_checks(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let is_failing = |name| self.advice.iter().any(|advice| advice.check == name);
        let checks = Check::ALL.iter().map(|&(name, _)| ([("check", name)], f64::from(is_failing(name))));
        gauges(encoder, "check_failing", "1 while a check of rondo status finds a problem", None, checks)
    }

    fn encode_regions(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let mut by_region = |name, help, value: fn(&Region) -> f64| {
            let values = self.regions.iter().map(|region| ([("region", region.name.as_str())], value(region)));
            gauges(encoder, name, help, None, values)
        };

        // `places` is the number of replica slots that the region has.
        by_region("region_places", "Owners that a key can have in a region", |region| region.places.into())?;
        by_region("region_members", "Members of a region", |region| region.members as f64)?;
        by_region("region_members_up", "Members of a region that are not down", |region| region.up as f64)?;
        by_region("region_lag_seconds", "How far a region is behind this node", |region| region.lag_seconds as f64)
    }
}

impl Collector for ClusterMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let encoder = &mut encoder;
        gauge(encoder, "ready", "1 if this node is ready for clients", None, f64::from(self.is_ready))?;

        let version = [([("version", env!("CARGO_PKG_VERSION"))], 1.0)];
        gauges(encoder, "build_info", "The release of this node", None, version)?;

        if let Some((members, partitions)) = &self.cluster {
            encode_members(encoder, members)?;
            encode_partitions(encoder, partitions)?;
            self.encode_checks(encoder)?;
        }

        gauge(encoder, "quota_used_ratio", "Share of its quota that the fullest bucket uses", None, self.quota_ratio)?;
        self.encode_regions(encoder)?;
        if let Some(upgrade) = &self.upgrade {
            encode_upgrade(encoder, upgrade)?;
        }
        encode_transfers(encoder, &self.transfers)
    }
}

fn encode_members(encoder: &mut DescriptorEncoder<'_>, members: &[Member]) -> fmt::Result {
    let count_in = |state| members.iter().filter(|member| member.state == state).count();
    let by_state = STATES.map(|state| ([("state", state)], count_in(state) as f64));
    gauges(encoder, "members", "Members of the cluster, by state", None, by_state)
}

fn encode_partitions(encoder: &mut DescriptorEncoder<'_>, partitions: &Partitions) -> fmt::Result {
    let Partitions { all_owners, quorum, below_quorum, .. } = partitions;
    let counts = [("all", all_owners), ("quorum", quorum), ("below_quorum", below_quorum)];
    let by_replicas = counts.map(|(available, count)| ([("owners", available)], f64::from(*count)));

    let help = "Partitions of the cluster, by how many replicas are available";
    gauges(encoder, "partitions", help, None, by_replicas)
}

fn encode_upgrade(encoder: &mut DescriptorEncoder<'_>, upgrade: &Upgrade) -> fmt::Result {
    let Upgrade { cluster_version, highest_version, held, .. } = *upgrade;
    let mut number = |name, help, value: u8| gauge(encoder, name, help, None, f64::from(value));

    number("cluster_version", "The version of the formats and features in use", cluster_version)?;
    number("cluster_version_highest", "The highest cluster version that this node knows", highest_version)?;
    number("upgrade_held", "1 if only an operator raises the cluster version", held.into())
}

fn encode_transfers(encoder: &mut DescriptorEncoder<'_>, transfers: &Progress) -> fmt::Result {
    let Progress { receiving, waiting, leaving, .. } = transfers;
    let counts = [("copying", receiving.len()), ("waiting", *waiting), ("removing", leaving.len())];
    let by_step = counts.map(|(step, count)| ([("step", step)], count as f64));
    gauges(encoder, "transfer_partitions", "Partitions that this node gets or gives away", None, by_step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_has_every_state_and_no_cluster_has_none() {
        let of = |cluster| {
            let snapshot = ClusterMetrics {
                is_ready: false,
                cluster,
                advice: Vec::new(),
                regions: Vec::new(),
                upgrade: None,
                transfers: Progress::default(),
                quota_ratio: 0.0,
            };
            rondo_metrics::Metrics::new().render(snapshot, rondo_metrics::Format::OpenMetrics)
        };
        let text = of(None);
        assert!(!text.contains("rondo_members") && !text.contains("rondo_partitions"), "{text}");
        let text = of(Some(Default::default()));
        for line in [
            "rondo_ready 0.0",
            "rondo_members{state=\"down\"} 0.0",
            "rondo_partitions{owners=\"below_quorum\"} 0.0",
            "rondo_transfer_partitions{step=\"waiting\"} 0.0",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }
}
