//! Joining: a node founds or finds its cluster, then checks its disk against what the other members remember.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use rondo_coordinator::ConsistencyLevel;
use rondo_coordinator::sites::site;
use rondo_gossip::{BootstrapRecord, NodeInfo};
use rondo_host::spawn_blocking;
use rondo_peers::Network;
use rondo_ring::{NodeId, View};
use rondo_storage::store::{StartVerdict, Store, assess_start};
use rondo_text::counted;
use tokio::sync::watch;

use crate::background::refill;
use crate::catalogue::buckets::follow_replication;
use crate::control::{Acceptance, PeerControl};
use crate::error::ServerError;
use crate::lifecycle::credentials::Credentials;
use crate::lifecycle::disk_records::DiskRecords;
use crate::lifecycle::older_events;
use crate::lifecycle::rebuild;
use crate::lifecycle::restores::Restores;
use crate::membership::successor;
use crate::service::{Readiness, SharedServices};
use crate::time::Clock;

/// How long a node that is being refilled stays unready even if no other node could take its clients.
const CATCH_UP_MAX: Duration = Duration::from_secs(60);
/// A node without a cluster ends after this time if every node that answered has refused it.
const REFUSED_AFTER: Duration = Duration::from_secs(5);
/// Once a majority has connected to this node, how long it waits for the other members that are alive.
const REACHED_BY_ALL_MAX: Duration = Duration::from_secs(10);
/// How often the node checks for partitions that have to be refilled.
const REFILL_INTERVAL: Duration = Duration::from_secs(1);

/// Makes this node a member of its cluster.
pub(crate) struct Joining {
    pub(crate) restores: Restores,
    pub(crate) credentials: Arc<Credentials>,
    pub(crate) clock: Clock,
    pub(crate) store: Arc<Store>,
    pub(crate) shared: Arc<SharedServices>,
    pub(crate) network: Arc<Network>,
    pub(crate) peers: Arc<PeerControl>,
}

impl Joining {
    pub(crate) async fn run(self, ready: Arc<watch::Sender<Readiness>>) -> Result<Infallible, ServerError> {
        let bootstrap_record = self.formed(&ready).await?;
        self.network.identity().set_cluster(bootstrap_record.cluster);
        self.shared.tokens.store(self.credentials.context_tokens(bootstrap_record.cluster));
        waiting(&ready, "the other members to confirm that its disk is up to date");
        self.begin(&bootstrap_record).await?;
        self.served().await;
        self.reached(&ready).await;
        self.inherit_events(&bootstrap_record);
        self.catch_up(&ready).await;
        let ((), never) = tokio::join!(biased; self.become_ready(&ready), self.keep_refilling());
        never
    }

    /// Reports this node as ready once it has its data, however long the copy takes, and meanwhile only if clients need it.
    async fn become_ready(&self, ready: &watch::Sender<Readiness>) {
        let view = || self.shared.membership.now().view.clone();
        while let Some(view) = view().filter(|view| rebuild::lacks_data(&self.store, view)) {
            if rebuild::is_needed(&self.shared.reporter, &view).await {
                set_ready(ready);
            } else {
                waiting(ready, "its data, which it is copying from the other replicas");
            }
            tokio::time::sleep(REFILL_INTERVAL).await;
        }
        set_ready(ready);
    }

    /// Runs for as long as the process lives, because damage found later makes a partition untrusted again.
    async fn keep_refilling(&self) -> Result<Infallible, ServerError> {
        loop {
            self.refill().await;
            tokio::time::sleep(REFILL_INTERVAL).await;
        }
    }

    /// Fetches the events from before this node joined. Each start asks again, because no member may have answered before.
    fn inherit_events(&self, bootstrap_record: &BootstrapRecord) {
        let this = self.shared.node;
        if bootstrap_record.layout.members().iter().all(|initial_member| initial_member.id != this) {
            let others = self.shared.membership.now().members.iter().map(|m| m.id).filter(|&id| id != this).collect();
            rondo_host::spawn(older_events::inherit(self.shared.history.clone(), self.peers.clone(), others));
        }
    }

