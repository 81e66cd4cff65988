//! Nodes join, leave and are removed under load, alone and together with faults.

use rondo_sim::exclusions::Loss;
use rondo_sim::history::At;
use rondo_tests::network::NEW_NODE;
use rondo_tests::{eventually, holds, request};
use serde_json::json;

use super::world::{BACK, World, fault_duration};

impl World {
    /// Lets two empty nodes join, and waits until they have their share.
    fn join_two(&mut self) {
        for _ in 0..2 {
            self.cluster.add(&[]);
        }
        self.cluster.nodes_mut().iter_mut().for_each(rondo_tests::Node::wait_ready);
        self.cluster.still();
        self.count("joins");
    }

    /// Asks a node to leave. Clients may not reach it from now on.
    fn begin_to_leave(&mut self, node: usize, through: usize) {
        self.stage.begin_fault(node);
        let body = json!({ "node": self.cluster[node].name() }).to_string();
        request("POST", &self.cluster[through].url("/v1/admin/leave")).body(body).send().expect(202);
    }

    fn until_it_has_left(&mut self, node: usize) {
        let ended = self.cluster[node].wait_end();
        assert_eq!(ended.code(), Some(0), "{}", self.cluster[node].log_tail());
        self.count("leaves");
    }

    /// Waits until the first node shows that something moves.
    fn until_it_moves(&self) {
        eventually(BACK, "partitions to move", || {
            let cluster = request("GET", &self.cluster[0].url("/v1/cluster")).try_send()?.json();
            holds(cluster["moving"] == true, || cluster.to_string())
        });
    }

    /// Waits until the newest node has begun to copy a partition from this one, and has not finished.
    fn until_it_is_a_source(&self, source: usize) {
        let (from, to) = (self.cluster[source].name(), self.cluster.nodes().last().unwrap().name());
        eventually(BACK, "a copy from the source", || {
            let transfers = request("GET", &self.cluster[0].url("/v1/transfers")).try_send()?.json();
            let mut active = transfers["active"].as_array().into_iter().flatten();
            let is_copied = active.any(|it| it["phase"] == "filling" && it["from"] == from && it["to"] == to);
            holds(is_copied, || transfers.to_string())
        });
    }

    /// Cuts a node off from the other founders for a while. Then all cuts end.
    fn cut_off_under_load(&mut self, victim: usize) {
        self.with_fault(victim, |world| {
            world.network.isolate(victim);
            world.count("partitions");
            world.under_load(fault_duration() * 2);
            world.network.heal();
        });
    }
}

/// The node wakes up with a topology that is many decisions old. The others have given it up and taken over its share.
#[test]
fn a_node_that_slept_through_its_removal_does_no_harm() {
    let mut world = World::start(4);
    world.under_load(fault_duration() / 4);
    // What this node alone has acknowledged is lost with it.
    world.stage.history().losses.push(Loss::of_any_key(world.stage.now(), At::MAX));
    world.stage.begin_fault(1);
    world.cluster[1].pause();
    let remove = || request("POST", &world.cluster[0].url("/v1/admin/remove")).body(r#"{"node":"n2"}"#).try_send();
    eventually(BACK, "a member that is down", || {
        let answer = remove()?;
        holds(answer.status == 202, || answer.text())
    });
    eventually(BACK, "a cluster of three", || {
        let cluster = request("GET", &world.cluster[0].url("/v1/cluster")).try_send()?.json();
        let is_done = cluster["moving"] == false && cluster["members"].as_array().is_some_and(|all| all.len() == 3);
        holds(is_done, || cluster.to_string())
    });
    world.count("removals");
    world.stage.resumes(1);
    world.cluster[1].resume();
    eventually(BACK, "a new member", || {
        let cluster = request("GET", &world.cluster[0].url("/v1/cluster")).try_send()?.json();
        holds(cluster["members"].as_array().is_some_and(|all| all.len() == 4), || cluster.to_string())
    });
    world.cluster.still();
    world.stage.end_fault(1);
    world.under_load(fault_duration() / 2);
    world.judge(&["removals"]).is_good();
}

#[test]
fn joins_and_leaves_fail_no_request() {
    let mut world = World::start(3);
    world.under_load(fault_duration() / 2);
    world.join_two();
    world.under_load(fault_duration() / 2);
    world.begin_to_leave(1, 0);
    world.until_it_has_left(1);
    world.cluster.still();
    world.under_load(fault_duration() / 2);
    world.judge(&["joins", "leaves"]).is_good();
}

/// A source of the new node's data is killed, and later cut off, while it is copied. Then a node is cut off while another one
/// leaves.
#[test]
fn joins_and_leaves_with_kills_and_partitions_lose_nothing() {
    let mut world = World::start(4);
    world.under_load(fault_duration() / 4);
    // The new node must reach the voter with the smallest id, which begins the moves.
    let source = world.last_by_id(&[1, 2, 3]);
    // A copy takes only milliseconds. Holding back its questions keeps it open until both faults have met it.
    world.network.cut([(NEW_NODE, source)]);
    world.cluster.add(&[]);
    world.until_it_is_a_source(source);
    world.killed_under_load(source);
    world.until_it_is_a_source(source);
    world.cut_off_under_load(source);
    world.cluster.still();
    world.begin_to_leave(3, 0);
    world.until_it_moves();
    world.cut_off_under_load(2);
    world.until_it_has_left(3);
    world.cluster.still();
    world.under_load(fault_duration() / 4);
    world.judge(&["kills", "partitions", "leaves"]).has_lost_nothing();
}
