//! Real nodes in two regions go through docs/guides/regions.md, command by command.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use rondo_tests::{Cluster, Load, Node, Output, eventually, holds, rondo, workspace};
use serde_json::{Value, json};

const SOON: Duration = Duration::from_secs(120);
const EU: Range<usize> = 0..3;
const US: Range<usize> = 3..6;

struct Guide {
    cluster: Cluster,
    /// The blocks of commands that are still to come.
    blocks: VecDeque<String>,
    /// The keys that the bucket `carts` must have. Each is its own value.
    keys: Vec<String>,
}

fn run(node: &Node, line: &str) -> Output {
    rondo(line.split(' ').skip(1)).env("RONDO_ENDPOINT", node.url("")).run()
}

fn status(node: &Node) -> Value {
    node.get("/v1/cluster").expect(200).json()
}

fn put(node: &Node, bucket: &str, key: &str) {
    node.object("PUT", bucket, key).body(key).send().expect(204);
}

fn has(node: &Node, bucket: &str, key: &str) {
    assert_eq!(node.object("GET", bucket, key).send().expect(200).text(), key);
}

impl Guide {
    /// Runs the next block of commands at a node. Returns what they print.
    fn follow(&mut self, at: usize) -> String {
        self.blocks.pop_front().unwrap().lines().map(|line| run(&self.cluster[at], line).expect(0).text()).collect()
    }

    /// Meanwhile, clients of these nodes write at `local-quorum`, and must read what they have written.
    fn under_load(&mut self, at: Range<usize>, bucket: &str, steps: impl FnOnce(&mut Self)) -> Vec<String> {
        let load = Load::start_at_level(
            &Vec::from_iter(at.map(|at| self.cluster[at].client_addr())),
            bucket,
            1,
            "local-quorum",
        );
        load.set_pause(Duration::from_millis(100));
        load.wait_for(20);
        steps(self);
        let result = load.stop();
        assert_eq!(result.failures, [""; 0]);
        result.written
    }

    fn write(&mut self, at: usize, key: &str) {
        put(&self.cluster[at], "carts", key);
        self.keys.push(key.into());
    }

    fn has_all_keys(&self, at: usize) {
        self.keys.iter().for_each(|key| has(&self.cluster[at], "carts", key));
    }

    fn until_region(&self, at: usize, index: usize, is_so: impl Fn(&Value) -> bool) {
        eventually(SOON, "a state of the region", || {
            let region = status(&self.cluster[at])["regions"][index].take();
            holds(is_so(&region), || region.to_string())
        });
    }

    fn add_a_region(&mut self) {
        self.cluster.add_at("us", &["--region", "us"]);
        eventually(SOON, "the refusal of a node that comes too early", || {
            let why = self.cluster[3].get("/readyz?verbose").text();
            holds(why.contains("name their region first"), || why)
        });
        self.follow(0);
        (4..6).for_each(|_| _ = self.cluster.add_at("us", &["--region", "us"]));
        US.for_each(|at| self.cluster[at].wait_ready());
        self.cluster.still();
        for (line, why) in [
            ("rondo regions us=3", "eu=0 moves all"),
            ("rondo spread", "--yes"),
            ("rondo regions eu=3 us=4", "fewer members (3) than replica slots (4)"),
        ] {
            assert_ne!(run(&self.cluster[0], line).says(&[why]).code, 0);
        }
        assert!(run(&self.cluster[0], "rondo status").text().contains("nothing is stored on n4, n5, n6"));
        self.cluster[0].set_bucket("home", &json!({"n": 3})).expect(200);
        assert!(self.follow(0).contains("Bucket home has its own N, so it is in eu only"));
        self.cluster.still();
    }