    /// Checks this start against what the other members remember, and then begins to serve.
    async fn begin(&self, bootstrap_record: &BootstrapRecord) -> Result<(), ServerError> {
        let directory = self.store.directory().expect("invariant: a server's store has a directory");
        let disk_records = DiskRecords::new(&self.store, &self.peers, &self.shared.membership);
        let records = disk_records.ask().await;
        let others = self.shared.membership.now().members.len() - 1;
        self.check_refused(records.is_empty() && others > 0)?;
        self.restores.check_names(&self.shared.membership.now().members);
        let is_restored = directory.starts().has_served() && self.restores.is_due(directory)?;
        let verdict = match assess_start(&directory.starts(), records.values().map(|peer| peer.reported)) {
            _ if is_restored => {
                tracing::warn!(
                    "the settings mark this disk as restored, so it joins no read quorum until it is refilled"
                );
                let seen = records.values().filter_map(|peer| peer.reported).map(|seen| seen.start.counter);
                StartVerdict::Stale { highest_seen: seen.max().unwrap_or(0) }
            }
            // A member that did not answer may hold later writes of this instance, which new dots would cover.
            StartVerdict::Confirmed if records.len() < others => StartVerdict::Unconfirmed,
            verdict => verdict,
        };
        let verdict = successor::evaluate(directory, verdict)?;
        if matches!(verdict, StartVerdict::Stale { .. }) {
            // This comes first. Once the disk admits its loss, the next start can be confirmed.
            self.shared.membership.distrust_disk().await?;
        }
        let (store, directory, partitions) =
            (self.store.clone(), directory.clone(), bootstrap_record.layout.partitions());
        let restores = self.restores.clone();
        let begin = move || {
            store.begin(verdict, partitions)?;
            restores.note(&directory).map(|()| directory.starts())
        };
        let starts = spawn_blocking(begin).await.expect("invariant: the store does not panic")?;
        follow_replication(&self.store, &self.shared.buckets.factors());
        disk_records.merge_missing(records).await;
        tracing::info!(cluster = %format_args!("{:032x}", bootstrap_record.cluster), ?verdict, "serving");
        // This comes from memory, because the directory's own record may still be waiting for the disk.
        let start =
            self.store.peer_disks().starts().last().expect("invariant: a store that has begun has counted its start");
        self.shared.membership.serve(start, starts);
        rondo_host::spawn(disk_records.ask_absent_members());
        Ok(())
    }

