//! Compares the status with the truth, while clients write and some nodes are sick.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_storage::Key;
use rondo_storage::store::StoredKey;
use serde_json::json;

use super::sickness::AILMENTS;
use crate::clients::ledger::EVENTUAL;
use crate::history::At;
use crate::operator::advice::Status;
use crate::plan::faults::Ailment;
use crate::plan::geography::Geography;
use crate::plan::kinds::advice;
use crate::plan::members::MemberPlan;
use crate::plan::setup::{BucketPlan, Setup};
use crate::world::World;
use crate::world::http::request;

pub(crate) const KIND: &str = "status";
/// Name of the invariant about default writes.
pub const WRITABLE: &str = "a healthy cluster takes default writes";
/// Name of the invariant about missing writes.
pub const REPLICATED: &str = "in a healthy cluster no replica has been behind for long";
/// Name of the invariant about nodes that have stepped down.
pub const NAMED: &str = "the status names a node that cannot write";
/// Name of the invariant against false alarms.
pub const CALM: &str = "a cluster without a fault is healthy";

const WRITE_INTERVAL: Duration = Duration::from_millis(50);
const VALUE_BYTES: usize = 12_000;
const LOOK_INTERVAL: Duration = Duration::from_millis(600);
const VERDICT_INTERVAL: Duration = Duration::from_millis(20);
const SICK_FOR: Duration = Duration::from_secs(15);
/// The time in which the cluster must be healthy again.
const RECOVERY_MAX: Duration = Duration::from_secs(120);
/// A replica counts as behind for long if it lacks a write of this age.
const MISSING_MAX: Duration = Duration::from_secs(10);
/// The status must explain a node that has been unable to write for this long.
const UNEXPLAINED_MAX: Duration = Duration::from_secs(5);

/// The ailments that strike all nodes at once, after those that strike one.
const EPIDEMICS: [Ailment; 1] = [Ailment::FullDisk];
/// The number of seeds in a row that have each fault once. They take turns at having room for hints.
pub const STATUS_CASES: u64 = (AILMENTS.len() + EPIDEMICS.len()) as u64;

/// The link to node 0, which falls sick, is slow. So the node takes some seconds to catch up.
#[must_use]
pub fn status(seed: u64) -> Setup {
    let has_hints = (seed / STATUS_CASES).is_multiple_of(2);
    let sites: &[usize] = if (seed / STATUS_CASES / 2).is_multiple_of(2) { &[1, 0, 0] } else { &[1, 0, 0, 0, 0] };

    Setup {
        kind: KIND,
        nodes: sites.len(),
        buckets: vec![BucketPlan::new(EVENTUAL, 3, 0)],
        geography: Some(Geography::with_slow_links(sites, 1_000_000)),
        hint_bytes: (!has_hints).then_some(1),
        incidents: Vec::new(),
        members: MemberPlan::default(),
        ..advice(seed)
    }
}

/// The acknowledged writes that some replica may still lack, the oldest first.
type Unreplicated = Arc<Mutex<VecDeque<(At, Key)>>>;

/// Since when each node has been unable to write.
type UnableSince = Arc<Mutex<BTreeMap<usize, At>>>;

impl World {
    pub(super) async fn live_under_observation(&mut self) {
        self.bootstrap().await;
        self.run_for(Duration::from_secs(2)).await;

        let unreplicated = Unreplicated::default();
        self.write_steadily(0, unreplicated.clone());
        let is_sick = self.spread_sickness();
        let recovered_at = self.now + SICK_FOR;

        let unable_since = UnableSince::default();
        self.watch_verdicts(unable_since.clone());
        let mut broken_promises = 0;

        loop {
            self.run_for(LOOK_INTERVAL).await;

            // Node 0 may not answer.
            let node = 1 + self.random.index(self.nodes.len() - 1);
            let asked_at = self.now;
            let status = self.status(node).await.expect("the node has a status");
            self.judge_explanations(&status, asked_at, &unable_since);

            if !is_sick && !status.is_all_right() {
                return self.violated(CALM, [format!("node {node} says {status}")]);
            }

            if !status.is_healthy() {
                self.history.add("replicas seen behind", status.has_check("behind").into());
                broken_promises = 0;
                if self.now > recovered_at + RECOVERY_MAX {
                    return self.violated(CALM, [format!("node {node} still says {status}")]);
                }
                continue;
            }

            self.judge_promise(node, &status, &mut broken_promises).await;
            self.judge_replication(&status, &unreplicated);

            if self.now > recovered_at + MISSING_MAX {
                return;
            }
        }
    }

