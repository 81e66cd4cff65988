//! Reads that the leader answers from its own copy, and the leases that it needs for that.

use std::sync::Arc;

use rondo_coordinator::register::{LeaseVotes, is_first};
use rondo_coordinator::{ReadAnswer, RegisterAnswer, RegisterRequest};
use rondo_ring::View;
use rondo_simulation::{mutant, reached};
use rondo_storage::store::{Group, LEASE, Operation};
use rondo_storage::versions::Round;
use tokio::sync::mpsc::unbounded_channel;

use crate::request::drive::Driver;

impl Driver {
    /// Answers a read from this node's own copy, if it leads the key with a lease. If it should lead, but does not, it
    /// takes over, while this read asks a majority.
    pub(super) fn read_leased(
        self: &Arc<Self>,
        request: &mut RegisterRequest,
        view: &Arc<View>,
    ) -> Option<RegisterAnswer> {
        if !request.is_leased || !matches!(request.operation, Operation::Read) {
            return None;
        }
        let (store, token, n) = (self.local.store(), request.key.token(), request.n);
        let planned = view.placement(token, n).since;
        let group = store.registers().group(token, n)?;
        let Some((round, left)) = store.registers().lease(group, planned) else {
            request.is_leased = false;
            if is_first(group, view) {
                self.elect(token, n, Round(0), Round(0), drop);
            }
            return None;
        };
        if left < LEASE / 2 {
            self.renew_lease(group, round, view);
        }
        let object = store.registers().read_leased(&request.key, n, planned)?;
        reached("reads with a lease");
        Some(RegisterAnswer::Read(ReadAnswer {
            object: Box::new(object),
            acks: 1,
            n: n.get(),
            sloppy: false,
            is_unanimous: true,
            store: None,
        }))
    }

    /// Asks the other replicas for a lease, unless that is under way. Only reads renew a lease, so a group without any costs
    /// nothing.
    fn renew_lease(self: &Arc<Self>, group: Group, round: Round, view: &Arc<View>) {
        if !self.elections.leases.lock().insert(group) {
            return;
        }
        let (driver, view) = (self.clone(), view.clone());
        rondo_host::spawn(async move {
            driver.ask_for_lease(group, round, &view).await;
            driver.elections.leases.lock().remove(&group);
        });
    }

    async fn ask_for_lease(&self, group: Group, round: Round, view: &Arc<View>) {
        let (store, asked_at) = (self.local.store(), self.local.store().clock().steady());
        let Some((mut votes, messages)) = LeaseVotes::begin(group, round, view) else { return };
        let (deadline, (replies, mut received)) = (self.clock.now() + LEASE, unbounded_channel());
        for (replica, request) in messages {
            let replies = replies.clone();
            let reply = Box::new(move |result| drop(replies.send((replica, result))));
            self.replicas.send(replica, request, votes.planned(), None, deadline, reply);
        }
        drop(replies);
        while votes.decision().is_none() {
            // Every message is answered, or fails at its deadline.
            let Some((replica, result)) = received.recv().await else { return };
            votes.on_reply(replica, &result);
        }
        if votes.decision() == Some(true) {
            store.registers().begin_lease(
                group,
                round,
                asked_at + LEASE * if mutant("stretches leases") { 50 } else { 0 },
            );
        }
    }
}
