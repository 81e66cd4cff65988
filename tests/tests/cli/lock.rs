//! `rondo lock`: no process of the command outlives the lock.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::fs::{File, write};

use rondo_tests::{eventually, holds};
use rustix::fs::{FlockOperation, flock};
use rustix::process::Signal;

use super::shell::{Machine, SOON, Shell};

/// Starts a job that has a child and ignores SIGTERM. The file `alive` is locked until its last process has ended.
fn stubborn(shell: &Shell, name: &str) -> Machine {
    let job = "flock 9; trap '' TERM; sleep 600 & trap 'echo asked' TERM; echo begun; while :; do wait; done";
    write(shell.path("job"), format!("exec 9>alive; {job}")).unwrap();
    let holder = shell.start(0, &format!("exec rondo lock {name} --ttl 10 -- sh job"));
    shell.shows("output-0", "begun");
    assert!(has_ended(shell).is_err());
    holder
}

fn has_ended(shell: &Shell) -> Result<(), String> {
    let alive = File::open(shell.path("alive")).unwrap();
    flock(alive, FlockOperation::NonBlockingLockExclusive).map_err(|_| "a process of the job runs".into())
}

#[test]
fn the_command_gets_what_it_would_get_without_the_lock() {
    let shell = Shell::shared();
    let line = "umask 022; echo hi | rondo lock plain -- sh -c 'cat; umask; echo $RONDO_FENCE \"$1\"' sh 'a  b'";
    assert_eq!(shell.run(line), "hi\n0022\n1 a  b\n");
    shell.fails(3, "rondo lock plain -- sh -c 'exit 3'");
    shell.fails(137, "rondo lock plain -- sh -c 'kill -9 $$'");
    assert!(shell.fails(127, "rondo lock plain -- no-such-program").contains("no-such-program"));
    assert_eq!(shell.run("trap '' HUP; rondo lock plain -- sh -c 'kill -HUP $PPID $$; echo $RONDO_FENCE'"), "5\n");
    assert!(shell.fails(1, "rondo lock plain --bucket eventual -- true").contains("linearizable"));
    shell.fails(2, "rondo lock plain --ttl 1 -- true");
    shell.fails(2, "rondo lock '' -- true");
}

#[test]
fn a_lock_has_one_holder_who_gets_the_signals() {
    let shell = Shell::shared();
    let job = "trap 'echo hup' USR1; trap 'exit 9' TERM; echo begun; while :; do sleep 0.1; done";
    let mut holder = shell.start(0, &format!("exec rondo lock one -- sh -c \"{job}\""));
    shell.shows("output-0", "begun");
    shell.fails(6, "rondo lock one -- true");
    let mut next = shell.start(1, "rondo lock one --wait forever -- sh -c 'echo $RONDO_FENCE'");
    shell.fails(6, "rondo lock one --wait 1s -- true");
    holder.signal(Signal::USR1);
    shell.shows("output-0", "hup");
    holder.signal(Signal::TERM);
    holder.ends_with(9);
    next.ends_with(0);
    assert_eq!(shell.file("output-1"), "2\n");
}

#[test]
#[cfg_attr(not(has = "flock"), ignore = "needs flock")]
fn what_the_command_leaves_behind_ends_before_the_lock_is_free() {
    let shell = Shell::shared();
    shell.run("rondo lock rest --ttl 10 -- sh -c 'exec 9>alive; flock 9; trap \"\" TERM; sleep 600 &' >/dev/null 2>&1");
    has_ended(&shell).unwrap();
    shell.fails(5, "rondo get locks/rest");
}

#[test]
#[cfg_attr(not(has = "flock"), ignore = "needs flock")]
fn the_job_ends_when_its_lock_is_taken_away() {
    let shell = Shell::shared();
    let mut holder = stubborn(&shell, "taken");
    shell.run("rondo put locks/taken another");
    holder.ends_with(7);
    shell.shows("errors-0", "its key was changed or deleted");
    has_ended(&shell).unwrap();
    assert_eq!((&*shell.file("output-0"), &*shell.run("rondo get locks/taken")), ("begun\nasked\n", "another"));
}

#[test]
#[cfg_attr(not(has = "flock"), ignore = "needs flock")]
fn the_job_of_a_killed_holder_ends_before_the_next_begins() {
    let shell = Shell::shared();
    stubborn(&shell, "killed").signal(Signal::KILL);
    shell.run("rondo lock killed --wait 1m -- flock -n alive true");
    assert_eq!(shell.file("output-0"), "begun\nasked\n");
}

#[test]
#[cfg_attr(not(has = "flock"), ignore = "needs flock")]
fn the_job_of_a_stopped_holder_ends_before_the_next_begins() {
    let shell = Shell::shared();
    let mut holder = stubborn(&shell, "stopped");
    holder.signal(Signal::STOP);
    shell.run("rondo lock stopped --wait 1m -- flock -n alive true");
    holder.signal(Signal::CONT);
    holder.ends_with(7);
}

#[test]
#[cfg_attr(not(has = "flock"), ignore = "needs flock")]
fn the_job_outlasts_a_node_and_ends_in_time_without_the_cluster() {
    let shell = Shell::alone();
    let mut holder = stubborn(&shell, "cut");
    let expires = || {
        let lock = shell.cluster[1].object("GET", "locks", "cut").try_send()?;
        lock.header("Rondo-Expires").map(String::from).ok_or_else(|| lock.text())
    };
    shell.cluster[0].pause();
    let mut last = eventually(SOON, "the lock", expires);
    for _ in 0..2 {
        last = eventually(SOON, "a renewal", || Some(expires()?).filter(|time| *time > last).ok_or("none".into()));
    }
    assert_eq!(shell.file("output-0"), "begun\n");
    shell.cluster.nodes().iter().for_each(|node| node.pause());
    let paused = std::time::Instant::now();
    eventually(SOON, "the end of the job", || has_ended(&shell));
    assert!(paused.elapsed().as_secs() < 10, "the lock has run out first");
    shell.cluster.nodes().iter().for_each(|node| node.resume());
    holder.ends_with(7);
}

