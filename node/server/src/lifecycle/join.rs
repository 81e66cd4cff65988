//! Takes a node that has started to the point where it is ready for clients.
//!
//! `Server::join` runs [`Joining::run`] as a task on every start, for new nodes and restarted members alike:
//!
//! 1. The node waits until the membership task has bootstrapped or found its cluster.
//! 2. It asks the other members what they remember of its disk, to find out whether the disk is an old copy. It then
//!    begins to serve requests.
//! 3. It waits until the other members have connected to it.
//! 4. It refills its *untrusted* partitions: those that may have lost writes, and whose reads do not count meanwhile.
//!    Usually there are none. Otherwise it waits for them for up to a minute.
//! 5. It reports itself as ready. If it still lacks data, it does so only while clients need it.
//!
//! Throughout, the node's [`Readiness`] tells the operator what it is waiting for.
//!
//! A disk is an *old copy* if it lacks writes or starts that the other members remember, as after a restore from a
//! snapshot. Step 2 ends in a `StartVerdict`:
//!
//! | verdict | the disk is | the node |
//! |---|---|---|
//! | `Confirmed` | up to date | goes on as before |
//! | `Unconfirmed` | not known to be up to date | takes a new storage instance |
//! | `Stale` (rare) | an old copy | takes a new instance, distrusts its partitions, and stops voting |
//!
//! The task goes on after step 5, to refill any partition that becomes untrusted later.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use rondo_coordinator::ConsistencyLevel;
use rondo_coordinator::sites::site;
use rondo_gossip::BootstrapRecord;
use rondo_host::spawn_blocking;
use rondo_peers::Network;
use rondo_ring::{NodeId, PartitionCount, View};
use rondo_storage::store::{DataDirectory, DiskRecord, StartHistory, StartVerdict, Store, assess_start};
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
    /// The setting `restored`, with which an operator declares that a disk comes from a snapshot. The operator gives
    /// each restore a *label*. The node acts on a label only once, so the setting can stay for later starts.
    pub(crate) restores: Restores,
    pub(crate) credentials: Arc<Credentials>,
    pub(crate) clock: Clock,
    pub(crate) store: Arc<Store>,
    pub(crate) shared: Arc<SharedServices>,
    pub(crate) network: Arc<Network>,
    pub(crate) peers: Arc<PeerControl>,
}

impl Joining {
    /// Runs for as long as the process lives, unless the node cannot join.
    pub(crate) async fn run(self, ready: Arc<watch::Sender<Readiness>>) -> Result<Infallible, ServerError> {
        let bootstrap_record = self.wait_for_cluster(&ready).await?;
        self.network.identity().set_cluster(bootstrap_record.cluster);
        // This is the codec for `Rondo-Context` values, which depends on the cluster's id.
        self.shared.tokens.store(self.credentials.context_tokens(bootstrap_record.cluster));

        set_waiting(&ready, "the other members to confirm that its disk is up to date");
        self.check_disk_and_serve(&bootstrap_record).await?;
        self.wait_for_view().await;

        self.wait_until_reached(&ready).await;
        self.inherit_events(&bootstrap_record);

        self.wait_for_first_refill(&ready).await;
        // The refill goes on beside `become_ready`, and `keep_refilling` never returns.
        let ((), never) = tokio::join!(biased; self.become_ready(&ready), self.keep_refilling());
        never
    }

    /// Waits until this node belongs to a cluster. Fails if the cluster refuses it.
    async fn wait_for_cluster(&self, ready: &watch::Sender<Readiness>) -> Result<Arc<BootstrapRecord>, ServerError> {
        let mut changes = self.shared.membership.changes();
        loop {
            changes.mark_unchanged();
            let published = self.shared.membership.now();
            if let Some(bootstrap_record) = &published.bootstrap_record {
                return Ok(bootstrap_record.clone());
            }

            let has_tried_long_enough = self.clock.now() > REFUSED_AFTER;
            if let Some(refusal) = self.refusal()
                && has_tried_long_enough
            {
                return Err(refusal);
            }

            let waiting_for = self.wrong_port_advice().unwrap_or_else(|| published.waiting_for.clone());
            set_waiting(ready, &waiting_for);
            drop(published);

            // This cannot fail, because the membership task lives as long as the process.
            let _ = changes.changed().await;
        }
    }