    /// Returns false if the seed has no fault.
    fn spread_sickness(&mut self) -> bool {
        let case = (self.setup.seed % STATUS_CASES) as usize;

        match AILMENTS.get(case) {
            Some(None) => return false,
            Some(Some(ailment)) => self.afflict(0, *ailment, SICK_FOR),
            None => {
                (0..self.nodes.len()).for_each(|node| self.afflict(node, EPIDEMICS[case - AILMENTS.len()], SICK_FOR))
            }
        }

        true
    }

    fn write_steadily(&mut self, number: usize, unreplicated: Unreplicated) {
        let node = 1 + number % (self.nodes.len() - 1);
        let key = Key::new(EVENTUAL, &format!("k{number}")).expect("a valid key");
        let put = request("PUT", format!("/v1/kv/{EVENTUAL}/k{number}"), json!("x".repeat(VALUE_BYTES)));

        let so_far = unreplicated.clone();
        self.send_http(node, put, move |world, response| {
            if response.status < 300 {
                so_far.lock().push_back((world.now, key));
            }
        });

        self.after(WRITE_INTERVAL, move |world| world.write_steadily(number + 1, unreplicated));
    }

    /// One write may fail because a fault has just begun.
    async fn judge_promise(&mut self, node: usize, status: &Status, broken_in_a_row: &mut u32) {
        let response = self.call(node, request("PUT", format!("/v1/kv/{EVENTUAL}/probe"), "1")).await;
        self.history.count("promises of the status tested");

        if response.as_ref().is_some_and(|response| response.status < 300) {
            *broken_in_a_row = 0;
            return;
        }

        *broken_in_a_row += 1;
        if *broken_in_a_row > 2 {
            self.violated(WRITABLE, [format!("node {node} says {status}, and a write gets {response:?}")]);
        }
    }

    fn judge_replication(&mut self, status: &Status, unreplicated: &Unreplicated) {
        let mut unreplicated = unreplicated.lock();

        while let Some((written_at, key)) = unreplicated.front().filter(|(at, _)| *at + MISSING_MAX < self.now) {
            let held = self.held(key);
            if let Some((node, _)) = held.iter().find(|(_, stored)| *stored == StoredKey::Missing) {
                let what = format!("node {node} lacks {key:?} of {written_at:?}, but the status is {status}");
                return self.violated(REPLICATED, [what]);
            }
            unreplicated.pop_front();
        }
    }

    fn watch_verdicts(&mut self, unable_since: UnableSince) {
        for node in 0..self.nodes.len() {
            let view = self.nodes[node].process.as_ref().and_then(|process| process.service.view());
            if view.is_none_or(|view| view.can_write()) {
                unable_since.lock().remove(&node);
            } else {
                unable_since.lock().entry(node).or_insert(self.now);
            }
        }

        self.after(VERDICT_INTERVAL, |world| world.watch_verdicts(unable_since));
    }

    fn judge_explanations(&mut self, status: &Status, asked_at: At, unable_since: &UnableSince) {
        let unable_since = unable_since.lock().clone();

        for (node, since) in unable_since.into_iter().filter(|(_, since)| *since + UNEXPLAINED_MAX <= asked_at) {
            self.history.count("nodes seen unable to write");
            let is_named = status.blames(&self.nodes[node].name);
            self.violated(NAMED, (!is_named).then(|| format!("node {node} since {since:?}: {status}")));
        }
    }
}
