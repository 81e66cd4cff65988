//! The paths of one node lose large messages and deliver small ones, as behind a wrong MTU (G29).

use std::time::Duration;

use rondo_ring::Liveness;
use rondo_server::Readiness;
use serde_json::Value;

use super::{Report, run_with};
use crate::plan::setup::Setup;
use crate::world::World;
use crate::world::http::request;

/// Name of the invariant that the node is down and not ready, without flapping, and that the others serve.
pub const AVOIDED: &str = "a node behind a narrow path is avoided";
/// Name of the invariant about the status of every node.
pub const NAMED: &str = "the status names the node behind a narrow path";
/// Name of the invariant that the node comes back.
pub const RECOVERS: &str = "a repaired path is used again";

const NOTICED_WITHIN: Duration = Duration::from_secs(20);
const RECOVERS_WITHIN: Duration = Duration::from_secs(10);
const TURN: Duration = Duration::from_millis(500);
/// The turns in which the nodes must stick to their verdict.
const STEADY_TURNS: usize = 30;
const VALUE_BYTES: usize = 4_000;

/// In which direction the large messages of the node are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Those that it sends.
    Outgoing,
    /// Those that it should receive.
    Incoming,
    /// All of them.
    Both,
}

/// Runs a cluster in which the seed chooses the node. Clients write large values at all other nodes.
#[must_use]
pub fn run(setup: Setup, direction: Direction) -> Report {
    run_with(setup, async |world| {
        world.bootstrap().await;
        world.run_for(Duration::from_secs(2)).await;

        let odd = world.random.index(world.nodes.len());
        let others = Vec::from_iter((0..world.nodes.len()).filter(|node| *node != odd));
        if direction != Direction::Incoming {
            world.narrow_paths.extend(others.iter().map(|other| (odd, *other)));
        }
        if direction != Direction::Outgoing {
            world.narrow_paths.extend(others.iter().map(|other| (*other, odd)));
        }

        let noticed_by = world.now + NOTICED_WITHIN;
        while world.now < noticed_by {
            world.write_large_values(&others).await;
        }
        for _ in 0..STEADY_TURNS {
            world.write_large_values(&others).await;
            world.judge_avoidance(odd);
            world.judge_naming(odd).await;
        }

        world.narrow_paths.clear();
        let has_recovered = world.run_until(RECOVERS_WITHIN, |world| world.wrong_beliefs(None).is_empty()).await;
        world.violated(RECOVERS, (!has_recovered).then(|| world.wrong_beliefs(None).join(", ")));
        world.write_large_values(&[odd]).await;
    })
}

impl World {
    async fn write_large_values(&mut self, nodes: &[usize]) {
        for &node in nodes {
            let value = String::from_iter((0..VALUE_BYTES / 16).map(|_| format!("{:016x}", self.random.bits())));
            let put = request("PUT", format!("/v1/kv/large/{}", &value[..8]), format!("\"{value}\""));
            self.send_http(node, put, move |world, response| {
                world.history.count("large writes");
                world.violated(AVOIDED, (response.status != 204).then(|| format!("node {node}: {}", response.body)));
            });
        }
        self.run_for(TURN).await;
    }

    fn judge_avoidance(&mut self, odd: usize) {
        let wrong = self.wrong_beliefs(Some(odd));
        self.violated(AVOIDED, wrong);
    }

    /// Lists where readiness and liveness differ from those in a cluster that has cut off the node `odd`.
    fn wrong_beliefs(&self, odd: Option<usize>) -> Vec<String> {
        let mut wrong = Vec::new();
        for (node, process) in self.running() {
            let readiness = process.service.readiness();
            if (readiness == Readiness::Ready) == (odd == Some(node)) {
                wrong.push(format!("node {node} is {readiness:?}"));
            }

            let view = process.service.view().expect("the node serves");
            for other in (0..self.nodes.len()).filter(|other| *other != node) {
                let is_cut = odd == Some(node) || odd == Some(other);
                let liveness = view.liveness(self.nodes[other].id.expect("the node has started"));
                if liveness != if is_cut { Liveness::Down } else { Liveness::Up } {
                    wrong.push(format!("node {other} is {liveness:?} for node {node}"));
                }
            }
        }
        wrong
    }

    async fn judge_naming(&mut self, odd: usize) {
        let node = self.random.index(self.nodes.len());
        let response = self.call(node, request("GET", "/v1/cluster", "")).await.expect("the node runs");
        let status: Value = serde_json::from_str(&response.body).expect("the status is JSON");

        let advice = status["advice"].as_array().into_iter().flatten();
        let problems = Vec::from_iter(advice.filter(|it| it["check"] == "network").map(|it| &it["problem"]));
        let name = format!(" {} ", self.nodes[odd].name);
        let names_it = matches!(problems[..], [Value::String(problem)] if problem.contains(&name));
        let is_right = names_it && status["health"] != "healthy";
        self.violated(NAMED, (!is_right).then(|| format!("node {node} says {}", status["advice"])));
    }
}
