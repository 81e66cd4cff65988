//! An operator who sets the properties of buckets, and creates and revokes access tokens.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rondo_config::AccessToken;
use rondo_host::simulated;
use rondo_server::{BucketError, Grant, Scope, Service};
use rondo_storage::engine::memory::CrashLoss;
use serde_json::{Value, json};

use crate::exclusions;
use crate::history::At;
use crate::plan::setup::BucketPlan;
use crate::world::World;

/// Name of the invariant.
pub const NAME: &str = "no acknowledged change of the catalogue is lost";
/// Name of the invariant that the catalogue does not fill up with what was removed.
pub const HAS_ROOM: &str = "a bucket that was reset takes no room";

/// Something that the operator sets. No client depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    /// A numeric property of a bucket.
    Field(&'static str, &'static str),
    /// Whether the token with this number is valid.
    Token(u64),
}

#[derive(Debug)]
struct Assignment {
    value: Value,
    began: At,
    acknowledged: Option<At>,
}

/// What the operator has tried to set.
#[derive(Debug, Default)]
pub(crate) struct CatalogueHistory(BTreeMap<Subject, Vec<Assignment>>);

/// Whether no acknowledged one among these assignments has replaced the value.
fn is_explained(value: &Value, all: &[Assignment]) -> bool {
    let last_began = all.iter().filter(|one| one.acknowledged.is_some()).map(|one| one.began).max();
    let may_be_last = |one: &&Assignment| one.acknowledged.is_none() || one.acknowledged >= last_began;
    last_began.is_none() || all.iter().filter(may_be_last).any(|one| one.value == *value)
}

/// Changes properties of a bucket. Returns whether that was acknowledged.
pub(crate) async fn set_bucket(service: &Service, name: &str, fields: Value) -> bool {
    service.set_bucket(name, fields.as_object().cloned()).await.is_ok()
}

impl Subject {
    async fn set(self, service: &Service, value: Value) -> bool {
        match self {
            Self::Field(bucket, field) => set_bucket(service, bucket, json!({ field: value })).await,
            Self::Token(number) if value == true => {
                let (scopes, buckets, name) = (vec![Scope::Read], vec!["*".into()], format!("t{number}"));
                let grant = Grant {
                    scopes,
                    buckets,
                    created_s: 0,
                    expires_s: None,
                    limits: Default::default(),
                    single_keys: false,
                };
                matches!(service.access().create_token(&name, &AccessToken::given(&name), grant).await, Ok(true))
            }
            Self::Token(number) => matches!(service.access().revoke_token(&format!("t{number}")).await, Ok(Some(_))),
        }
    }

    fn get(self, service: &Service) -> Value {
        match self {
            Self::Field(bucket, field) => json!(*service.bucket(bucket))[field].take(),
            Self::Token(number) => service.access().sender(&format!("t{number}")).is_ok().into(),
        }
    }
}

impl World {
    /// Whether a node shows the bucket as the plan wants it now.
    pub(crate) fn shows(&self, node: usize, plan: &BucketPlan) -> bool {
        let bucket = self.process(node).service.bucket(plan.name);
        bucket.n.get() == plan.wanted_n(self.now) && bucket.is_linearizable() == plan.is_linearizable
    }

    /// Gives an empty bucket its first properties, and repeats that until it is acknowledged.
    pub(crate) fn create_bucket(&mut self, index: usize) {
        let BucketPlan { name, n, is_linearizable, leases, exists, created_at, .. } = self.setup.buckets[index];
        if exists {
            return;
        }
        self.after(Duration::from_secs(2), move |world| world.create_bucket(index));
        let node = if created_at.is_none() { self.any_answering() } else { self.any_with_catalogue() };
        let Some(node) = node else { return };
        let mode = if is_linearizable { "linearizable" } else { "eventual" };
        let mut fields = json!({ "n": n, "mode": mode, "lease_reads": leases });
        if self.setup.buckets[index].followed_every.is_some() {
            fields["keep_changes"] = "1d".into();
        }
        if self.setup.buckets[index].has_default_n {
            // Without other properties, the catalogue does not know the bucket.
            fields = self.setup.buckets[index].followed_every.map_or(Value::Null, |_| json!({ "keep_changes": "1d" }));
        }
        self.trace.event(self.now, node, "creates", 0, || format!("{name} {fields}"));
        self.ask(
            node,
            move |service| async move { set_bucket(&service, name, fields).await },
            move |world, is_set| {
                world.setup.buckets[index].exists |= is_set;
            },
        );
    }

