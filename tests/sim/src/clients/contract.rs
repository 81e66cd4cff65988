//! Drives the clients of the [reference model](rondo_model), and lets it judge their keys.

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_model::{Answer, Bucket, Circumstances, Clients, HttpResponse, KeyHistory, Kind, Usage, Violation, judge};
use rondo_ring::ClusterVersion;
use rondo_storage::Key;
use rondo_storage::store::Store;
use serde_json::{Value, json};

use crate::exclusions::{self, Extent};
use crate::history::At;
use crate::operator::catalogue::set_bucket;
use crate::world::World;

/// Name of the invariant.
pub const NAME: &str = "the model allows every answer";

/// The time in which a cluster at rest answers all clients, makes its replicas equal, or changes a bucket.
const PATIENCE: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The model's clients in a run.
#[derive(Debug)]
pub(crate) struct Contract {
    clients: Clients,
    /// The number of the attempt that each client waits for.
    waiting: BTreeMap<usize, u64>,
    /// The last time at which a request met a node below cluster version 8.
    outdated_at: Option<At>,
}

fn key_of(history: &KeyHistory) -> Key {
    Key::new(&history.bucket.name(), &history.key).expect("a valid key")
}

/// Whether a release before cluster version 8 is known to break this promise for such a key.
fn is_earlier_fault(history: &KeyHistory, violation: &Violation) -> bool {
    let is_repeated = history.calls.iter().any(|call| call.request.has_key && call.nodes.len() > 1);
    let is_plain = |promise| ["no acknowledged write is lost", "a read has only what clients wrote"].contains(promise);
    match history.bucket.kind {
        _ if history.usage == Usage::Counter => false,
        Kind::Merge => true,
        Kind::Linearizable => is_repeated,
        Kind::Siblings | Kind::Lww => is_repeated || history.has_ttls() || !is_plain(&violation.promise),
    }
}

impl World {
    fn contract(&mut self) -> &mut Contract {
        self.contract.as_mut().expect("the run has the model's clients")
    }

    pub(crate) fn contract_buckets(&self) -> impl Iterator<Item = Bucket> {
        self.setup.workload.iter().flat_map(|workload| workload.buckets.iter().copied())
    }

    fn histories(&self) -> &[KeyHistory] {
        self.contract.as_ref().map_or(&[], |contract| contract.clients.histories())
    }

    /// The keys that the model's clients have used so far.
    pub(crate) fn contract_keys(&self) -> Vec<Key> {
        self.histories().iter().map(key_of).collect()
    }

    fn has_properties(&self, node: usize, bucket: &str, wanted: &Value) -> bool {
        let shown = json!(*self.process(node).service.bucket(bucket));
        wanted.as_object().into_iter().flatten().all(|(name, value)| shown[name] == *value)
    }

    /// Sets properties of a bucket in a cluster without faults, and waits until all nodes have them.
    pub(crate) async fn set_everywhere(&mut self, bucket: Bucket, properties: Value) {
        self.set_bucket_everywhere(&bucket.name(), properties).await;
    }

    /// The same for any bucket.
    pub(crate) async fn set_bucket_everywhere(&mut self, bucket: &str, properties: Value) {
        let (node, name, fields) =
            (self.any_answering().expect("a node serves"), bucket.to_owned(), properties.clone());
        self.ask(node, move |service| async move { set_bucket(&service, &name, fields).await }, |_, _| ());
        let is_set = |world: &Self| world.running().all(|(node, _)| world.has_properties(node, bucket, &properties));
        assert!(self.run_until(PATIENCE, is_set).await, "{bucket:?} does not get {properties}");
    }

    /// Creates the buckets. Below the cluster version of documents, the clients do without buckets that they could edit.
    pub(crate) async fn create_contract_buckets(&mut self) {
        let is_early = self.topology().cluster_version() < ClusterVersion::DOCUMENTS;
        if let Some(workload) = self.setup.workload.as_mut().filter(|_| is_early) {
            workload.buckets = [Kind::Siblings, Kind::Lww].map(Bucket::of).into();
        }
        for bucket in Vec::from_iter(self.contract_buckets()) {
            let mut properties = bucket.properties();
            if let Some(geography) = self.setup.geography.filter(|_| bucket.kind != Kind::Linearizable) {
                (properties["r"], properties["w"]) = ("local-quorum".into(), "local-quorum".into());
                if geography.has_regional_conditions {
                    properties["conditions"] = "regional".into();
                }
            }
            self.set_everywhere(bucket, properties).await;
        }
    }

