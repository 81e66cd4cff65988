//! Tests of the event history.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use rondo_ring::topology::{Change, Role, TopologyFacts, TopologyMember};
use rondo_ring::{NodeId, PartitionCount, ReplicationFactor, Topology};
use tempfile::TempDir;

use super::*;

fn event(number: u64) -> Event {
    let [node, subject, detail, by] = ["n0", "n1", "10.0.0.1:7000", ""].map(String::from);
    Event { number, at_us: 5, node, kind: EventKind::Down, subject, detail, by }
}

fn line(number: u64) -> String {
    serde_json::to_string(&event(number)).unwrap() + "\n"
}

/// A data directory with this history.
fn directory(text: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join(FILE), text).unwrap();
    directory
}

fn numbers(events: &[Event]) -> Vec<u64> {
    events.iter().map(|event| event.number).collect()
}

/// Waits until the file has exactly these events, newest first.
fn wait_for_file(directory: &TempDir, expected: &[Event]) {
    let deadline = Instant::now() + Duration::from_secs(30);
    let expected: String = expected.iter().rev().map(|event| serde_json::to_string(event).unwrap() + "\n").collect();
    while fs::read_to_string(directory.path().join(FILE)).unwrap_or_default() != expected {
        assert!(Instant::now() < deadline, "the file does not get the events");
        thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn a_client_that_deletes_all_day_pushes_out_only_its_own_events() {
    let delete = |number, by: &str| Event { kind: EventKind::Deleted, by: by.into(), ..event(number) };
    let busy = (3..3 + EVENTS_MAX as u64).map(|number| delete(number, "busy"));
    let all = [event(1), delete(2, "rare")].into_iter().chain(busy);
    let mut history: History = all.map(|event| (event.number, Arc::new(event))).collect();
    keep_last(&mut history);
    let kept = Vec::from_iter(history.into_keys());
    assert_eq!((kept.len(), &kept[..2], kept.last()), (1 + DELETES_MAX, &[1, 2][..], Some(&(2 + EVENTS_MAX as u64))));
}

#[test]
fn events_outlive_the_process_and_their_numbers_never_go_down() {
    // The clock was ahead when the last event was noted.
    let ahead = SystemClock.now_us() + 1_000_000_000_000;
    let directory = directory(&line(ahead));
    let log = EventLog::open(directory.path(), "n0");
    log.note(EventKind::Moved, "n2", "weight 3", "an operator");
    log.note(EventKind::Up, "n1", "", "");
    let events = log.newest(None, 10);
    assert_eq!(numbers(&events), [ahead + 2, ahead + 1, ahead]);
    let Event { node, kind, subject, detail, by, .. } = &events[1];
    assert_eq!((node.as_str(), *kind, subject.as_str()), ("n0", EventKind::Moved, "n2"));
    assert_eq!((detail.as_str(), by.as_str()), ("weight 3", "an operator"));
    drop(log);

    wait_for_file(&directory, &events);
    let log = EventLog::open(directory.path(), "n0");
    assert_eq!(log.newest(None, 10), events);
    log.note(EventKind::Down, "n1", "", "");
    assert_eq!(log.newest(None, 1)[0].number, ahead + 3);
}

#[test]
fn numbers_go_on_after_the_file_was_lost() {
    let directory = tempfile::tempdir().unwrap();
    let before = SystemClock.now_us();
    let log = EventLog::open(directory.path(), "n0");
    log.note(EventKind::Up, "n1", "", "");
    assert!(log.newest(None, 1)[0].number >= before);
}

#[test]
fn damaged_lines_are_left_out_and_then_removed() {
    let cut = &line(9)[..20];
    let directory = directory(&(line(1) + "\u{0}\u{0}\n{}\n" + &line(3) + cut));
    let log = EventLog::open(directory.path(), "n0");
    assert_eq!(log.newest(None, 10), [event(3), event(1)]);
    log.note(EventKind::Up, "n1", "", "");
    wait_for_file(&directory, &log.newest(None, 10));
}

#[test]
fn a_page_begins_below_a_number() {
    let directory = directory(&[1, 4, 6, 9].map(line).concat());
    let log = EventLog::open(directory.path(), "n0");
    let page = |before, count| numbers(&log.newest(before, count));
    assert_eq!(page(None, 2), [9, 6]);
    assert_eq!(page(Some(6), 2), [4, 1]);
    assert_eq!(page(Some(5), 1), [4]);
    assert_eq!((page(Some(1), 2), page(Some(0), 2), page(None, 0)), (vec![], vec![], vec![]));
}

#[test]
fn the_last_events_are_kept() {
    let last = EVENTS_MAX as u64 + 5;
    let directory = directory(&(1..=last).map(line).collect::<String>());
    let log = EventLog::open(directory.path(), "n0");
    let oldest = || log.newest(None, usize::MAX).last().unwrap().number;
    assert_eq!((log.newest(None, usize::MAX).len(), oldest()), (EVENTS_MAX, 6));
    log.note(EventKind::Up, "n1", "", "");
    assert_eq!((log.newest(None, usize::MAX).len(), oldest()), (EVENTS_MAX, 7));
}

#[test]
fn a_file_that_has_become_long_is_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let history = Arc::new(Mutex::new(History::new()));
    let mut writer = Writer { directory: directory.path().into(), history: history.clone(), open: None };
    let mut lines_after = |numbers: std::ops::Range<usize>| {
        let mut events = history.lock();
        events.extend(numbers.map(|number| (number as u64, Arc::new(event(number as u64)))));
        keep_last(&mut events);
        drop(events);
        writer.write();
        fs::read_to_string(directory.path().join(FILE)).unwrap().lines().count()
    };
    assert_eq!(lines_after(0..EVENTS_MAX), EVENTS_MAX);
    assert_eq!(lines_after(EVENTS_MAX..LINES_MAX), LINES_MAX);
    assert_eq!(lines_after(LINES_MAX..LINES_MAX + 1), EVENTS_MAX);
    assert_eq!(lines_after(LINES_MAX + 1..LINES_MAX + 3), EVENTS_MAX + 2);
}

fn member(number: u128) -> TopologyMember {
    let (name, zone) = (format!("n{number}"), "a".into());
    TopologyMember { id: NodeId(number), name, zone, weight: 1, role: Role::Normal }
}

fn cluster(members: u128) -> Topology {
    let (partitions, n) = (PartitionCount::new(16).unwrap(), ReplicationFactor::new(3).unwrap());
    Topology::bootstrap((0..members).map(member).collect(), partitions, n).unwrap()
}

fn after(topology: &Topology, changes: Vec<Change>) -> Topology {
    let down = [NodeId(4)].into();
    topology.advance(&TopologyFacts { changes, down, ..TopologyFacts::default() }).unwrap()
}

/// The changes as text, one in each line: kind, name and detail.
fn changes(old: &Topology, new: &Topology) -> Vec<String> {
    let text = |(kind, name, detail)| format!("{kind} {name} {detail}").trim_end().to_owned();
    changes_between(old, new).into_iter().map(text).collect()
}

#[test]
fn changes_of_the_roles_are_found() {
    let start = cluster(5);
    assert_eq!(changes(&start, &start), [""; 0]);
    let leaving = after(&start, vec![Change::Leave(NodeId(2))]);
    assert_eq!(changes(&start, &leaving), ["leaving n2"]);
    assert_eq!(changes(&leaving, &after(&leaving, vec![Change::Stay(NodeId(2))])), ["staying n2"]);
    assert_eq!(changes(&start, &cluster(4)), ["left n4"]);
    let removed = after(&start, vec![Change::Remove(NodeId(4))]);
    assert_eq!(changes(&start, &removed), ["removed n4"]);
    assert_eq!(changes(&removed, &cluster(4)), [""; 0], "it was reported before");
}

#[test]
fn new_members_are_found() {
    let start = cluster(5);
    assert_eq!(changes(&start, &after(&start, vec![Change::Join(member(7))])), ["joined n7 zone a, weight 1"]);
    let by = TopologyMember { name: "n4".into(), ..member(7) };
    let replaced = after(&start, vec![Change::Replace { lost: NodeId(4), by }]);
    assert_eq!(changes(&start, &replaced), ["removed n4", "joined n4 zone a, weight 1"]);
}

#[test]
fn new_weights_and_zones_are_found_in_the_order_of_names() {
    let start = cluster(5);
    let requested = vec![
        Change::Weight(NodeId(3), 2),
        Change::Zone(NodeId(3), "b".into()),
        Change::Weight(NodeId(1), 4),
        Change::Zone(NodeId(2), "c".into()),
    ];
    let expected =
        ["moved n1 from weight 1 to 4", "moved n2 from zone a to c", "moved n3 from zone a to b, from weight 1 to 2"];
    assert_eq!(changes(&start, &after(&start, requested)), expected);
}

#[test]
fn a_recovery_is_found() {
    let start = cluster(5);
    let survivors: BTreeSet<NodeId> = [0, 1, 2, 3].map(NodeId).into();
    let recovered = start.recover(&survivors, 7).unwrap().topology;
    assert_eq!(changes(&start, &recovered), ["recovered  recovery 1 of the cluster", "removed n4"]);
}

#[test]
fn older_events_of_another_member_come_first_in_the_file() {
    let directory = directory("");
    let log = EventLog::open(directory.path(), "n4");
    log.note_own(EventKind::Joined, "");
    log.note(EventKind::Down, "n2", "", "");
    wait_for_file(&directory, &log.newest(None, 9));
    let own = log.newest(None, 1).remove(0);
    let joined = Event { kind: EventKind::Joined, subject: "n4".into(), ..event(2) };
    log.add_older(vec![joined.clone(), event(1)]);
    wait_for_file(&directory, &[own, joined, event(1)]);
}
