//! Backups copy accounts while clients move money between them, and one node may be sick (B9).

use std::sync::Arc;
use std::time::Duration;

use rondo_api::backup::{Page, PageRequest, PageRow, SnapshotAnswer, SnapshotRequest};
use rondo_model::transactions::BUCKETS;
use rondo_ring::PartitionId;
use rondo_server::Backups;
use rondo_storage::versions::Object;
use serde_json::json;
use tokio::time::sleep;

use super::deaths::deaths;
use super::sickness::AILMENTS;
use super::{Report, run_with};
use crate::plan::faults::{Ailment, FaultPlan, Rates};
use crate::plan::setup::Setup;
use crate::world::World;
use crate::world::http::request;

/// Name of the invariant about the copied rows.
pub const CONSISTENT: &str = "a backup has each transaction whole or not at all";
/// Name of the invariant about the clients.
pub const UNDISTURBED: &str = "no transaction fails or takes over 2 s during a backup";

const LOAD_FOR: Duration = Duration::from_secs(8);
const WAIT_MAX: Duration = Duration::from_secs(2);
const CLIENTS: usize = 6;
const ACCOUNTS: usize = 24;
/// Every so many transfers open an account, so that a backup meets keys that are newer than its snapshot.
const TRANSFERS_PER_OPENING: usize = 10;
/// The time between two pages. Most accounts change while a backup runs.
const PAGE_PAUSE: Duration = Duration::from_millis(100);
/// The time between two backups.
const BACKUP_PAUSE: Duration = Duration::from_secs(1);
const SYNCS: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(15));

/// Ten seeds in a row have each of the [`AILMENTS`], in turns with three and with five nodes. The first node makes the backups.
#[must_use]
pub fn back_up(seed: u64, mutant: &'static str) -> Report {
    let plan = FaultPlan { rates: Rates { slow_syncs: Some(SYNCS), ..Rates::default() }, ..FaultPlan::default() };
    let nodes = [3, 5][seed as usize / AILMENTS.len() % 2];
    let setup = Setup { kind: "scene", mutant, nodes, plan, heals_at: Duration::from_secs(60), ..deaths(seed) };
    run_with(setup, async |world| {
        world.bootstrap().await;
        world.begin_faults();
        let (ailment, sick) = (AILMENTS[seed as usize % AILMENTS.len()], nodes - 1);
        let onset = world.random.duration(Duration::ZERO, Duration::from_secs(2));
        world.after(onset, move |world| ailment.into_iter().for_each(|it| world.afflict(sick, it, LOAD_FOR)));
        // A node cannot hide from its own clients that its process stands still, or that it is cut off.
        let is_asked = matches!(ailment, None | Some(Ailment::SlowDisk | Ailment::HungDisk | Ailment::FullDisk));
        let until = world.now + LOAD_FOR;
        (0..CLIENTS).for_each(|client| world.transfer_until(client % if is_asked { nodes } else { sick }, until));
        world.after(BACKUP_PAUSE, move |world| world.back_up_until(until));
        world.run_for(2 * LOAD_FOR).await;
    })
}

/// The sum of all accounts in a backup, or why the backup would not be called consistent.
async fn total(backups: Arc<Backups>, partitions: u16) -> Result<i64, &'static str> {
    let Ok(SnapshotAnswer::Taken(snapshot)) = backups.snapshot(SnapshotRequest::Take).await else {
        return Err("failed attempts at a snapshot");
    };
    let mut pages = Vec::new();
    for partition in (0..partitions).map(PartitionId) {
        pages.push(page(&backups, partition, snapshot.id).await);
    }
    backups.snapshot(SnapshotRequest::Release(snapshot.id)).await.expect("the first node serves");
    let is_from_snapshot = pages.iter().all(|page| page.is_from_snapshot);
    is_from_snapshot.then(|| pages.iter().flat_map(|page| &page.rows).map(balance).sum()).ok_or("lost snapshots")
}

/// Asks until a replica sends the page, as the command line does.
async fn page(backups: &Arc<Backups>, partition: PartitionId, snapshot: u64) -> Page {
    loop {
        sleep(PAGE_PAUSE).await;
        let request = PageRequest { snapshot: Some(snapshot), ..PageRequest::default() };
        if let Ok(bytes) = backups.page(partition, request).await {
            let page = Page::decode(&bytes).expect("the node is of this release");
            assert!(page.next.is_none(), "a partition has few rows");
            return page;
        }
    }
}

fn balance(row: &PageRow) -> i64 {
    let PageRow::New(_, envelope) = row else { unreachable!("the request names no known rows") };
    let object = Object::decode(envelope).expect("a page has intact rows");
    let value = object.register().and_then(|version| version.value.as_ref());
    value.map_or(0, |value| serde_json::from_slice(value).expect("an account is a number"))
}

impl World {
    fn transfer_until(&mut self, node: usize, until: Duration) {
        if self.now >= until {
            return;
        }
        let from = self.random.index(ACCOUNTS);
        let to = match self.random.index(TRANSFERS_PER_OPENING) {
            0 => format!("new-{}", self.serial()),
            _ => ((from + 1 + self.random.index(ACCOUNTS - 1)) % ACCOUNTS).to_string(),
        };
        // With different amounts, the halves of several transfers do not add up to 0.
        let amount = 1 + self.random.index(1_000_000) as i64;
        let add = |key: String, amount| json!({"op": "add", "bucket": BUCKETS[0], "key": key, "add": amount});
        let (lines, began) = (json!([add(from.to_string(), -amount), add(to, amount)]), self.now);
        self.send_http(node, request("POST", "/v1/transaction", lines), move |world, response| {
            let took = world.now - began;
            let is_disturbed = response.status != 200 || took > WAIT_MAX;
            world.violated(
                UNDISTURBED,
                is_disturbed.then(|| format!("at node {node}, after {took:?}: {}", response.body)),
            );
            world.transfer_until(node, until);
        });
    }

    fn back_up_until(&mut self, until: Duration) {
        if self.now >= until {
            return;
        }
        let partitions = self.setup.partitions;
        let copy = move |service: Arc<rondo_server::Service>| total(service.backups().clone(), partitions);
        self.ask(0, copy, move |world, total| {
            match total {
                Ok(0) => world.history.count("consistent backups"),
                Ok(total) => world.violated(CONSISTENT, [format!("the accounts add up to {total}")]),
                Err(why) => world.history.count(why),
            }
            world.after(BACKUP_PAUSE, move |world| world.back_up_until(until));
        });
    }
}
