//! What `/metrics` says about the whole cluster, as this node sees it at the moment.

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
    /// The members, and how many replicas the partitions have. `None` until this node knows its cluster: zeros would hide what
    /// other nodes see.
    cluster: Option<(Vec<Member>, Partitions)>,
    /// What this node finds wrong with the cluster and with itself.
    advice: Vec<Advice>,
    regions: Vec<Region>,
    upgrade: Option<Upgrade>,
    transfers: Progress,
    /// The share of its quota that the fullest bucket uses. Any token may read the metrics, so they name no bucket.
    quota_ratio: f64,
}

impl ClusterMetrics {
    pub(crate) fn of(state: &HttpState) -> Self {
        let service = state.service();
        let checked = cluster::checked(state, service.overview().own_findings(), &Client::ANYONE).ok();
        let regions = checked.iter().flat_map(|seen| seen.regions.clone()).collect();
        let (cluster, advice) = checked.map(|seen| ((seen.members, seen.partitions), seen.advice)).unzip();
        let is_ready = service.readiness() == Readiness::Ready;
        let upgrade = service.view().map(|view| service.observer().upgrade(&view));
        Self {
            is_ready,
            cluster,
            advice: advice.unwrap_or_default(),
            regions,
            upgrade,
            transfers: service.admin().own_transfers(),
            quota_ratio: service.usage().quotas().fullest().first().map_or(0.0, QuotaUse::ratio),
        }
    }
}

impl Collector for ClusterMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let encoder = &mut encoder;
        gauge(encoder, "ready", "1 if this node is ready for clients", None, f64::from(u8::from(self.is_ready)))?;
        let version = [([("version", env!("CARGO_PKG_VERSION"))], 1.0)];
        gauges(encoder, "build_info", "The release of this node", None, version)?;
        if let Some((members, Partitions { all_owners, quorum, below_quorum, .. })) = &self.cluster {
            let in_state = |state| members.iter().filter(|member| member.state == state).count() as f64;
            let by_state = STATES.map(|state| ([("state", state)], in_state(state)));
            gauges(encoder, "members", "Members of the cluster, by state", None, by_state)?;
            let by_replicas = [("all", all_owners), ("quorum", quorum), ("below_quorum", below_quorum)];
            let by_replicas = by_replicas.map(|(replicas, count)| ([("owners", replicas)], f64::from(*count)));
            gauges(
                encoder,
                "partitions",
                "Partitions of the cluster, by how many replicas are available",
                None,
                by_replicas,
            )?;
            let fails = |name| f64::from(self.advice.iter().any(|advice| advice.check == name));
            let checks = Check::ALL.iter().map(|&(name, _)| ([("check", name)], fails(name)));
            gauges(encoder, "check_failing", "1 while a check of rondo status finds a problem", None, checks)?;
        }
        gauge(encoder, "quota_used_ratio", "Share of its quota that the fullest bucket uses", None, self.quota_ratio)?;
        let mut of_regions = |name, help, value: fn(&Region) -> f64| {
            let values = self.regions.iter().map(|region| ([("region", region.name.as_str())], value(region)));
            gauges(encoder, name, help, None, values)
        };
        of_regions("region_places", "Owners that a key can have in a region", |it| it.places.into())?;
        of_regions("region_members", "Members of a region", |it| it.members as f64)?;
        of_regions("region_members_up", "Members of a region that are not down", |it| it.up as f64)?;
        of_regions("region_lag_seconds", "How far a region is behind this node", |it| it.lag_seconds as f64)?;
        if let Some(Upgrade { cluster_version, highest_version, held, .. }) = self.upgrade {
            let mut number = |name, help, value: u8| gauge(encoder, name, help, None, f64::from(value));
            number("cluster_version", "The version of the formats and features in use", cluster_version)?;
            number("cluster_version_highest", "The highest cluster version that this node knows", highest_version)?;
            number("upgrade_held", "1 if only an operator raises the cluster version", held.into())?;
        }
        let Progress { receiving, waiting, leaving, .. } = &self.transfers;
        let by_step = [("copying", receiving.len()), ("waiting", *waiting), ("removing", leaving.len())];
        let by_step = by_step.map(|(step, count)| ([("step", step)], count as f64));
        gauges(encoder, "transfer_partitions", "Partitions that this node gets or gives away", None, by_step)
    }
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
