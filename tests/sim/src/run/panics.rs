//! The handler of a request panics.

use rondo_model::HttpResponse;
use rondo_server::panics::contained_total;

use super::{Report, run_with};
use crate::kinds::fixed;
use crate::plan::faults::FaultPlan;
use crate::plan::setup::Setup;
use crate::world::World;
use crate::world::http::request;

/// The client gets a 500 that does not rule out its write, the panic is counted, and the node serves the next request.
#[must_use]
pub fn panic_in_a_handler(seed: u64) -> Report {
    let quiet = Setup { buckets: Vec::new(), clients: 0, plan: FaultPlan::default(), ..fixed(seed) };

    run_with(Setup { kind: "scene", mutant: "panics in a bucket change", ..quiet }, async |world| {
        world.bootstrap().await;
        let panics_before = contained_total();

        let failed = send(world, "PUT", "/v1/buckets/b").await;
        assert_eq!(failed.status, 500, "{}", failed.body);
        assert!(failed.body.contains(r#""outcome":"unknown""#), "{}", failed.body);
        assert_eq!(contained_total(), panics_before + 1);

        assert_eq!(send(world, "PUT", "/v1/kv/b/k").await.status, 204);
    })
}

async fn send(world: &mut World, method: &'static str, path: &str) -> HttpResponse {
    world.call(0, request(method, path, "{}")).await.expect("the node runs")
}