/// Takes a lock until a line is typed, and runs `then`. Three waiters come one after the other, and print their numbers.
fn with_waiters(shell: &Shell, name: &str, then: &str) -> (Machine, [Machine; 3]) {
    let holder = shell.start(0, &format!("rondo lock {name} -- sh -c 'echo begun; read a'; {then}"));
    shell.shows("output-0", "begun");
    let waiter = |number| {
        let waiter = shell.start(number, &format!("exec rondo lock {name} --wait forever -- printenv RONDO_FENCE"));
        eventually(SOON, "the waiter", || {
            let queue = shell.run(&format!("rondo get locks/fences/fences/queues/{name} || true"));
            holds(queue.lines().count() == number, || queue.clone())
        });
        waiter
    };
    (holder, [1, 2, 3].map(waiter))
}

#[test]
fn waiters_get_the_lock_in_their_order_and_before_a_holder_that_loops() {
    let shell = Shell::shared();
    for (name, wait) in [("patient", "1m"), ("eager", "0s")] {
        let again = format!("until rondo lock {name} --wait {wait} -- printenv RONDO_FENCE; do :; done");
        let (mut holder, mut waiters) = with_waiters(&shell, name, &again);
        holder.types("\n");
        waiters.iter_mut().chain([&mut holder]).for_each(|machine| machine.ends_with(0));
        assert_eq!(
            [1, 2, 3, 0].map(|number| shell.file(&format!("output-{number}"))),
            ["2\n", "3\n", "4\n", "begun\n5\n"]
        );
    }
}

#[test]
fn dead_and_stopped_waiters_lose_their_places() {
    let shell = Shell::shared();
    let (holder, [killed, mut stopped, mut last]) = with_waiters(&shell, "deserted", "");
    killed.signal(Signal::KILL);
    stopped.signal(Signal::STOP);
    holder.types("\n");
    last.ends_with(0);
    stopped.signal(Signal::CONT);
    stopped.ends_with(0);
    assert_eq!([shell.file("output-3"), shell.file("output-2")], ["2\n", "3\n"]);
    shell.fails(5, "rondo get locks/fences/fences/queues/deserted");
}

#[test]
fn waiters_that_are_killed_one_after_the_other_do_not_keep_a_lock_free() {
    let shell = Shell::shared();
    let impatient = "until [ -e ran ]; do rondo lock hasty --wait 1m -- touch ran & sleep 2; kill -9 $!; done; true";
    let (mut holder, waiters) = with_waiters(&shell, "hasty", impatient);
    drop(waiters);
    holder.types("\n");
    holder.ends_with(0);
}

#[test]
fn a_name_that_leaves_no_room_for_a_queue_is_a_lock_too() {
    let (shell, name) = (Shell::shared(), "x".repeat(1_017));
    assert_eq!(shell.run(&format!("rondo lock {name} -- sh -c 'rondo lock {name} --wait 1s -- true; echo $?'")), "6\n");
}

#[test]
fn a_job_that_holds_its_lock_runs_once() {
    let shell = Shell::shared();
    let line = "for machine in 1 2 3; do rondo lock nightly --hold 1h -- echo ran || echo $?; done";
    assert_eq!(shell.run(line), "ran\n6\n6\n");
    // The time also counts if the holder dies.
    shell.run("rondo lock crashed --ttl 10 --hold 1h -- sh -c 'kill -9 $PPID'; rondo put locks/later x --ttl 50m");
    let expires = |key| {
        let lock = shell.cluster[0].object("GET", "locks", key).send().expect(200);
        lock.header("Rondo-Expires").unwrap().to_owned()
    };
    assert!(expires("crashed") > expires("later") && expires("nightly") > expires("later"));
    shell.run("rondo lock brief --ttl 1h --hold 2s -- true && rondo lock brief --wait 1m -- true");
}

/// `script` runs its command on a terminal of its own.
#[test]
#[cfg_attr(not(all(has = "script", target_os = "linux")), ignore = "needs script of util-linux")]
fn the_command_can_use_the_terminal_and_gives_it_back() {
    let shell = Shell::shared();
    let lines = "rondo lock tty -- sh -c 'read a; echo one $a; read a; echo two $a'
        echo | rondo lock tty -- sh -c 'read a </dev/tty; echo three $a'
        read a; echo four $a
        rondo lock tty -- sh -c 'echo five; exec sleep 600'
        echo after the interrupt";
    write(shell.path("session"), lines).unwrap();
    let mut session = shell.start(0, "SHELL=/bin/sh exec env --default-signal script -qec 'sh session' /dev/null");
    let (ctrl_z, ctrl_c) = ("\x1a", "\x03");
    for (typed, shown) in [("a\n", "one a"), (ctrl_z, "^Z"), ("b\n", "two b"), ("c\n", "three c"), ("d\n", "five")] {
        session.types(typed);
        shell.shows("output-0", shown);
    }
    session.types(ctrl_c);
    session.ends_with(130);
    assert!(!shell.shows("output-0", "four d").contains("after the interrupt"));
    shell.fails(5, "rondo get locks/tty");
}
