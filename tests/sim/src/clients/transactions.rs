//! Drives the [clients of transactions](rondo_model::transactions), and checks that no intent stays behind.

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_model::HttpResponse;
pub use rondo_model::transactions::{ANSWERED, BALANCED, LISTED, SERIALIZABLE};
use rondo_model::transactions::{Attempt, BUCKETS, Clients, properties};
use rondo_storage::Key;
use rondo_storage::engine::{Engine, Keyspace};
use rondo_storage::store::Store;
use serde_json::json;

use crate::exclusions::{self, Extent};
use crate::history::At;
use crate::world::World;

/// Name of the invariant about what transactions leave.
pub const NO_INTENT: &str = "no intent stays behind";
/// Name of the invariant of runs without faults, and of the end of each run.
pub const SERVED: &str = "conflicts make a transaction wait, not fail";

/// The time in which a healthy cluster removes an intent that no request meets.
pub(crate) const SWEPT_WITHIN: Duration = Duration::from_secs(10);
/// The time in which a cluster at rest answers all requests of the survey.
const PATIENCE: Duration = Duration::from_secs(120);
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The clients of transactions in a run.
#[derive(Debug)]
pub(crate) struct Transactions {
    clients: Clients,
    /// The number of the attempt that each client waits for.
    waiting: BTreeMap<usize, u64>,
    /// Whether the survey has begun.
    is_ending: bool,
}

impl World {
    fn transactions(&mut self) -> &mut Transactions {
        self.transactions.as_mut().expect("the run has clients of transactions")
    }

    /// The second bucket has leases, and the N of the planned registers, so that the keys of a transaction have different replicas.
    pub(crate) async fn create_transaction_buckets(&mut self) {
        let Some(plan) = self.setup.transactions else { return };
        for name in BUCKETS {
            let mut wanted = properties();
            if name == BUCKETS[1] {
                wanted["lease_reads"] = true.into();
                if let Some(planned) =
                    self.setup.buckets.iter().find(|it| it.is_linearizable && it.created_at.is_none())
                {
                    wanted["n"] = planned.n.into();
                }
            }
            self.set_bucket_everywhere(name, wanted).await;
            if plan.followed_every.is_some() {
                self.set_bucket_everywhere(name, json!({ "keep_changes": 86_400 })).await;
            }
        }
    }

    pub(crate) fn begin_transactions(&mut self) {
        let Some(plan) = self.setup.transactions else { return };
        let clients = Clients::new(plan.mix, self.random.bits());
        self.transactions = Some(Transactions { clients, waiting: BTreeMap::new(), is_ending: false });
        (0..plan.mix.clients).for_each(|client| self.after(At::ZERO, move |world| world.transact(client)));
        self.at(self.setup.heals_at + Duration::from_secs(2), |world| world.transactions().clients.stop());
        // The nodes know this fault as a mutant.
        if plan.are_abandoned && self.setup.mutant.is_empty() {
            rondo_simulation::with(|simulation| simulation.mutant = "abandons transactions");
            self.at(self.setup.heals_at, |_| _ = rondo_simulation::with(|simulation| simulation.mutant = ""));
        }
    }

    /// The keys that these clients have used so far.
    pub(crate) fn transaction_keys(&self) -> Vec<Key> {
        let keys = self.transactions.iter().flat_map(|it| it.clients.keys());
        keys.map(|(bucket, key)| Key::new(bucket, key).expect("a valid key")).collect()
    }

    pub(crate) fn are_transactions_idle(&self) -> bool {
        self.transactions.as_ref().is_none_or(|it| it.clients.are_idle())
    }