    /// Returns the error with which to end if every node that responded has refused this one. The node would otherwise
    /// wait for ever.
    fn refusal(&self) -> Option<ServerError> {
        match self.peers.acceptance.lock().clone() {
            Acceptance::Refused(refusal) => Some(refusal.into()),
            _ => None,
        }
    }

    /// Says what to change if a seed is not a peer port. The node keeps trying, because a proxy may respond in place of
    /// a seed that has not started yet.
    fn wrong_port_advice(&self) -> Option<String> {
        let Acceptance::WrongPort(address) = self.peers.acceptance.lock().clone() else { return None };
        Some(format!(
            "a reachable seed: {address} responds to HTTP, but is not a peer port. Set --seeds to a node's peer address \
             (port 7701 by default), not to its client address (port 7700)"
        ))
    }

    /// Checks the disk against what the other members remember of it, and then lets the membership task begin to serve.
    async fn check_disk_and_serve(&self, bootstrap_record: &BootstrapRecord) -> Result<(), ServerError> {
        let directory = self.store.directory().expect("invariant: a server's store has a directory");
        let disk_records = DiskRecords::new(&self.store, &self.peers, &self.shared.membership);
        // A member's *record* of this disk has the last start and the last durable write that this node reported to it.
        // Members that do not respond are left out.
        let records = disk_records.ask_all_members().await;

        let other_members = self.shared.membership.now().members.len() - 1;
        let has_no_response = records.is_empty() && other_members > 0;
        if let Some(refusal) = self.refusal()
            && has_no_response
        {
            return Err(refusal);
        }

        // This only warns if the setting `restored` names a node that is not a member.
        self.restores.check_names(&self.shared.membership.now().members);
        let verdict = self.verdict_on_disk(directory, &records, other_members)?;

        // An old copy may have forgotten its votes on the topology and the catalogue, so it must stop voting. Record
        // that before the store acts on the verdict. In the other order, a crash in between would leave a disk that
        // looks up to date at the next start, and the node would vote with it.
        if matches!(verdict, StartVerdict::Stale { .. }) {
            self.shared.membership.distrust_disk().await?;
        }

        let starts = self.begin_store(directory, verdict, bootstrap_record.layout.partitions()).await?;
        // The store needs the N of each bucket, to know of which keys this node is a replica.
        follow_replication(&self.store, &self.shared.buckets.factors());
        // A record also has the writes that this node sent to that member before they were durable here. A crash may
        // have lost those, so they are fetched back.
        disk_records.merge_missing_writes(records).await;
        tracing::info!(cluster = %format_args!("{:032x}", bootstrap_record.cluster), ?verdict, "serving");

        // `start` is the number and storage instance of the current start, which `serve` announces. It comes from the
        // store's memory, because the directory's own copy may still be waiting for the disk.
        let start =
            self.store.peer_disks().starts().last().expect("invariant: a store that has begun has counted its start");
        self.shared.membership.serve(start, starts);

        // Members that did not respond are asked when they come back. They can still reveal an old copy then.
        rondo_host::spawn(disk_records.ask_absent_members());
        Ok(())
    }

    /// Decides whether the disk is up to date, from the `records` of those other members that have responded.
    fn verdict_on_disk(
        &self,
        directory: &DataDirectory,
        records: &BTreeMap<NodeId, DiskRecord>,
        other_members: usize,
    ) -> Result<StartVerdict, ServerError> {
        // True if the operator has declared a restore on which this node has not acted yet. A disk that has never
        // served cannot have lost writes.
        let is_restored = directory.starts().has_served() && self.restores.has_new_label(directory)?;
        let mut verdict = assess_start(&directory.starts(), records.values().map(|record| record.reported));

        if is_restored {
            tracing::warn!("the settings mark this disk as restored, so it joins no read quorum until it is refilled");
            let reported = records.values().filter_map(|record| record.reported);
            // The store numbers this start above all that the members remember.
            let highest_seen = reported.map(|disk| disk.start.counter).max().unwrap_or(0);
            verdict = StartVerdict::Stale { highest_seen };
        } else if verdict == StartVerdict::Confirmed && records.len() < other_members {
            // A member that did not respond may hold writes of this storage instance that the disk lacks. A new write
            // of the same instance would seem to have seen and replaced them. An unconfirmed start takes a new
            // instance.
            verdict = StartVerdict::Unconfirmed;
        }

        // The disk is also stale if an earlier process has ended because gossip knew of a later start of this node.
        Ok(successor::correct_verdict(directory, verdict)?)
    }

