//! `/v1/admin/regions`: the places of the regions.

use rondo_coordinator::ConsistencyLevel;
use rondo_ring::Places;
use rondo_ring::regions::PlacesError;
use rondo_ring::topology::Change;
use rondo_server::Service;
use rondo_text::counted;
use schemars::JsonSchema;
use serde::Deserialize;

use super::changes::{ChangeBody, MemberChange, Members, checked_name};
use crate::problem::{Kind, Problem};

/// The regions get other places.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RegionsWanted")]
#[schemars(extend("example" = {"regions": [{"name": "eu", "places": 3}, {"name": "us", "places": 3}]}))]
pub(crate) struct Regions {
    /// In the order of a key's replicas, with 1 to 9 places together. A region that is left out gets none.
    #[schemars(length(min = 1))]
    regions: Vec<Region>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
struct Region {
    #[schemars(pattern("^[A-Za-z0-9._-]{1,64}$"))]
    name: String,
    #[schemars(range(max = 9))]
    places: u8,
}

impl ChangeBody for Regions {
    const COMMAND: &'static str = "regions";
    const ALLOWED: &'static str = r#"{"regions":[{"name":"eu","places":3},{"name":"us","places":3}]}"#;

    fn change<'a>(&self, members: &Members<'a>) -> Result<MemberChange<'a>, Problem> {
        let invalid = |error: PlacesError| Problem::new(Kind::BadRequest, error.to_string());
        let checked = self.regions.iter().map(|region| Ok((checked_name("name", &region.name)?, region.places)));
        let (with, without): (Vec<_>, Vec<_>) =
            checked.collect::<Result<Vec<_>, Problem>>()?.into_iter().partition(|(_, places)| *places > 0);
        let places = Places::try_from(with).map_err(invalid)?;
        match without.into_iter().find(|(name, _)| places.of(name) > 0) {
            Some((name, _)) => Err(invalid(PlacesError::Repeated(name))),
            None if places.is_empty() => Err(Problem::parameter("places", "0", "1 to 9 in total across all regions")),
            None => Ok((members.this()?, Change::Regions(places))),
        }
    }
}

/// Refuses fewer places if the R or W of a bucket could not be met with them.
pub(super) fn check_buckets(service: &Service, change: &Change, replicas_now: usize) -> Result<(), Problem> {
    let Change::Regions(places) = change else { return Ok(()) };
    let is_lost =
        |level| matches!(level, ConsistencyLevel::Count(n) if (places.total() + 1..=replicas_now).contains(&n.into()));
    let (own, defaults) = (service.buckets().all(), service.buckets().defaults());
    let named = own.iter().map(|(name, bucket)| (format!("bucket {name}"), bucket));
    let mut all = named.chain([("the default settings".into(), &defaults)]);
    let Some((name, _)) = all.find(|(_, bucket)| is_lost(bucket.r) || is_lost(bucket.w)) else { return Ok(()) };
    let replicas = counted(places.total(), "replica", "replicas");
    let detail = format!("the R or W of {name} needs more than {replicas}: lower it first");
    Err(Problem::new(Kind::ChangeRefused, detail))
}