    /// Sends the next attempt of a client. A node that is paused carries it out when it goes on, although its client may have left.
    fn transact(&mut self, client: usize) {
        let (now, id) = (self.now, self.serial());
        let open = self.running().filter(|(_, it)| it.service.view().is_some() && !it.machine.is_closed());
        let nodes: Vec<_> = open.map(|(node, _)| node).collect();
        if nodes.is_empty() {
            return self.after(RETRY_AFTER, move |world| world.transact(client));
        }
        let Some(attempt) = self.transactions().clients.attempt(client, &nodes, now) else { return };
        let Attempt { node, request, patience, may_fail } = attempt;
        self.transactions().waiting.insert(client, id);
        self.trace.event(now, node, "asked", id, || format!("client {client}: {request:?}"));
        self.after(patience, move |world| world.end_attempt((client, id), None));
        let is_retry = request.headers.iter().any(|(name, _)| *name == "Idempotency-Age");
        let must_succeed = !may_fail && self.serves_every_transaction();
        self.send_http(node, request, move |world, response| {
            let line = || format!("client {client}: {} {}", response.status, response.body);
            world.trace.event(world.now, node, "answers", response.status.into(), line);
            if must_succeed && response.status >= 500 && !world.has_left_and_refused(node, &response, is_retry) {
                world.violated(SERVED, [format!("client {client} at node {node}: {}", response.body)]);
            }
            world.end_attempt((client, id), Some(&response));
        });
    }

    fn serves_every_transaction(&mut self) -> bool {
        self.history.is_healthy
            || self.history.is_calm
            || self.setup.has_only_broken_links()
            || self.transactions().is_ending
    }

    /// A retry gets the same refusals as a first attempt, but is not told that it was not applied.
    fn has_left_and_refused(&self, node: usize, response: &HttpResponse, is_retry: bool) -> bool {
        let is_member = self.topology().members().iter().any(|member| Some(member.id) == self.nodes[node].id);
        let has_type = |name: &&str| response.body.contains(&format!("urn:rondo:problem:{name}"));
        let is_refused = match is_retry {
            true => ["not-ready", "quorum-unavailable"].iter().any(has_type),
            false => response.body.contains("not-applied"),
        };
        exclusions::HAS_LEFT.applies_if(!is_member && is_refused)
    }

    fn end_attempt(&mut self, (client, id): (usize, u64), response: Option<&HttpResponse>) {
        let (now, transactions) = (self.now, self.transactions());
        if transactions.waiting.get(&client) == Some(&id) {
            transactions.waiting.remove(&client);
            let pause = transactions.clients.receive(client, response, now);
            self.after(pause, move |world| world.transact(client));
        }
    }

    /// The rows with an intent on the nodes that run. It reads the rows themselves, and does not trust the sweeper's index.
    pub(crate) fn intents(&self) -> Vec<String> {
        let mut intents = Vec::new();
        for (node, process) in self.running() {
            let rows = self.nodes[node].disk.engine.scan(Keyspace::Objects, &[], None, usize::MAX).unwrap_or_default();
            let keys = rows.into_iter().filter_map(|(row, _)| Key::from_row(row).ok());
            for key in keys.filter(|key| BUCKETS.contains(&key.bucket())) {
                let object = Store::decode(&process.store.stored(&key)).unwrap_or_default();
                intents.extend(object.intent().map(|intent| format!("{key:?} at node {node}: {intent:?}")));
            }
        }
        intents
    }

    /// Comes before the last reads, which would resolve the intents.
    pub(crate) async fn judge_intents(&mut self) {
        if self.transactions.is_some() {
            self.run_until(SWEPT_WITHIN, |world| world.intents().is_empty()).await;
            self.violated(NO_INTENT, self.intents());
        }
    }

    /// Reads and writes every key once more, and judges the history.
    pub(crate) async fn judge_transactions(&mut self) {
        let Some(transactions) = self.transactions.as_mut() else { return };
        transactions.is_ending = true;
        transactions.clients.survey().for_each(|client| self.transact(client));
        let has_ended = self.run_until(PATIENCE, Self::are_transactions_idle).await;
        self.violated(SERVED, (!has_ended).then(|| "the last transactions do not end".into()));
        let keys = self.transaction_keys();
        let losses = keys.iter().flat_map(|key| self.history.losses_of(key, At::ZERO, Extent::AllCopies));
        let double_loss = losses.map(|loss| loss.at).min();
        let clients = &self.transactions().clients;
        let (mut broken, counts) = (clients.judge(At::MAX), clients.counts());
        if let Some(at) = double_loss.filter(|_| !broken.is_empty()) {
            broken = clients.judge(at);
            exclusions::DOUBLE_LOSS.applies_if(broken.is_empty());
        }
        broken.into_iter().for_each(|(promise, what)| self.violated(promise, [what]));
        counts.into_iter().for_each(|(fate, count)| self.history.add(fate, count));
        self.judge_intents().await;
    }
}
