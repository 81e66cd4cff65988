//! One node has the only copies of many W=1 writes, and takes more all the time. Its operator drains it or lets it leave,
//! and destroys its disk as soon as the cluster allows that.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_storage::Key;
use rondo_storage::store::StoredKey;
use serde_json::json;

use crate::clients::ledger::EVENTUAL;
use crate::plan::geography::Geography;
use crate::plan::incidents::Incident;
use crate::plan::kinds::{advice, millis};
use crate::plan::members::MemberPlan;
use crate::plan::setup::{BucketPlan, Setup};
use crate::world::World;
use crate::world::http::request;
use crate::world::process::Presence;

pub(crate) const KIND: &str = "handover";
/// Name of the invariant about the writes of a node that was released.
pub const KEPT: &str = "a node that may stop has no only copy";
/// Name of the invariant that the wait ends under steady traffic.
pub const ENDS: &str = "a handover ends";

/// The node that is replaced.
const LEAVER: usize = 0;
const VALUE_BYTES: usize = 20_000;
const PATIENCE: Duration = Duration::from_secs(120);
const SECOND: Duration = Duration::from_secs(1);

/// The site of each node, the N of the bucket, and how the node goes.
const CASES: [(&[usize], u8, Departure); 6] = [
    (&[1, 0, 0], 3, Departure::Drain),
    (&[0, 1, 2, 0, 1, 2], 2, Departure::Drain),
    (&[1, 0, 0, 0], 3, Departure::Leave),
    (&[1, 0], 2, Departure::Drain),
    (&[1, 0, 0, 0, 0], 5, Departure::Drain),
    (&[0, 1, 2, 0, 1, 2], 2, Departure::Leave),
];
/// The number of seeds in a row that have each case once. They take turns at having room for hints.
pub const HANDOVER_CASES: u64 = CASES.len() as u64;

#[derive(Clone, Copy, Debug)]
enum Departure {
    Drain,
    Leave,
}

/// The links between the sites are slow. Until a drain begins, they carry less than the client writes.
#[must_use]
pub fn handover(seed: u64) -> Setup {
    let (sites, n, _) = CASES[seed as usize % CASES.len()];
    let has_hints = (seed / HANDOVER_CASES).is_multiple_of(2);

    Setup {
        kind: KIND,
        nodes: sites.len(),
        n,
        buckets: vec![BucketPlan::new(EVENTUAL, n, 0)],
        geography: Some(Geography::with_slow_links(sites, 1_000_000)),
        hint_bytes: (!has_hints).then_some(1),
        incidents: Vec::new(),
        members: MemberPlan::default(),
        ..advice(seed)
    }
}

type Acknowledged = Arc<Mutex<Vec<Key>>>;

impl World {
    pub(super) async fn live_through_handover(&mut self) {
        self.bootstrap().await;

        let acknowledged = Acknowledged::default();
        self.write_at_leaver(0, acknowledged.clone());
        self.cut_off_leaver();
        let outage = millis(&mut self.random, 4_000, 6_000);
        self.run_for(outage).await;
        self.rejoin();

        let departure = self.departure();
        let is_released = match departure {
            Departure::Drain => self.drain_leaver().await,
            Departure::Leave => self.let_leaver_leave().await,
        };
        if !is_released {
            return self.violated(ENDS, [format!("{departure:?} still waits")]);
        }

        self.ledger.is_closed = true;
        self.judge_copies(&acknowledged).await;
    }

    /// Writes one new key after the other, until the ledger is closed. Every other write may use fallbacks.
    fn write_at_leaver(&mut self, number: usize, acknowledged: Acknowledged) {
        if self.ledger.is_closed || !self.nodes[LEAVER].is_answering(self.now) {
            return;
        }

        let key = Key::new(EVENTUAL, &format!("k{number}")).expect("a valid key");
        let quorum = ["strict", "sloppy"][number % 2];
        let mut put = request("PUT", format!("/v1/kv/{EVENTUAL}/k{number}"), json!("x".repeat(VALUE_BYTES)));
        put.headers.extend([("Rondo-W", "1".into()), ("Rondo-Quorum", quorum.into())]);

        // A leaving node does not slow its clients down, so they must leave room on the link.
        let pause = match self.departure() {
            Departure::Drain => Duration::from_millis(30),
            Departure::Leave => Duration::from_millis(120),
        };

        self.send_http(LEAVER, put, move |world, response| {
            if response.status < 300 {
                world.history.count("writes acknowledged");
                acknowledged.lock().push(key);
            }
            world.after(pause, move |world| world.write_at_leaver(number + 1, acknowledged));
        });
    }

    fn departure(&self) -> Departure {
        CASES[self.setup.seed as usize % CASES.len()].2
    }

    fn cut_off_leaver(&mut self) {
        self.cuts.extend((0..self.nodes.len()).flat_map(|other| [(LEAVER, other), (other, LEAVER)]));
    }

    async fn drain_leaver(&mut self) -> bool {
        let gives_up_at = self.now + PATIENCE;
        let asked = self.random.index(self.nodes.len());
        let body = json!({"node": self.nodes[LEAVER].name, "if_safe": true});
        let drain = || request("POST", "/v1/admin/drain", &body);

        while let Some(refusal) = self.call(asked, drain()).await.filter(|response| response.status != 202) {
            self.trace.event(self.now, asked, "refuses a stop", 0, || refusal.body);
            if self.now >= gives_up_at {
                return false;
            }
            self.history.count("stops refused");
            self.run_for(SECOND).await;
        }

        // The operator takes a moment, in which the node still has clients, and cannot pass their writes on.
        self.cut_off_leaver();
        self.run_for(SECOND).await;

        self.ledger.is_closed = true;
        self.cause_incident(Incident::LostDirectory, LEAVER);
        self.rejoin();
        true
    }

    async fn let_leaver_leave(&mut self) -> bool {
        let gives_up_at = self.now + PATIENCE;
        let leave = || request("POST", "/v1/admin/leave", "{}");

        while self.now < gives_up_at && self.call(LEAVER, leave()).await.is_none_or(|it| it.status >= 300) {
            self.run_for(SECOND).await;
        }

        self.run_until(PATIENCE, |world| world.nodes[LEAVER].presence == Presence::Gone).await
    }

    async fn judge_copies(&mut self, acknowledged: &Acknowledged) {
        let lost = |world: &Self| {
            let is_stored = |key: &Key| {
                let held = world.held(key);
                held.iter().any(|(node, stored)| *node != LEAVER && matches!(stored, StoredKey::Found(_)))
            };
            Vec::from_iter(acknowledged.lock().iter().filter(|key| !is_stored(key)).cloned())
        };

        // The hints on other nodes have yet to arrive.
        for _ in 0..30 {
            if lost(self).is_empty() {
                return;
            }
            self.run_for(SECOND).await;
        }

        let (lost, all) = (lost(self), acknowledged.lock().len());
        self.violated(
            KEPT,
            lost.first().map(|first| format!("{} of {all} keys are gone, such as {first:?}", lost.len())),
        );
    }
}
