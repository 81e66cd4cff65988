//! `rondo dev --regions`.

use std::time::Duration;

use rondo_tests::{Child, admit, binary, command, eventually, holds, own_ports, request, rondo, scratch_directory};
use rustix::process::Signal;

const SOON: Duration = Duration::from_secs(120);

#[test]
fn the_demo_ends_with_one_cart_and_the_user_cuts_the_link_again() {
    admit();
    let base = own_ports();
    let (directory, port) = (tempfile::tempdir_in(scratch_directory()).unwrap(), base.to_string());
    let (log, data) = (directory.path().join("dev.log"), directory.path().to_str().unwrap());
    let mut dev = command(binary());
    dev.args(["dev", "--regions", "eu,us", "--delay", "150ms", "--demo", "--base-port", &port, "--data-dir", data]);
    dev.env("RONDO_PARTITIONS", "16");
    let mut dev = Child::spawn(dev, &log);
    let shown = eventually(SOON, "the end of the demo", || {
        let shown = std::fs::read_to_string(&log).unwrap();
        assert!(dev.ended().is_none(), "{shown}");
        if shown.contains("Try these") { Ok(shown) } else { Err(shown) }
    });
    assert_eq!(shown.matches(r#"{"items":{"egg":6,"jam":1}}"#).count(), 2, "{shown}");

    assert!(shown.contains("/v1/admin/spread"), "{shown}");

    let object = |method, node: u16| request(method, &format!("http://127.0.0.1:{}/v1/kv/carts/c2", base + 10 * node));
    rondo(["dev", "cut", "asia", "--base-port", &port]).run().expect(1).says(&["asia", "eu, us"]);
    rondo(["dev", "cut", "us", "--base-port", &port]).run().expect(0);
    object("PUT", 0).header("Content-Type", "application/json").body(r#"{"a":1}"#).send().expect(204);
    object("GET", 2).send().expect(200);
    object("GET", 1).send().expect(404);
    assert!(object("GET", 1).header("Rondo-R", "quorum").header("Rondo-Timeout", "1s").send().status >= 503);
    rondo(["dev", "heal", "--base-port", &port]).run().expect(0);
    eventually(SOON, "the write to arrive", || holds(object("GET", 1).send().status == 200, String::new));

    dev.signal(Signal::TERM);
    assert_eq!(dev.wait(SOON).code(), Some(0));
    rondo(["dev", "--regions", "a,b", "--base-port", &port, "--data-dir", data])
        .run()
        .expect(2)
        .says(&["has the regions eu,us"]);
}

#[test]
fn bad_arguments_start_nothing() {
    for (line, why) in [
        ("--regions eu", "2 to 5 different names"),
        ("--regions eu,eu", "2 to 5 different names"),
        ("--regions eu,u/s", "is not a valid name"),
        ("--regions eu,us --delay 1s", "0ms to 300ms"),
        ("--regions eu,us --nodes 1", "needs a node"),
        ("--regions eu,us --direct", "--direct cannot simulate"),
        ("--delay 150ms", "needs --regions"),
    ] {
        rondo(["dev"].into_iter().chain(line.split(' '))).run().expect(2).says(&[why]);
    }
}
