//! `rondo regions`, and the regions in other commands.

use std::fmt;
use std::str::FromStr;

use rondo_api::{Cluster, Region};
use serde::Serialize;

use crate::arguments::Target;
use crate::connection::client::fetch;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_json, table};

/// The places that a region is to have: `eu=3`.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct RegionPlaces {
    name: String,
    places: u8,
}

impl FromStr for RegionPlaces {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts = text.split_once('=').filter(|(name, _)| rondo_config::is_name(name));
        let read = parts.and_then(|(name, places)| Some(Self { name: name.into(), places: places.parse().ok()? }));
        read.ok_or("expected a region name and its number of replicas, such as eu=3")
    }
}

impl fmt::Display for RegionPlaces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.places)
    }
}

async fn cluster(target: &Target) -> Result<Cluster, Failure> {
    Ok(fetch(&target.endpoint, "/v1/cluster").await?.json()?)
}

/// Shows the regions.
pub(super) async fn list(target: &Target) -> Result<(), Failure> {
    let regions = cluster(target).await?.regions;
    match target.output {
        Output::Json => print_json(&serde_json::json!({ "regions": regions })),
        Output::Table => print(&text(&regions).unwrap_or_else(|| "the cluster has no regions".into())),
    }
}

/// A table of the regions. `None` if there are none.
pub(crate) fn text(regions: &[Region]) -> Option<String> {
    let row = |Region { name, places, members, up, lag_seconds }: &Region| {
        vec![name.clone(), places.to_string(), format!("{up} of {members}"), format!("{lag_seconds} s")]
    };
    let rows = Vec::from_iter(regions.iter().map(row));
    (!rows.is_empty()).then(|| table(&["region", "replicas", "members up", "lag"], &rows))
}

/// Refuses a list that leaves out a region with places. `rondo regions us=3` reads like an addition, but would give up all
/// other regions.
pub(super) async fn check_all_named(target: &Target, wanted: &[RegionPlaces]) -> Result<(), Failure> {
    let regions = cluster(target).await?.regions;
    let omitted = regions.iter().filter(|region| region.places > 0 && wanted.iter().all(|it| it.name != region.name));
    let choices = Vec::from_iter(omitted.map(|Region { name, places, .. }| {
        format!("{name}={places} keeps the data in {name}, and {name}=0 moves all of it out")
    }));
    match choices.is_empty() {
        true => Ok(()),
        false => Err(Failure::Failed(format!("list every region that has replicas: {}", choices.join("; ")))),
    }
}

/// Whether the cluster has decided on these places.
pub(super) fn are_shown(wanted: &[RegionPlaces], cluster: &Cluster) -> bool {
    let shown = cluster.regions.iter().map(|region| (&region.name, region.places)).filter(|(_, places)| *places > 0);
    shown.eq(wanted.iter().map(|region| (&region.name, region.places)).filter(|(_, places)| *places > 0))
}