    fn clients_stay_in_their_region(&self) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let db = rondo_client::Builder::parse(&self.cluster[3].url("")).unwrap().build().unwrap();
        let puts = |at: usize| {
            let metrics = self.cluster[at].get("/metrics").text();
            String::from_iter(
                metrics.lines().filter(|line| line.starts_with("rondo_http_requests_total{operation=\"put\"")),
            )
        };
        let (before, mut keys) = (Vec::from_iter((0..6).map(puts)), 0..);
        eventually(SOON, "requests at every owner of the region", || {
            runtime.block_on(async { db.put("carts", &keys.next().unwrap().to_string(), "v").await }).unwrap();
            holds(US.into_iter().all(|at| puts(at) != before[at]), String::new)
        });
        assert_eq!(Vec::from_iter(EU.map(puts)), before[EU]);
    }

    fn outlive_a_cut(&mut self) {
        put(&self.cluster[0], "home", "k");
        run(&self.cluster[0], "rondo token create app --scope read").expect(0);
        self.cluster.relay().cut("us");
        self.write(0, "cut-eu");
        self.write(3, "cut-us");
        self.until_region(0, 1, |us| us["up"] == 0 && us["lag_seconds"].as_u64() > Some(0));
        assert!(self.follow(0).contains("us      3         0 of 3"));
        assert!(run(&self.cluster[0], "rondo status").text().contains("region us is unreachable"));
        assert!(self.cluster[0].metric("rondo_region_lag_seconds{region=\"us\"}") > 0.0);

        // The first region outlives a failure of its own, as it did alone.
        self.cluster[2].kill();
        has(&self.cluster[0], "home", "k");
        self.write(1, "cut-and-failure");
        run(&self.cluster[0], "rondo token revoke app").expect(0).says(&["nodes in eu, us have not confirmed"]);

        self.cluster.relay().heal();
        self.cluster.start_missing();
        self.cluster.still();
        for (at, key) in [(3, "cut-eu"), (3, "cut-and-failure"), (0, "cut-us")] {
            eventually(SOON, "a write of the other side", || {
                let is_there = |at: usize| self.cluster[at].local("carts", key)["versions"][0].is_object();
                holds((at..at + 3).all(is_there), || key.into())
            });
        }
        (0..2).for_each(|index| self.until_region(0, index, |region| region["lag_seconds"] == 0));
    }

    fn lose_the_first_region(&mut self) {
        EU.for_each(|at| self.cluster[at].kill());
        self.until_region(3, 0, |eu| eu["up"] == 0);
        self.follow(3);
        self.cluster.still();
        assert_eq!(status(&self.cluster[3])["voters"], json!(["n4", "n5", "n6"]));
        self.has_all_keys(4);
        has(&self.cluster[4], "locks", "k");
        self.cluster[3].object("GET", "home", "k").send().expect(404);
        self.write(3, "alone");
    }

    fn get_it_back(&mut self) {
        let seed = status(&self.cluster[3])["members"][0]["peer_addr"].take();
        for node in &mut self.cluster.nodes_mut()[EU] {
            std::fs::remove_dir_all(node.data_dir()).unwrap();
            node.flag("--region", "eu");
            node.flag("--seeds", seed.as_str().unwrap());
        }
        self.cluster.start_missing();
        self.cluster.still();
        self.follow(3);
        self.cluster.still();
        self.has_all_keys(0);
        self.follow(3);
        assert_eq!(status(&self.cluster[3])["voters"], json!(["n1", "n2", "n3"]));
    }

    fn give_up_the_second_region(&mut self) {
        self.write(3, "last");
        self.cluster[0].set_bucket("carts", &json!({"w": 4})).expect(200);
        assert_ne!(
            run(&self.cluster[0], "rondo regions eu=3 us=0").says(&["bucket carts needs more than 3 replicas"]).code,
            0
        );
        self.cluster[0].set_bucket("carts", &json!({"n": null, "w": null})).expect(200);
        for line in ["rondo regions eu=3", "rondo plan regions eu=3"] {
            run(&self.cluster[0], line).expect(1).says(&["us=0 moves all"]);
        }
        self.follow(0);
        US.for_each(|at| _ = self.cluster[at].wait_end_within(SOON));
        self.cluster.still();
    }
}

