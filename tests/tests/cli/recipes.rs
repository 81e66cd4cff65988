//! The scripts in config/scripts, and the command lines of docs/app/recipes.md, do what that page says.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::fs;
use std::path::Path;

use rondo_tests::{eventually, holds};

use super::shell::{Machine, SOON, Shell};

fn files_in(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    entries.collect()
}

#[test]
#[cfg_attr(not(has = "gzip"), ignore = "needs gzip")]
fn a_dump_comes_back() {
    let recipes = Shell::shared();
    let node = &recipes.cluster[0];
    for number in 0..50 {
        let value = vec![number; usize::from(number) * 10];
        node.object("PUT", "orders", &format!("order {number}"))
            .header("Rondo-Meta-Of", "Ann")
            .body(value)
            .send()
            .expect(204);
    }
    let backups = recipes.path("backups");
    fs::create_dir(&backups).unwrap();
    recipes.run("./dump.sh orders backups");
    let files = files_in(&backups);
    assert!(files.len() == 1 && files[0].starts_with("orders-") && files[0].ends_with(".jsonl.gz"), "{files:?}");

    // Later the bucket is damaged by a careless script.
    node.object("PUT", "orders", "order 7").body("wrong").send().expect(204);
    node.object("PUT", "orders", "not in the dump").body("wrong").send().expect(204);
    node.object("DELETE", "orders", "order 8").send().expect(204);
    let unpacked = format!("gzip -dc backups/{}", files[0]);
    for damage in ["sed d", "sed 1d", "sed '$d'", "sed 's/\"Ann\"/0/'", "sed -n '1s/.*/key,value/p'"] {
        recipes.fails(1, &format!("{unpacked} | {damage} >damaged; ./restore.sh orders damaged"));
        assert_eq!(node.object("GET", "orders", "order 7").send().expect(200).text(), "wrong", "{damage}");
    }
    recipes.run("rondo bucket set small limits.value_bytes=10 && rondo put small/kept 1");
    recipes.fails(1, &format!("./restore.sh small backups/{}", files[0]));
    node.object("GET", "small", "kept").send().expect(200);
    recipes.run(&format!("cat backups/{} | ./restore.sh orders /dev/stdin", files[0]));
    assert_eq!(recipes.run("rondo ls orders").lines().count(), 50);
    for number in 0..50 {
        let answer = recipes.cluster[1].object("GET", "orders", &format!("order {number}")).send().expect(200);
        assert_eq!(
            (answer.header("Rondo-Meta-Of"), &answer.body),
            (Some("Ann"), &vec![number; usize::from(number) * 10])
        );
    }
}

