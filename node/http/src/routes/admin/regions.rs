//! The body and the checks of `POST /v1/admin/regions`, which assigns the replica slots to the regions.
//!
//! The API and the source call replica slots *places*. With `eu=3 us=3`, a key's first three replicas are in `eu` and
//! the next three in `us`.
//!
//! `admin.rs` has the handler, which serves all membership changes. It calls `change` to turn the body into a change of
//! the topology, and then `check_buckets`.

use rondo_coordinator::{Bucket, ConsistencyLevel};
use rondo_ring::ReplicaSlots;
use rondo_ring::regions::PlacesError;
use rondo_ring::topology::Change;
use rondo_server::Service;
use rondo_text::counted;
use schemars::JsonSchema;
use serde::Deserialize;

use super::changes::{ChangeBody, MemberChange, Members, checked_name};
use crate::problem::{Kind, Problem};

/// Sets the number of replica slots (places) of each region.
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
        // `ReplicaSlots` lists only the regions that have slots.
        let mut with_slots = Vec::new();
        let mut without_slots = Vec::new();
        for region in &self.regions {
            let name = checked_name("name", &region.name)?;
            if region.places > 0 {
                with_slots.push((name, region.places));
            } else {
                without_slots.push(name);
            }
        }

        let invalid = |error: PlacesError| Problem::new(Kind::BadRequest, error.to_string());
        let places = ReplicaSlots::try_from(with_slots).map_err(invalid)?;

        // `try_from` cannot notice a region that is listed once with slots and once without.
        if let Some(name) = without_slots.into_iter().find(|name| places.of(name) > 0) {
            return Err(invalid(PlacesError::Repeated(name)));
        }
        if places.is_empty() {
            return Err(Problem::parameter("places", "0", "1 to 9 in total across all regions"));
        }

        // The handler expects the member that a change is about. This change is about none, so this node stands in.
        Ok((members.this()?, Change::Regions(places)))
    }
}

/// Refuses to reduce the number of replica slots below the R or W of a bucket. `replicas_now` is the highest number of
/// replicas that a key can have before the change. Changes other than those of the regions always pass.
pub(super) fn check_buckets(service: &Service, change: &Change, replicas_now: usize) -> Result<(), Problem> {
    let Change::Regions(places) = change else { return Ok(()) };
    let replicas_after = places.total();

    // A level such as `quorum` adapts to the number of replicas, so only a number can become impossible. Going from 6
    // replicas to 3 is refused for a W of 4 to 6. A W of 7 cannot be met even now, so it does not block the change.
    let becomes_impossible = |level| match level {
        ConsistencyLevel::Count(count) => (replicas_after + 1..=replicas_now).contains(&count.into()),
        _ => false,
    };
    let check = |name: &str, bucket: &Bucket| {
        if becomes_impossible(bucket.r) || becomes_impossible(bucket.w) {
            return Err(too_few_replicas(name, replicas_after));
        }
        Ok(())
    };

    let buckets = service.buckets().all();
    let defaults = service.buckets().defaults();
    for (name, bucket) in &buckets {
        check(&format!("bucket {name}"), bucket)?;
    }
    check("the default settings", &defaults)
}

fn too_few_replicas(name: &str, replicas: usize) -> Problem {
    let replicas = counted(replicas, "replica", "replicas");
    let detail = format!("the R or W of {name} needs more than {replicas}: lower it first");
    Problem::new(Kind::ChangeRefused, detail)
}