#[test]
fn the_guide_adds_cuts_loses_regains_and_gives_up_a_region() {
    let page = std::fs::read_to_string(workspace().join("docs/guides/regions.md")).unwrap();
    let blocks = page.split("```sh\n").skip(1).map(|rest| rest.split_once("```").unwrap().0.into()).collect();
    // Every worker has connections of its own, and one relay carries them all.
    let cluster =
        Cluster::for_faults(3).env("RONDO_WORKER_THREADS", 1).apart(&["eu"; 3], Duration::from_millis(40)).start();
    let mut guide = Guide { cluster, blocks, keys: Vec::new() };

    guide.keys = guide.under_load(EU, "carts", Guide::add_a_region);
    guide.cluster[0].set_bucket("locks", &json!({"mode": "linearizable", "n": 6})).expect(200);
    put(&guide.cluster[3], "locks", "k");
    guide.clients_stay_in_their_region();
    guide.outlive_a_cut();
    guide.lose_the_first_region();
    let moved = guide.under_load(US, "home", Guide::get_it_back);
    guide.under_load(EU, "other", Guide::give_up_the_second_region);

    guide.has_all_keys(1);
    has(&guide.cluster[1], "locks", "k");
    moved.iter().for_each(|key| has(&guide.cluster[1], "home", key));
    assert_eq!(status(&guide.cluster[0])["health"], "healthy");
    let alone = json!([{"name": "eu", "places": 3, "members": 3, "up": 3, "lag_seconds": 0}]);
    assert_eq!((&status(&guide.cluster[0])["regions"], guide.blocks.len()), (&alone, 0));
}

/// Founds a cluster with the default N, and so many nodes in each of these regions.
fn bootstrapped(regions: &[&str], each: usize) -> Cluster {
    let sites = Vec::from_iter(regions.iter().flat_map(|region| std::iter::repeat_n(*region, each)));
    Cluster::for_faults(sites.len()).env("RONDO_WORKER_THREADS", 1).regions(&sites).start()
}

fn until_finding(node: &Node, problem: &str) {
    eventually(SOON, "a finding", || {
        let advice = status(node)["advice"].to_string();
        holds(advice.contains(problem), || advice)
    });
}

#[test]
fn status_names_the_buckets_in_one_region_until_the_operator_has_chosen() {
    let cluster = bootstrapped(&["eu", "us"], 3);
    cluster[0].set_bucket("locks", &json!({"mode": "linearizable"})).expect(200);
    cluster[0].set_bucket("sessions", &json!({"ttl": "1d"})).expect(200);
    cluster[0].set_bucket("empty", &json!({"ttl": "1d"})).expect(200);
    ["locks", "orders", "sessions"].into_iter().for_each(|bucket| put(&cluster[3], bucket, "k"));
    until_finding(&cluster[3], "only region eu has replicas of locks, orders, sessions\"");
    run(&cluster[3], "rondo bucket defaults n=3 --yes").expect(0);
    assert!(!status(&cluster[3])["advice"].to_string().contains("only region"));

    let plan = run(&cluster[3], "rondo spread --yes --wait").expect(0).text();
    for part in ["About 6 B will be copied", "locks is linearizable", "A read can miss"] {
        assert!(plan.contains(part), "{plan}");
    }
    let listed = run(&cluster[3], "rondo bucket ls").expect(0).text();
    let regions = Vec::from_iter(listed.lines().map(|line| line.rsplit('\t').next().unwrap()));
    assert_eq!(regions, ["eu,us", "eu", "eu,us", "eu,us"], "{listed}");
    for (bucket, at) in ["orders", "sessions"].into_iter().flat_map(|bucket| US.map(move |at| (bucket, at))) {
        assert!(cluster[at].local(bucket, "k")["versions"][0].is_object(), "{bucket} at {at}");
    }
}

#[test]
fn three_regions_of_three_outlive_the_stop_of_a_node() {
    rondo_tests::heavy_on(4);
    let mut cluster = bootstrapped(&["ap", "eu", "us"], 3);
    cluster[0].set_bucket("locks", &json!({"mode": "linearizable"})).expect(200);
    put(&cluster[0], "carts", "k");
    let plan = run(&cluster[0], "rondo spread --yes --wait").expect(0).text();
    assert!(
        plan.contains("ap=3 eu=3 us=3") && plan.contains("locks keeps n=3, so it loses its replicas in eu, us"),
        "{plan}"
    );
    cluster[8].kill();
    has(&cluster[7], "carts", "k");
    (0..20).for_each(|key| put(&cluster[7], "carts", &key.to_string()));
}