#[test]
#[cfg_attr(not(all(has = "curl", has = "jq")), ignore = "needs curl and jq")]
fn the_last_item_is_sold_once_and_a_job_is_claimed_once() {
    let recipes = Shell::shared();
    let sell = recipes.printed("left=$(request.sh");
    assert_eq!(recipes.run(&format!("rondo add counters/tea >/dev/null; {sell}; echo $left")), "0\n");
    recipes.fails(6, sell);
    recipes.run(recipes.printed("rondo put settings/import"));
    recipes.run("claim.sh settings/import 'a \"b\"'");
    recipes.fails(6, recipes.printed("claim.sh"));
    assert_eq!(recipes.run("rondo get settings/import").trim(), r#"{"state":"running","worker":"a \"b\""}"#);
}

#[test]
#[cfg_attr(not(has = "jq"), ignore = "needs jq")]
fn an_address_goes_to_one_user() {
    let recipes = Shell::shared();
    recipes.run(recipes.printed("rondo bucket set addresses"));
    recipes.run(recipes.printed("rondo bucket set users"));
    let register = recipes.printed("register.sh");
    recipes.run(&format!("{register} && {register}"));
    recipes.fails(6, "register.sh bob ann@example.org");
    let race = "for user in c d e f; do { register.sh $user one@example.org && echo $user || echo $?; } & done; wait";
    let results = recipes.run(race);
    let [winner] = results.lines().filter(|line| *line != "6").collect::<Vec<_>>()[..] else { panic!("{results}") };
    assert_eq!(recipes.run("rondo ls users"), format!("ann\n{winner}\n"));
    assert_eq!(recipes.run("rondo get users/ann | jq -r .mail"), "ann@example.org\n");
    recipes.fails(6, "register.sh ann second@example.org");
    assert_eq!(recipes.run("rondo ls addresses"), "ann@example.org\none@example.org\n");
}

/// The counters of each round remember all additions, since there are never more than 15 others while one is repeated.
#[test]
#[cfg_attr(not(all(has = "curl", has = "jq")), ignore = "needs curl and jq")]
fn shells_count_together_with_rondo_and_curl_while_a_node_dies() {
    const ROUNDS: usize = 6;
    let recipes = Shell::alone();
    let own = recipes.printed("rondo add \"counters").replace("$(uname -n)", "$MACHINE");
    let line = |machine: usize| {
        let shared = recipes.printed(["request.sh POST", "rondo add counters"][machine % 2]);
        let additions =
            format!("{}; {own} > own-$MACHINE", shared.replace("visits", "round-$round")).replace('\'', "\"");
        format!("set -eu; for round in $(seq {ROUNDS}); do for time in 1 2 3 4 5; do {additions}; done; done")
    };
    let mut shells: Vec<Machine> = (0..4).map(|machine| recipes.start(machine, &line(machine))).collect();
    recipes.shows("output-0", "\n");
    recipes.cluster[0].begin_kill();
    shells.iter_mut().for_each(|shell| shell.ends_with(0));
    let numbers =
        |machine| recipes.file(&format!("output-{machine}")).lines().map(|line| line.parse().unwrap()).collect();
    let printed: Vec<Vec<u32>> = (0..4).map(numbers).collect();
    for round in 0..ROUNDS {
        let mut numbers: Vec<u32> = printed.iter().flat_map(|all| all[round * 5..][..5].iter().copied()).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, (1..=20).collect::<Vec<_>>(), "round {}", round + 1);
    }
    assert_eq!((recipes.run("total.sh visits-"), recipes.file("own-3")), ("120\n".into(), "30\n".into()));
    recipes.run("rondo add counters/stock-a 10 && rondo add counters/stock-b -3");
    assert_eq!(recipes.run("total.sh stock; total.sh nothing"), "7\n0\n");
    assert_eq!(recipes.run("rondo put counters/stock-c many >/dev/null; total.sh stock || echo failed"), "failed\n");
}

#[test]
#[cfg_attr(not(has = "curl"), ignore = "needs curl")]
fn curl_passes_a_frozen_node_and_says_when_no_node_decides() {
    let recipes = Shell::alone();
    let touch = recipes.printed("request.sh PATCH");
    recipes.fails(5, touch);
    recipes.run("rondo put sessions/ann state --ttl 60");
    let expires = || {
        let answer = recipes.cluster[1].object("GET", "sessions", "ann").send().expect(200);
        (answer.text(), answer.header("Rondo-Expires").unwrap().to_owned())
    };
    let before = expires();
    recipes.fails(6, "request.sh PUT sessions/ann -H 'If-None-Match: *' -d other");
    recipes.cluster[0].pause();
    recipes.run(touch);
    assert!(expires().0 == before.0 && expires().1 > before.1);
    recipes.cluster[1].begin_kill();
    recipes.fails(7, "sed 's/+ 20/+ 5/' request.sh >brief; sh brief GET sessions/ann >value");
    assert_eq!(recipes.file("value"), "");
}

#[test]
fn a_former_holder_of_a_lock_is_refused() {
    let recipes = Shell::shared();
    let publish = recipes.printed("rondo lock report -- rondo").replace("$(date)", "news");
    recipes.run(&format!("{publish} && {publish}"));
    recipes.fails(1, "RONDO_FENCE=1 rondo update settings/report -- fence.sh late");
    assert_eq!(recipes.run("rondo get settings/report"), "2\nnews\n");
    recipes.fails(1, "rondo put settings/report 9 && RONDO_FENCE=3 rondo update settings/report -- fence.sh late");
}