    /// Passes the verdict to the store, and records that the setting `restored` has been acted on. Returns the disk's
    /// history of starts.
    async fn begin_store(
        &self,
        directory: &Arc<DataDirectory>,
        verdict: StartVerdict,
        partitions: PartitionCount,
    ) -> Result<StartHistory, ServerError> {
        let store = self.store.clone();
        let directory = directory.clone();
        let restores = self.restores.clone();

        let begun = spawn_blocking(move || {
            store.begin(verdict, partitions)?;
            restores.note_labels(&directory).map(|()| directory.starts())
        });
        Ok(begun.await.expect("invariant: the store does not panic")?)
    }

    /// Waits until the membership task has published a view, with which this node serves requests.
    async fn wait_for_view(&self) {
        let mut changes = self.shared.membership.changes();
        while self.shared.membership.now().view.is_none() {
            let _ = changes.changed().await;
        }
    }

    /// Waits until the other members have connected to this node.
    ///
    /// In a rolling restart, the next node may be stopped once this one is ready, so the others must know this node's
    /// address by then. The wait ends when both of these hold:
    ///
    /// - A majority has connected, of all members or of a site that works by itself. Otherwise there could be no
    ///   quorum.
    /// - All members that seem alive have connected, or [`REACHED_BY_ALL_MAX`] has passed.
    async fn wait_until_reached(&self, ready: &watch::Sender<Readiness>) {
        let mut changes = self.shared.membership.changes();
        let mut deadline = pin!(tokio::time::sleep(REACHED_BY_ALL_MAX));
        loop {
            changes.mark_unchanged();
            let published = self.shared.membership.now().clone();
            // `out_of_reach` has the other members that have not spoken to this node since it started.
            let silent: Vec<_> =
                published.members.iter().filter(|member| published.out_of_reach.contains(&member.id)).collect();

            // Half of the members, rounded down, are a majority together with this node.
            let connected = published.members.len() - 1 - silent.len();
            let has_majority = connected >= published.members.len() / 2;
            let has_quorum = has_majority
                || published.view.as_ref().is_some_and(|view| self.is_reached_by_site(view, &published.out_of_reach));
            let expects_more = !deadline.is_elapsed() && silent.iter().any(|member| published.is_up(member.id));
            if has_quorum && !expects_more {
                return;
            }

            let names: Vec<_> = silent.iter().map(|member| &member.name[..]).collect();
            set_waiting(ready, &format!("a connection from {}: a majority must reach this node", names.join(", ")));
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = &mut deadline, if !deadline.is_elapsed() => {}
            }
        }
    }

    /// Whether most members of this node's site have reached it, and the site can serve without the other sites.
    fn is_reached_by_site(&self, view: &View, silent: &BTreeSet<NodeId>) -> bool {
        let topology = view.topology();
        let own_site = site(topology, view.this());
        let site_members = || topology.members().iter().filter(|member| site(topology, member.id) == own_site);

        // This count includes the node itself. One that has met no other node knows too little about its own disk.
        let reached = site_members().filter(|member| !silent.contains(&member.id)).count();
        let has_met_another = reached > 1;
        let has_majority = reached > site_members().count() / 2;
        if !has_met_another || !has_majority {
            return false;
        }

        // A region is meant to work by itself. A zone is treated as a data centre only if some bucket reads within it.
        if view.region(view.this()).is_some() {
            return true;
        }
        self.shared.buckets.by_quorums(view).keys().any(|bucket| bucket.r == ConsistencyLevel::LocalQuorum)
    }

    /// Fetches the operators' event history from before this node joined. Each start asks again, because no member may
    /// have responded before.
    fn inherit_events(&self, bootstrap_record: &BootstrapRecord) {
        let this = self.shared.node;
        let is_initial_member = bootstrap_record.layout.members().iter().any(|member| member.id == this);
        if is_initial_member {
            return;
        }

        let others =
            self.shared.membership.now().members.iter().map(|member| member.id).filter(|&id| id != this).collect();
        rondo_host::spawn(older_events::inherit(self.shared.history.clone(), self.peers.clone(), others));
    }

    /// Runs the refill until it ends, for at most [`CATCH_UP_MAX`]. `keep_refilling` continues an unfinished one.
    ///
    /// During this time the node stays unready even if no other node could take its clients. If all nodes refill at
    /// once, as after a restore, their reads would fail anyway.
    async fn wait_for_first_refill(&self, ready: &watch::Sender<Readiness>) {
        let untrusted = self.store.recovery().untrusted().len();
        if untrusted == 0 {
            return;
        }

        let partitions = counted(untrusted, "partition", "partitions");
        set_waiting(ready, &format!("the other replicas to refill {partitions} that may have lost writes"));
        tokio::select! {
            biased;
            _ = tokio::time::timeout(CATCH_UP_MAX, self.refill()) => {}
            () = self.wait_until_only_absent_regions_are_left() => {}
        }
    }

    /// Returns once all partitions that are still untrusted are *partly trusted*: their refill waits only for replicas
    /// in regions that do not respond.
    async fn wait_until_only_absent_regions_are_left(&self) {
        let recovery = self.store.recovery();
        loop {
            tokio::time::sleep(REFILL_INTERVAL).await;

            let partly_trusted = recovery.partly_trusted().len();
            let untrusted = recovery.untrusted().len();
            if untrusted > 0 && untrusted <= partly_trusted {
                return;
            }
        }
    }

    /// Reports this node as ready once it has its data, however long that takes.
    ///
    /// It lacks data while it has untrusted partitions, or is still taking over from a lost member that it replaces.
    /// Meanwhile it switches between ready and waiting. It is ready while clients need it: if no other member of its
    /// region can take them, or if some region does not respond, so that the copy may not end.
    async fn become_ready(&self, ready: &watch::Sender<Readiness>) {
        loop {
            let Some(view) = self.shared.membership.now().view.clone() else { break };
            if !rebuild::lacks_data(&self.store, &view) {
                break;
            }

            if rebuild::is_needed_by_clients(&self.shared.reporter, &view).await {
                set_ready(ready);
            } else {
                set_waiting(ready, "its data, which it is copying from the other replicas");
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

    /// Refills the untrusted partitions, and records that in the event history.
    async fn refill(&self) {
        match refill::run(&self.store, &self.shared.anti_entropy, self.clock).await {
            Ok(0) => {}
            Ok(partitions) => {
                let detail = counted(partitions, "partition was refilled", "partitions were refilled");
                self.shared.membership.repaired(detail);
            }
            Err(error) => {
                tracing::error!(%error, "could not record that partitions were refilled, so they will be refilled again");
            }
        }
    }
}

/// Reports the node as ready, unless it has begun to drain.
fn set_ready(ready: &watch::Sender<Readiness>) {
    ready.send_if_modified(|current| {
        let was_waiting = matches!(current, Readiness::Waiting(_));
        if was_waiting {
            *current = Readiness::Ready;
        }
        was_waiting
    });
}

/// Reports the node as waiting for `what`, unless it has begun to drain. Each new reason is logged once.
fn set_waiting(ready: &watch::Sender<Readiness>, what: &str) {
    ready.send_if_modified(|current| {
        let waiting = Readiness::Waiting(what.into());
        if *current == waiting || *current == Readiness::Draining {
            return false;
        }

        tracing::info!("waiting for {what}");
        *current = waiting;
        true
    });
}
