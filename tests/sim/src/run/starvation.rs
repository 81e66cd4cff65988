//! Clients of one region write more than the links to the others carry.

use std::time::Duration;

use rondo_config::Settings;
use rondo_model::{Bucket, Kind, Workload};
use rondo_storage::Key;
use rondo_storage::store::StoredKey;

use super::{Report, run_with};
use crate::plan::faults::FaultPlan;
use crate::plan::geography::Geography;
use crate::plan::setup::Setup;
use crate::world::World;
use crate::world::http::request;

const LINK_BYTES_PER_SECOND: u32 = 100_000;
const VALUE_BYTES: usize = 5_000;
/// With three copies in the second region, the writes need three times what the link carries.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
const WRITES: usize = 500;
/// By then the nodes have opened the connections that the delay calls for.
const SETTLED_AFTER: usize = 300;
/// Three times what the link needs for all copies.
const CATCHING_UP: Duration = Duration::from_secs(225);
/// The router's queue, if other programs keep it full.
const CROWDED_FOR: Duration = Duration::from_secs(2);

/// Runs regions of three, three and one nodes. If the link `is_shared`, other programs fill it too while the clients write.
///
/// The report counts the `connections opened` in the last 10 s of the writes, the `clock alarms` and the `failed local writes`.
#[must_use]
pub fn starve(seed: u64, is_shared: bool) -> Report {
    let drawn = crate::kinds::regions(4);
    let slow = |drawn| Geography {
        round_trip: Duration::from_millis(150),
        jitter: Duration::from_millis(5),
        bytes_per_second: LINK_BYTES_PER_SECOND,
        ..drawn
    };
    let bucket = Bucket::of(Kind::Siblings);
    let keys = Vec::from_iter((0..WRITES).map(|at| Key::new(&bucket.name(), &format!("k{at}")).expect("a valid key")));
    let setup = Setup {
        kind: "scene",
        seed,
        geography: drawn.geography.map(slow),
        workload: Some(Workload { regions: 3, ..Workload::new(vec![bucket], (1, 1), WRITE_INTERVAL) }),
        compare_interval: Duration::from_millis(Settings::default().anti_entropy.interval_ms.into()),
        clock_error: Duration::from_millis(10),
        plan: FaultPlan::default(),
        ..drawn
    };
    run_with(setup, async |world| {
        world.bootstrap().await;
        world.run_for(Duration::from_secs(3)).await;
        let mut before = world.traffic;
        for (turn, key) in keys.iter().enumerate() {
            if turn == SETTLED_AFTER {
                before = world.traffic;
            }
            if is_shared {
                world.crowd_links(CROWDED_FOR);
            }
            world.write_locally(2 * (turn % 3), key);
            world.watch_clocks_for(WRITE_INTERVAL).await;
        }
        world.history.add("connections opened", world.traffic.since(before).connections as usize);
        let (began, is_found) = (world.now, |(_, stored): &(usize, StoredKey)| matches!(stored, StoredKey::Found(_)));
        while !keys.iter().all(|key| world.held(key).iter().all(is_found)) {
            assert!(world.now < began + CATCHING_UP, "the other regions do not catch up");
            world.watch_clocks_for(Duration::from_millis(500)).await;
        }
        world.history.add("seconds to catch up", (world.now - began).as_secs() as usize);
    })
}

impl World {
    fn write_locally(&self, node: usize, key: &Key) {
        let target = format!("/v1/kv/{}/{}?w=local-quorum", key.bucket(), key.key());
        // Values that compress would hardly load the link during a repair.
        let mut random = rondo_ring::Random::new(key.token().0);
        let value = String::from_iter((0..VALUE_BYTES / 16).map(|_| format!("{:016x}", random.bits())));
        self.send_http(node, request("PUT", target, format!("\"{value}\"")), |world, response| {
            world.history.add("failed local writes", usize::from(response.status != 204));
        });
    }

    async fn watch_clocks_for(&mut self, time: Duration) {
        self.run_for(time).await;
        let alarms = self.running().filter(|(_, process)| process.store.clock().error_us() != 0).count();
        self.history.add("clock alarms", alarms);
    }
}