    pub(crate) fn begin_contract(&mut self) {
        let Some(mut workload) = self.setup.workload.clone() else { return };
        workload.has_guards = self.topology().cluster_version() >= ClusterVersion::GUARDED_EDITS;
        let clients = Clients::new(workload, self.random.bits(), self.true_time());
        (0..clients.count()).for_each(|client| self.after(At::ZERO, move |world| world.attempt(client, None)));
        self.contract = Some(Contract { clients, waiting: BTreeMap::new(), outdated_at: None });
        self.query();
        self.at(self.setup.heals_at + Duration::from_secs(2), |world| world.contract().clients.stop());
    }

    /// Sends the next attempt of a client to the node `only`, or to any of its site. A node that is paused carries it out when
    /// it goes on, although its client may have left.
    fn attempt(&mut self, client: usize, only: Option<usize>) {
        let (now, id, site) = (self.now, self.serial(), self.contract().clients.region_of(client));
        let may_ask = |node: &usize| only.map_or(self.nodes[*node].site == site, |only| only == *node);
        let open = self.running().filter(|(_, it)| it.service.view().is_some() && !it.machine.is_closed());
        let nodes: Vec<_> = open.map(|(node, _)| node).filter(may_ask).collect();
        if nodes.is_empty() {
            return self.after(RETRY_AFTER, move |world| world.attempt(client, only));
        }
        let Some((node, request)) = self.contract().clients.attempt(client, &nodes, now) else { return };
        if self
            .running()
            .filter_map(|(_, it)| it.service.view())
            .any(|it| it.cluster_version() < ClusterVersion::EXACT_WRITES)
        {
            self.contract().outdated_at = Some(now);
        }
        self.contract().waiting.insert(client, id);
        self.trace.event(now, node, "asked", id, || format!("client {client}: {} {}", request.method, request.target));
        self.after(Clients::SILENCE, move |world| world.receive((client, id), None, only));
        self.send_http(node, request, move |world, response| {
            let line = || format!("client {client}: {} {:.300}", response.status, response.body);
            world.trace.event(world.now, node, "answers", response.status.into(), line);
            world.receive((client, id), Some(&response), only);
        });
    }

    fn receive(&mut self, (client, id): (usize, u64), response: Option<&HttpResponse>, only: Option<usize>) {
        let (now, contract) = (self.now, self.contract());
        if contract.waiting.get(&client) == Some(&id) {
            contract.waiting.remove(&client);
            let pause = contract.clients.receive(client, response, now);
            self.after(pause, move |world| world.attempt(client, only));
        }
    }

    /// Whether no client of the model has a call in progress.
    pub(crate) fn is_contract_idle(&self) -> bool {
        self.contract.as_ref().is_none_or(|contract| contract.clients.are_idle())
    }

    /// Reads every key at each of its replicas, once repairs have had their time.
    pub(crate) async fn survey(&mut self) {
        let is_equal = |world: &Self, key: &Key| {
            let held = world.held(key).into_iter().map(|(_, stored)| Store::decode(&stored));
            Vec::from_iter(held.map(|it| it.filter(|object| object.has_value()))).windows(2).all(|it| it[0] == it[1])
        };
        self.run_until(PATIENCE, |world| world.contract_keys().iter().all(|key| is_equal(world, key))).await;
        let Some(mut contract) = self.contract.take() else { return };
        let replicas = |history: &KeyHistory| self.held(&key_of(history)).into_iter().map(|(node, _)| node).collect();
        let readers = contract.clients.survey(replicas, self.now);
        self.contract = Some(contract);
        readers.into_iter().for_each(|(client, node)| self.attempt(client, Some(node)));
        self.run_until(PATIENCE, Self::is_contract_idle).await;
    }