    /// Asks for the N of the plan, whenever a node shows another one.
    pub(crate) fn resize_bucket(&mut self, index: usize) {
        self.after(Duration::from_millis(500), move |world| world.resize_bucket(index));
        let Some(node) = self.any_with_catalogue() else { return };
        let plan = &self.setup.buckets[index];
        if !self.shows(node, plan) {
            let (name, fields) = (plan.name, json!({ "n": plan.wanted_n(self.now) }));
            self.trace.event(self.now, node, "resizes", 0, || format!("{name} {fields}"));
            let has_default_n = plan.has_default_n;
            let change = move |service: Arc<Service>| async move {
                match fields.as_object().filter(|_| has_default_n) {
                    Some(fields) => service.set_defaults(fields.clone()).await.is_ok(),
                    None => set_bucket(&service, name, fields).await,
                }
            };
            self.ask(node, change, |_, _| ());
        }
    }

    /// Changes a property or a token through any node. Changes often overlap.
    pub(crate) fn change_catalogue(&mut self) {
        if self.is_healed() {
            return;
        }
        let mean = Duration::from_millis(if self.random.chance(400) { 5 } else { 2_500 });
        let pause = self.random.around(mean);
        self.after(pause, Self::change_catalogue);
        let Some(node) = self.any_with_catalogue() else { return };
        let (subject, value) = self.draw_assignment();
        self.assign(node, subject, value);
    }

    /// Creates the token that an incident revokes.
    pub(crate) async fn create_token(&mut self) {
        self.set_and_wait(0, Subject::Token(9), json!(true)).await;
    }

    pub(crate) fn revoke_token_and_change_mode(&mut self, node: usize, bucket: &'static str) {
        self.assign(node, Subject::Token(9), json!(false));
        self.assign(node, Subject::Field(bucket, "mode"), json!("linearizable"));
    }

    fn assign(&mut self, node: usize, subject: Subject, value: Value) {
        self.trace.event(self.now, node, "sets", 0, || format!("{subject:?} to {value}"));
        let earlier = self.catalogue.0.entry(subject).or_default();
        let index = earlier.len();
        earlier.push(Assignment { value: value.clone(), began: self.now, acknowledged: None });
        self.ask(
            node,
            move |service| async move { subject.set(&service, value).await },
            move |world, is_set| {
                world.trace.event(world.now, node, "has set", is_set.into(), || format!("{subject:?}: {is_set}"));
                world.history.count(if is_set {
                    "changes of the catalogue"
                } else {
                    "failed changes of the catalogue"
                });
                world.catalogue.0.entry(subject).or_default()[index].acknowledged = is_set.then_some(world.now);
            },
        );
    }

    /// Leaves the members of the previous release with different registries. They refuse each other's changes if these come
    /// from a clock that is days ahead. Here those are a revocation, and properties of a bucket that the others know as
    /// linearizable.
    pub(crate) async fn split_registries(&mut self) {
        const AHEAD_US: i64 = 3 * 86_400_000_000;
        let (token, bucket) = (Subject::Token(9), |field| Subject::Field("split", field));
        let steps = [
            (0, token, json!(true)),
            (1, token, json!(false)),
            (1, bucket("ttl"), json!(500)),
            (0, bucket("mode"), json!("linearizable")),
        ];
        for (node, subject, value) in steps {
            let ahead_us = AHEAD_US * node as i64;
            self.nodes[node].wall.jump(ahead_us);
            let assignment = Assignment { value: value.clone(), began: At::ZERO, acknowledged: Some(At::ZERO) };
            self.set_and_wait(node, subject, value).await;
            self.nodes[node].wall.jump(-ahead_us);
            if subject != bucket("ttl") {
                self.catalogue.0.insert(subject, vec![assignment]);
            }
        }
    }