#[test]
fn a_dead_leader_is_replaced() {
    let recipes = Shell::shared();
    let backend = "sh -c 'echo $MACHINE $RONDO_FENCE >> leaders; exec sleep 600'";
    let line = recipes.printed("rondo lock backend").replace("-- ./backend", &format!("--ttl 10 -- {backend}"));
    let mut machines: Vec<Machine> = (0..3).map(|machine| recipes.start(machine, &line)).collect();
    let first = recipes.shows("leaders", " 1\n");
    assert!(recipes.run(recipes.printed("rondo get locks")).ends_with(" 1"));
    drop(machines.remove(first[..1].parse().unwrap()));
    let both = recipes.shows("leaders", " 2\n");
    assert!(both.lines().count() == 2 && both[..1] != both[4..5], "{both}");
}

#[test]
fn workers_share_the_jobs_while_a_node_dies() {
    let recipes = Shell::alone();
    let mut expected: Vec<String> = (0..10).map(|number| format!("job {number}")).chain(["-".into()]).collect();
    for job in &expected {
        recipes.run(&format!("enqueue.sh '{job}'"));
    }
    // A job that has failed comes back.
    recipes.run("worker.sh false");
    // Each worker appends the jobs that it has run.
    let line = "worker.sh sh -c 'cat >> done-$MACHINE; echo >> done-$MACHINE'";
    let mut workers: Vec<Machine> = (0..3).map(|machine| recipes.start(machine, line)).collect();
    let done = || {
        let done: String = (0..3).map(|worker| recipes.file(&format!("done-{worker}"))).collect();
        done.lines().map(String::from).collect::<Vec<_>>()
    };
    eventually(SOON, "some jobs", || holds(done().len() > 2, || "none".into()));
    recipes.cluster[0].begin_kill();
    workers.iter_mut().for_each(|worker| worker.ends_with(0));
    let mut done = done();
    done.sort_unstable();
    expected.sort_unstable();
    assert_eq!(done, expected, "each job is done once");
    assert_eq!(recipes.run("rondo ls jobs; rondo ls locks"), "");
}

#[test]
fn a_configuration_follows_its_key_and_outlasts_the_cluster() {
    let recipes = Shell::alone();
    recipes.run(recipes.printed("rondo put settings/shop"));
    let _following = recipes.start(0, recipes.printed("rondo follow"));
    recipes.shows("output-0", "reload\n");
    assert_eq!(recipes.file("shop.conf"), "theme=light");
    recipes.cluster[0].begin_kill();
    recipes.run(recipes.printed("rondo update"));
    recipes.shows("output-0", "reload\nreload\n");
    // The last node still takes watches, but has no majority for a read.
    recipes.cluster[1].pause();
    let _late = recipes.start(2, "echo old > late.conf; exec rondo follow settings/shop late.conf");
    recipes.shows("errors-2", "late.conf is unchanged");
    assert_eq!((&*recipes.file("shop.conf"), &*recipes.file("late.conf")), ("theme=dark", "old\n"));
    recipes.cluster[1].resume();
    recipes.shows("late.conf", "theme=dark");
}

#[test]
fn a_cache_runs_a_command_once() {
    let recipes = Shell::shared();
    recipes.fails(3, "cached.sh report sh -c 'echo half; exit 3'");
    let command = r"cached.sh report sh -c 'echo run >> runs; printf \\0two\\n\\n'";
    assert_eq!(recipes.run(command), "\0two\n\n");
    // The recipe reads one replica.
    for node in recipes.cluster.nodes() {
        eventually(SOON, "the value", || holds(node.local("cache", "report")["found"] == true, || node.name().into()));
    }
    assert_eq!((&*recipes.run(command), &*recipes.file("runs")), ("\0two\n\n", "run\n"));
}