    /// Surveys the keys once more, and judges them. A bucket with `lww` first has to show what it has only hidden.
    pub(crate) async fn judge_contract(&mut self) {
        self.judge_indexes().await;
        for bucket in Vec::from_iter(self.contract_buckets().filter(|bucket| bucket.kind == Kind::Lww)) {
            self.set_everywhere(bucket, json!({ "conflict": "siblings" })).await;
            self.note_other_conflict(&bucket.name());
        }
        self.survey().await;
        if self.setup.follows_all.is_some() && self.contract_buckets().any(|bucket| bucket.kind == Kind::Lww) {
            self.judge_followers().await;
        }
        let Some(Contract { clients, outdated_at, .. }) = self.contract.take() else { return };
        for history in clients.histories() {
            let answered = history.calls.iter().filter(|call| call.survey.is_none());
            answered.for_each(|call| {
                self.history.count(match &call.answer {
                    Answer::Read(_) => "calls that read",
                    Answer::Written(_) if call.nodes.len() > 1 => "calls that wrote when repeated",
                    Answer::Written(_) => "calls that wrote",
                    Answer::Refused(why) if why == "out-of-bounds" => "sums out of bounds",
                    Answer::Refused(why) if why == "patch-failed" => "failed JSON Patches",
                    Answer::Refused(_) => "calls refused",
                    _ => "calls given up",
                });
            });
            self.history.count("keys judged by the model");
            self.judge_locality(history);
            let violation = self.judge_key(history, outdated_at).err();
            self.violated(NAME, violation.map(|violation| history.transcript(&violation)));
        }
    }

    /// Comes before the last survey, which sees the buckets with other properties.
    async fn judge_indexes(&mut self) {
        self.survey_indexes().await;
        let Some(contract) = self.contract.take_if(|_| self.setup.has_queries) else { return };
        for history in contract.clients.histories() {
            self.judge_queries(history, &key_of(history), contract.outdated_at);
        }
        self.contract = Some(contract);
    }

    /// Judges a key without any exclusion, and then with one more at a time. So each is counted only where it is needed.
    fn judge_key(&self, history: &KeyHistory, outdated_at: Option<At>) -> Result<(), Violation> {
        let mut circumstances = Circumstances { clock_error: self.clock_error(), ..Circumstances::default() };
        if judge(history, &circumstances).is_ok() {
            return Ok(());
        }
        circumstances.allows_stray_copies = true;
        if exclusions::STRAY_COPY.applies_if(judge(history, &circumstances).is_ok()) {
            return Ok(());
        }
        circumstances.allows_second_rounds = true;
        if exclusions::SECOND_ROUND.applies_if(judge(history, &circumstances).is_ok()) {
            return Ok(());
        }
        circumstances.allows_renewed_fields = true;
        if exclusions::RENEWED_FIELD.applies_if(judge(history, &circumstances).is_ok()) {
            return Ok(());
        }
        circumstances.lost_region = self.lost_region;
        if exclusions::LOST_REGION.applies_if(judge(history, &circumstances).is_ok()) {
            return Ok(());
        }
        let (key, began) = (key_of(history), history.calls[0].began);
        circumstances.losses.extend(self.history.losses_of(&key, began, Extent::OneDisk).map(|it| it.at..=it.until));
        let verdict = judge(history, &circumstances);
        let holds_until = |end: Option<At>| end.is_some_and(|end| judge(&history.until(end), &circumstances).is_ok());
        let double_loss = self.history.losses_of(&key, began, Extent::AllCopies).map(|loss| loss.at).min();
        let needs_clocks = history.has_ttls() || history.bucket.kind == Kind::Lww;
        let converges = || rondo_model::nodes_agree(history, &circumstances).is_ok();
        let is_outdated = Some(began) <= outdated_at && verdict.as_ref().is_err_and(|it| is_earlier_fault(history, it));
        let is_excused = exclusions::ONLY_COPY.applies_if(verdict.is_ok())
            || exclusions::WRONG_CLOCKS.applies_if(needs_clocks && holds_until(self.clocks_are_wrong_from))
            || exclusions::DOUBLE_LOSS.applies_if(holds_until(double_loss) && converges())
            || exclusions::EARLIER_VERSION.applies_if(is_outdated && converges());
        if is_excused { Ok(()) } else { verdict }
    }
}
