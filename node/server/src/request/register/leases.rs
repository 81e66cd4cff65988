//! Lets the leader of a register serve reads from its own copy, in buckets with `lease_reads`.
//!
//! A linearizable read normally asks a majority, because another node may have become the leader. A *lease* rules that
//! out for a short time: a majority of the replicas has agreed to promise nothing to other candidates until it ends.
//! A lease covers one *group*, the registers of a partition that have the same N, in the leader's current *round*.

use std::sync::Arc;

use rondo_coordinator::register::{LeaseVotes, is_first};
use rondo_coordinator::{ReadAnswer, RegisterAnswer, RegisterRequest};
use rondo_ring::View;
use rondo_simulation::{mutant, reached};
use rondo_storage::store::{LEASE, LeaderGroup, Operation};
use rondo_storage::versions::Round;
use tokio::sync::mpsc::unbounded_channel;

use crate::request::drive::Driver;

impl Driver {
    /// Serves a read from this node's own copy, if this node leads the key with a lease. Otherwise it returns `None`,
    /// and the caller asks a majority.
    pub(super) fn read_leased(
        self: &Arc<Self>,
        request: &mut RegisterRequest,
        view: &Arc<View>,
    ) -> Option<RegisterAnswer> {
        // The caller sets `is_leased` if the bucket has `lease_reads`. It is cleared below if this node has no lease.
        if !request.is_leased || !matches!(request.operation, Operation::Read) {
            return None;
        }

        let store = self.local.store();
        let token = request.key.token();
        let n = request.n;
        // The epoch from which the key's partition has had its present replicas.
        let planned = view.placement(token, n).since;
        let group = store.registers().group(token, n)?;

        let Some((round, time_left)) = store.registers().lease(group, planned) else {
            request.is_leased = false;

            // If this node is the group's preferred leader, it takes over in the background while this read asks a
            // majority.
            if is_first(group, view) {
                // Any round will do, so both lower limits are 0. The result of the election is ignored.
                self.elect(token, n, Round(0), Round(0), drop);
            }
            return None;
        };

        // The lease is renewed once half of it has passed.
        if time_left < LEASE / 2 {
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

    /// Asks the other replicas for a lease in the background, unless that is already under way. Only reads renew a
    /// lease, so a group without reads costs nothing.
    fn renew_lease(self: &Arc<Self>, group: LeaderGroup, round: Round, view: &Arc<View>) {
        let is_under_way = !self.elections.leases.lock().insert(group);
        if is_under_way {
            return;
        }

        let driver = self.clone();
        let view = view.clone();
        rondo_host::spawn(async move {
            driver.ask_for_lease(group, round, &view).await;
            driver.elections.leases.lock().remove(&group);
        });
    }

    async fn ask_for_lease(&self, group: LeaderGroup, round: Round, view: &Arc<View>) {
        // The lease counts from before the requests are sent, so it ends here earlier than on any replica that grants
        // it. This node has then stopped serving reads alone before another can be elected.
        let store = self.local.store();
        let mut lease_start = store.clock().steady();

        let Some((mut votes, requests)) = LeaseVotes::begin(group, round, view) else { return };
        let deadline = self.clock.now() + LEASE;
        let (replies, mut received) = unbounded_channel();
        for (replica, request) in requests {
            let replies = replies.clone();
            let reply = Box::new(move |result| drop(replies.send((replica, result))));
            self.replicas.send(replica, request, votes.planned(), None, deadline, reply);
        }
        drop(replies);

        // This needs no timeout, because every request gets a reply or fails at its deadline.
        while votes.decision().is_none() {
            let Some((replica, result)) = received.recv().await else { return };
            votes.on_reply(replica, &result);
        }

        let is_granted = votes.decision() == Some(true);
        if is_granted {
            if mutant("stretches leases") {
                lease_start += LEASE * 50;
            }
            store.registers().begin_lease(group, round, lease_start);
        }
    }
}