    /// Waits until the other members have connected to this node. Once it is ready, the next node may be stopped, so
    /// the other members must know its address by then. If some that seem alive stay silent, a majority is enough.
    /// Without a majority there is no quorum here, unless the site of this node works by itself.
    async fn reached(&self, ready: &watch::Sender<Readiness>) {
        let mut changes = self.shared.membership.changes();
        let mut patience = pin!(tokio::time::sleep(REACHED_BY_ALL_MAX));
        loop {
            changes.mark_unchanged();
            let published = self.shared.membership.now().clone();
            let silent: Vec<_> =
                published.members.iter().filter(|member| published.out_of_reach.contains(&member.id)).collect();
            let (others, needed) = (published.members.len() - 1, published.members.len() / 2);
            let is_reached = others - silent.len() >= needed
                || published.view.as_ref().is_some_and(|view| self.is_reached_by_site(view, &published.out_of_reach));
            let is_alive = |member: &&NodeInfo| published.is_up(member.id);
            if is_reached && (patience.is_elapsed() || !silent.iter().any(is_alive)) {
                return;
            }
            let names: Vec<_> = silent.iter().map(|member| &member.name[..]).collect();
            waiting(ready, &format!("a connection from {}: a majority must reach this node", names.join(", ")));
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = &mut patience, if !patience.is_elapsed() => {}
            }
        }
    }

    /// Whether most members of this node's site have reached it, and can serve without the others. A zone is taken for a data
    /// centre only if a bucket reads within it. A node that has met no other knows too little of its own disk.
    fn is_reached_by_site(&self, view: &View, silent: &BTreeSet<NodeId>) -> bool {
        let own = site(view.topology(), view.this());
        let near = || view.topology().members().iter().filter(|member| site(view.topology(), member.id) == own);
        let reads_locally =
            || self.shared.buckets.by_quorums(view).keys().any(|bucket| bucket.r == ConsistencyLevel::LocalQuorum);
        near().filter(|member| !silent.contains(&member.id)).count() > (near().count() / 2).max(1)
            && (view.region(view.this()).is_some() || reads_locally())
    }

    /// Waits for the refill, up to [`CATCH_UP_MAX`]. If all nodes refill at once, as after a restore, their reads fail until then.
    async fn catch_up(&self, ready: &watch::Sender<Readiness>) {
        let partitions = self.store.recovery().untrusted().len();
        if partitions > 0 {
            waiting(
                ready,
                &format!(
                    "the other replicas to refill {partitions} that may have lost writes",
                    partitions = counted(partitions, "partition", "partitions")
                ),
            );
            tokio::select! {
                biased;
                _ = tokio::time::timeout(CATCH_UP_MAX, self.refill()) => {}
                () = self.only_absent_regions_are_left() => {}
            }
        }
    }

    async fn only_absent_regions_are_left(&self) {
        let recovery = self.store.recovery();
        loop {
            tokio::time::sleep(REFILL_INTERVAL).await;
            if (1..=recovery.partly_trusted().len()).contains(&recovery.untrusted().len()) {
                return;
            }
        }
    }

    async fn refill(&self) {
        match refill::run(&self.store, &self.shared.anti_entropy, self.clock).await {
            Ok(0) => {}
            Ok(partitions) => {
                self.shared.membership.repaired(counted(
                    partitions,
                    "partition was refilled",
                    "partitions were refilled",
                ));
            }
            Err(error) => {
                tracing::error!(%error, "could not record that partitions were refilled, so they will be refilled again");
            }
        }
    }

    /// Fails if every node that answered has refused this one. The node would otherwise wait for ever.
    fn check_refused(&self, alone: bool) -> Result<(), ServerError> {
        match self.peers.acceptance.lock().clone() {
            Acceptance::Refused(refusal) if alone => Err(refusal.into()),
            _ => Ok(()),
        }
    }

    /// Says what to change if a seed is not a peer port. The node keeps trying, because a proxy may answer for a seed that
    /// has not started yet.
    fn wrong_port(&self) -> Option<String> {
        let Acceptance::WrongPort(address) = self.peers.acceptance.lock().clone() else { return None };
        Some(format!(
            "a reachable seed: {address} responds to HTTP, but is not a peer port. Set --seeds to a node's peer address \
             (port 7701 by default), not to its client address (port 7700)"
        ))
    }

    async fn formed(&self, ready: &watch::Sender<Readiness>) -> Result<Arc<BootstrapRecord>, ServerError> {
        let mut changes = self.shared.membership.changes();
        loop {
            changes.mark_unchanged();
            let published = self.shared.membership.now();
            if let Some(bootstrap_record) = &published.bootstrap_record {
                return Ok(bootstrap_record.clone());
            }
            self.check_refused(self.clock.now() > REFUSED_AFTER)?;
            waiting(ready, &self.wrong_port().unwrap_or_else(|| published.waiting_for.clone()));
            drop(published);
            // The membership task lives as long as the process.
            let _ = changes.changed().await;
        }
    }

    /// Waits until there is a view.
    async fn served(&self) {
        let mut changes = self.shared.membership.changes();
        while self.shared.membership.now().view.is_none() {
            let _ = changes.changed().await;
        }
    }
}

fn set_ready(ready: &watch::Sender<Readiness>) {
    ready.send_if_modified(|now| {
        let was_waiting = matches!(now, Readiness::Waiting(_));
        if was_waiting {
            *now = Readiness::Ready;
        }
        was_waiting
    });
}

fn waiting(ready: &watch::Sender<Readiness>, what: &str) {
    ready.send_if_modified(|now| {
        let waiting = Readiness::Waiting(what.into());
        let changed = *now != waiting && *now != Readiness::Draining;
        if changed {
            tracing::info!("waiting for {what}");
            *now = waiting;
        }
        changed
    });
}
