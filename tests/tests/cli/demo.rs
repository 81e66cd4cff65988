//! The commands in the README: `rondo dev --demo`, and `rondo dev add`, `remove` and `start`.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::net::TcpListener;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use rondo_tests::{Child, Cluster, binary, command, eventually, holds, own_ports, request, rondo, workspace};
use rustix::process::{Pid, Signal, kill_process};

/// The ports of four nodes.
fn ports(base: u16) -> impl Iterator<Item = u16> {
    (0..4).flat_map(move |node| [base + 10 * node, base + 10 * node + 1])
}

/// The base port and the transcript of one run of the demo.
static DEMO: LazyLock<(u16, String)> = LazyLock::new(|| {
    let base = own_ports();
    (base, rondo(["dev", "--base-port", &base.to_string(), "--demo", "--exit"]).run().expect(0).text())
});

/// Types the transcript into a shell. Only addresses, the process id and contexts are those of another cluster.
#[test]
#[cfg_attr(not(has = "curl"), ignore = "needs curl")]
fn the_lines_of_the_demo_do_what_it_shows() {
    let ((base, shown), mut cluster) = (&*DEMO, Cluster::for_faults(3).start());
    let address = |(node, port): (&rondo_tests::Node, u16)| (format!("http://127.0.0.1:{port}"), node.url(""));
    let mut ours: Vec<_> = cluster.nodes().iter().zip(ports(*base).step_by(2)).map(address).collect();
    let context = |text: &str| {
        let mut words = text.split_whitespace().skip_while(|word| !word.eq_ignore_ascii_case("Rondo-Context:"));
        words.nth(1).map(|context| format!(" {context}'"))
    };
    let mut answer = String::new();
    for (line, printed) in shown.split("\n  $ ").skip(1).map(|step| step.split_once('\n').unwrap()) {
        if line.starts_with("kill -9") {
            cluster[2].kill();
            continue;
        }
        answer = typed(&ours.iter().fold(line.to_owned(), |line, (theirs, own)| line.replace(theirs, own)));
        // The second word is the status of a response, or the number of records of a load.
        assert_eq!(answer.split_whitespace().nth(1), printed.split_whitespace().next(), "{line}\n{answer}");
        ours.extend(context(printed).zip(context(&answer)));
        if printed.contains("== Restart") {
            cluster[2].start();
            cluster[2].wait_ready();
            cluster.settled(&[0, 1, 2], "healthy");
        }
    }
    assert!(answer.ends_with(r#"{"items":{"egg":6,"jam":1}}"#), "{answer}");
}

fn typed(line: &str) -> String {
    let mut shell = command(Path::new("sh"));
    shell.env("PATH", format!("{}:{}", binary().parent().unwrap().display(), std::env::var("PATH").unwrap()));
    let output = shell.args(["-c", line]).current_dir(workspace().join("node/cli/fixtures")).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_demo_loses_a_node_and_gets_over_it() {
    let (base, shown) = DEMO.clone();
    for part in
        ["500 records", "kill -9", "503", "409", "Rondo-Context", "The cart has both changes", "500 of 500 equal"]
    {
        assert!(shown.contains(part), "{part:?} is not in the transcript:\n{shown}");
    }
    // Every process has ended, so its ports are free again.
    for port in ports(base) {
        assert!(TcpListener::bind(("127.0.0.1", port)).is_ok(), "port {port} is still in use");
    }
}

/// With more than three nodes, the killed one is a replica of only some keys.
#[test]
fn the_demo_works_with_more_nodes_than_replicas() {
    let port = own_ports().to_string();
    let shown = rondo(["dev", "--nodes", "5", "--base-port", &port, "--demo", "--exit"]).run().expect(0).text();
    for part in ["n5 now holds all 101 values", "n5: 500 of 500 equal"] {
        assert!(shown.contains(part), "{part:?} is not in the transcript:\n{shown}");
    }
}

#[test]
fn a_port_in_use_is_an_error_before_anything_starts() {
    let base = own_ports();
    let taken = TcpListener::bind(("127.0.0.1", base)).unwrap();
    let output = rondo(["dev", "--base-port", &base.to_string()]).run().expect(1);
    let output = output.says(&[&base.to_string(), "client port of n1", "--base-port"]);
    drop(taken);
    assert!(output.stdout.is_empty(), "{output:?}");
}

#[test]
fn nodes_come_and_go_while_it_runs() {
    const STARTED: Duration = Duration::from_secs(60);
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("dev.log");
    let base = own_ports();
    let port = base.to_string();
    let mut dev = command(binary());
    dev.args(["dev", "--nodes", "3", "--base-port", &port, "--data-dir"]).arg(directory.path().join("data"));
    let mut dev = Child::spawn(dev, &log);
    let url = |path: &str| format!("http://127.0.0.1:{base}{path}");
    eventually(STARTED, "a local cluster", || {
        assert!(dev.ended().is_none(), "{}", std::fs::read_to_string(&log).unwrap());
        let shown = std::fs::read_to_string(&log).unwrap();
        holds(shown.contains("curl"), || shown)
    });
    let endpoint = url("");
    request("GET", &url("/v1/cluster")).header("Host", "rebound.example").send().problem(403);
    for number in 0..100 {
        request("PUT", &url(&format!("/v1/kv/b/{number}"))).body("value").send().expect(204);
    }
    let plan = rondo(["plan", "leave", "n2", "--endpoint", &endpoint]).run().expect(6);
    assert!(plan.stderr.contains("2 members would remain"), "{}", plan.stderr);

    let start = |name| rondo(["dev", "start", name, "--base-port", &port]).run();
    start("n9").expect(1).says(&["no node", "n9"]);
    let shown = std::fs::read_to_string(&log).unwrap();
    let n3 = shown.lines().find_map(|line| line.strip_prefix("n3 ")?.split_whitespace().next()).unwrap();
    start("n3").expect(1).says(&["n3 is still running", n3]);
    kill_process(Pid::from_raw(n3.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
    assert_eq!(start("n3").expect(0).text(), "n3 is ready\n");
    request("GET", &format!("http://127.0.0.1:{}/readyz", base + 20)).send().expect(200);

    let dev_command =
        |line: &str| rondo(["dev"].into_iter().chain(line.split(' ')).chain(["--base-port", &port])).run();
    dev_command("cut n9").expect(1).says(&["n9", "n1, n2, n3"]);
    dev_command("cut n1 n2 n3").expect(1).says(&["the whole cluster"]);
    dev_command("cut n1 n2").expect(0);
    request("PUT", &url("/v1/kv/b/cut")).body("value").send().expect(204);
    request("GET", &format!("http://127.0.0.1:{}/v1/kv/b/cut?r=1", base + 20)).send().expect(404);
    dev_command("kill n2").expect(0);
    dev_command("kill n2").expect(1).says(&["n2 is not running"]);
    start("n2").expect(1).says(&["rondo dev heal"]);
    dev_command("heal").expect(0);
    start("n2").expect(0);

    let added = rondo(["dev", "add", "--base-port", &port]).run().expect(0).text();
    assert!(added.contains("n4 has its share of the data"), "{added}");
    let plan = rondo(["plan", "leave", "n2", "--endpoint", &endpoint]).run().expect(0).text();
    assert!(plan.contains("would move") && plan.contains("n4"), "{plan}");
    let removed = rondo(["dev", "remove", "n2", "--base-port", &port]).run().expect(0).text();
    assert!(removed.contains("leave n2: complete"), "{removed}");
    start("n2").expect(1).says(&["n2"]);

    let status = rondo(["status", "--endpoint", &endpoint]).run().expect(0).text();
    assert!(status.contains("healthy") && status.contains("n4") && !status.contains("n2 "), "{status}");
    let transfers = rondo(["transfers", "--endpoint", &endpoint]).run().expect(0).text();
    assert_eq!(transfers.trim(), "no transfers in progress");
    let events = rondo(["events", "--endpoint", &endpoint]).run().expect(0).text();
    for event in ["joined", "leaving", "left"] {
        assert!(events.contains(event), "{event} is not in\n{events}");
    }
    for number in 0..100 {
        assert_eq!(request("GET", &url(&format!("/v1/kv/b/{number}?r=all"))).send().expect(200).text(), "value");
    }
    dev.signal(Signal::TERM);
    assert_eq!(dev.wait(STARTED).code(), Some(0), "{}", std::fs::read_to_string(&log).unwrap());
}
