//! The parts of `rondo regions` that differ from other membership changes: its arguments, its checks and its table.
//!
//! Each region has a number of *replica slots*: positions in every key's list of replicas. JSON calls them `places`.

use std::fmt;
use std::str::FromStr;

use rondo_api::{Cluster, Region};
use serde::Serialize;

use crate::arguments::Target;
use crate::connection::client::fetch;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_json, table};

/// An argument such as `eu=3`: a region, and the number of replica slots that it should have.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct RegionSlots {
    name: String,
    places: u8,
}

impl FromStr for RegionSlots {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Some((name, places)) = text.split_once('=')
            && rondo_config::is_name(name)
            && let Ok(places) = places.parse()
        {
            return Ok(Self { name: name.into(), places });
        }
        Err("expected a region name and its number of replicas, such as eu=3")
    }
}

impl fmt::Display for RegionSlots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.places)
    }
}

async fn fetch_regions(target: &Target) -> Result<Vec<Region>, Failure> {
    let cluster: Cluster = fetch(&target.endpoint, "/v1/cluster").await?.json()?;
    Ok(cluster.regions)
}

/// `rondo regions` without arguments: shows the regions.
pub(super) async fn list(target: &Target) -> Result<(), Failure> {
    let regions = fetch_regions(target).await?;
    match target.output {
        Output::Json => print_json(&serde_json::json!({ "regions": regions })),
        Output::Table => print(&regions_table(&regions).unwrap_or_else(|| "the cluster has no regions".into())),
    }
}

/// Returns a table of the regions, or `None` if there are none.
pub(crate) fn regions_table(regions: &[Region]) -> Option<String> {
    if regions.is_empty() {
        return None;
    }

    let mut rows = Vec::new();
    for Region { name, places, members, up, lag_seconds } in regions {
        rows.push(vec![name.clone(), places.to_string(), format!("{up} of {members}"), format!("{lag_seconds} s")]);
    }
    Some(table(&["region", "replicas", "members up", "lag"], &rows))
}

/// Fails if `wanted` omits a region that has replica slots.
///
/// `rondo regions us=3` reads like an addition, but the list replaces the old one. It would move all data out of the
/// other regions.
pub(super) async fn check_all_named(target: &Target, wanted: &[RegionSlots]) -> Result<(), Failure> {
    let mut choices = Vec::new();
    for Region { name, places, .. } in fetch_regions(target).await? {
        let is_named = wanted.iter().any(|region| region.name == name);
        if places > 0 && !is_named {
            choices.push(format!("{name}={places} keeps the data in {name}, and {name}=0 moves all of it out"));
        }
    }

    if !choices.is_empty() {
        return Err(Failure::Failed(format!("list every region that has replicas: {}", choices.join("; "))));
    }
    Ok(())
}

/// Whether the cluster has exactly these replica slots, in this order. Regions without slots are ignored.
pub(super) fn are_reflected_in(wanted: &[RegionSlots], cluster: &Cluster) -> bool {
    let actual = cluster.regions.iter().filter(|region| region.places > 0).map(|region| (&region.name, region.places));
    let wanted = wanted.iter().filter(|region| region.places > 0).map(|region| (&region.name, region.places));
    actual.eq(wanted)
}