    /// All nodes but the first go back to disks from before a revocation and a change of a mode, and decide on other changes
    /// without it. The first one returns, and crashes once more while it learns of them.
    pub(crate) async fn fork_catalogue(&mut self) {
        let (token, mode) = (Subject::Token(9), Subject::Field("forked", "mode"));
        self.set_and_wait(0, token, json!(true)).await;
        let snapshots: Vec<_> = self.nodes.iter().map(|node| node.disk.snapshot()).collect();
        for (subject, value) in [(token, json!(false)), (mode, json!("linearizable"))] {
            self.set_and_wait(0, subject, value.clone()).await;
            self.catalogue.0.insert(subject, vec![Assignment { value, began: At::ZERO, acknowledged: Some(At::ZERO) }]);
        }
        (0..self.nodes.len()).for_each(|node| self.crash(node, CrashLoss::Process));
        for (node, snapshot) in snapshots.into_iter().enumerate().skip(1) {
            self.nodes[node].disk = snapshot;
            self.start(node);
        }
        self.run_until(Duration::from_secs(15), |_| false).await;
        for ttl in 1..=self.setup.seed % 6 {
            self.set_and_wait(1, Subject::Field("other", "ttl"), ttl.into()).await;
        }
        for lives in [self.random.duration(Duration::ZERO, Duration::from_millis(200)), Duration::from_secs(30)] {
            self.crash(0, CrashLoss::Process);
            self.start(0);
            self.run_until(lives, |_| false).await;
        }
    }

    async fn set_and_wait(&mut self, node: usize, subject: Subject, value: Value) {
        self.ask(
            node,
            move |service| async move { subject.set(&service, value).await },
            move |_, is_set| assert!(is_set, "{subject:?} is not set"),
        );
        self.run_until(Duration::from_millis(500), |_| false).await;
    }

    /// Gives this many new buckets a property, and resets each before the next.
    pub(crate) fn reset_buckets(&mut self, left: u32) {
        if left == 0 || self.is_healed() {
            return;
        }
        let Some(node) = self.any_with_catalogue() else {
            return self.after(Duration::from_secs(1), move |world| world.reset_buckets(left));
        };
        let name = format!("reset{left}");
        self.ask(
            node,
            |service| async move {
                service.set_bucket(&name, json!({ "ttl": 100 }).as_object().cloned()).await?;
                service.set_bucket(&name, None).await
            },
            move |world, answer| {
                world.history.add("buckets reset", answer.is_ok().into());
                if let Err(full @ BucketError::TooMany(_)) = answer {
                    world.violated(HAS_ROOM, [full.to_string()]);
                }
                world.reset_buckets(left - 1);
            },
        );
    }

    fn draw_assignment(&mut self) -> (Subject, Value) {
        if self.random.chance(400) {
            let token = Subject::Token(self.random.below(4));
            return (token, (!self.catalogue.0.contains_key(&token)).into());
        }
        let plan = &self.setup.buckets[self.random.index(self.setup.buckets.len())];
        let field = if plan.is_linearizable || self.random.chance(500) { "ttl" } else { "max_siblings" };
        (Subject::Field(plan.name, field), (101 + self.random.below(900)).into())
    }

    /// What the running nodes show. It is one value if they agree.
    fn shown(&self, subject: Subject) -> Vec<Value> {
        let all = self.running().map(|(_, it)| simulated::on(it.machine.clone(), || subject.get(&it.service)));
        let mut shown = Vec::from_iter(all);
        shown.dedup();
        shown
    }

    /// Gives up the changes that no running node has, after several members have lost their disks.
    pub(crate) fn forget_destroyed_changes(&mut self) {
        for subject in Vec::from_iter(self.catalogue.0.keys().copied()) {
            let (shown, all) = (self.shown(subject), self.catalogue.0.entry(subject).or_default());
            if exclusions::LOST_VOTERS.applies_if(!shown.iter().any(|value| is_explained(value, all))) {
                all.iter_mut().for_each(|assignment| assignment.acknowledged = None);
            }
        }
    }

    /// Describes where nodes differ, or show something that an acknowledged change has replaced.
    pub(crate) fn lost_assignments(&self) -> Vec<String> {
        let lost = self.catalogue.0.iter().filter_map(|(subject, all)| {
            let shown = self.shown(*subject);
            (shown.len() > 1 || !is_explained(&shown[0], all))
                .then(|| format!("{subject:?} is {shown:?} after {all:?}"))
        });
        lost.collect()
    }

    /// The same, and where a node shows a bucket otherwise than planned.
    pub(crate) fn lost_changes(&self) -> Vec<String> {
        let mut lost = self.lost_assignments();
        for plan in &self.setup.buckets {
            let wrong = self.running().find(|(node, _)| !self.shows(*node, plan));
            lost.extend(
                wrong.map(|(node, it)| format!("node {node} has {}: {:?}", plan.name, it.service.bucket(plan.name))),
            );
        }
        lost
    }
}
