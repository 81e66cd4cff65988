//! Small messages between nodes, and between nodes and the command line. Their types are the format (postcard).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rondo_antientropy::transfer::Progress;
use rondo_antientropy::{OldestHint, OldestHintAge};
use rondo_api::Advice;
use rondo_api::backup::{FinishedBackup, LiveCount, Page, PageRequest, PageRow};
use rondo_api::reports::{
    BackupShare, Drain, KeyCopy, NodeReport, PeerReport, ProblemReport, ReportRequest, ReportedProblem, Seen,
    WordedFindings,
};
use rondo_ring::Token;
use rondo_storage::store::{DiskRecord, StableContext};
use rondo_storage::versions::{ActorId, Dot};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::check_recoding;

/// The bytes as each of these messages.
pub fn control(bytes: &[u8]) {
    check::<DiskRecord>(bytes);
    check::<StableContext>(bytes);
    check::<OldestHint>(bytes);
    check::<OldestHintAge>(bytes);
    check::<Progress>(bytes);
    check::<PageRequest>(bytes);
    check::<Page>(bytes);
    check::<FinishedBackup>(bytes);
    check::<ReportRequest>(bytes);
    check::<WordedFindings>(bytes);
    check::<ProblemReport>(bytes);
    check::<NodeReport>(bytes);
    check::<Option<KeyCopy>>(bytes);
}

fn check<T: Serialize + DeserializeOwned>(bytes: &[u8]) {
    check_recoding(bytes, |bytes| postcard::to_vec(&postcard::from_bytes::<T>(bytes).ok()?).ok());
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let row = || (Bytes::from("key"), Bytes::from("envelope"));
    let record = DiskRecord { reported: None, rows: vec![row()], next: Some(Token(7)) };
    let context = [Dot { actor: ActorId(1), counter: 2 }].into_iter().collect();
    let stable = StableContext { seen: context, expired_us: 1, gone: vec![ActorId(3)] };
    let progress = Progress { time_left: Some(Duration::from_millis(1_500)), ..Progress::default() };
    let (key, envelope) = row();
    let rows = vec![PageRow::Known((1, u64::MAX)), PageRow::New(key, envelope)];
    let buckets = BTreeMap::from([("b".to_owned(), LiveCount { keys: 2, bytes: 9 })]);
    let page = Page { source: u128::MAX, rows, next: Some(Bytes::new()), buckets, ..Page::default() };
    let asked =
        PageRequest { source: Some(1), after: Bytes::from("key"), known: vec![(1, 2)], ..PageRequest::default() };
    [vec![encoded(&record), encoded(&stable), encoded(&progress), encoded(&page), encoded(&asked)], reports(), checks()]
        .concat()
}

fn checks() -> Vec<Vec<u8>> {
    let [check, severity, problem, remedy] = ["disk", "warning", "full", "add a node"].map(String::from);
    let advice = Advice { check, severity, problem, remedy };
    let findings = WordedFindings { advice: vec![advice.clone()], untrusted: vec![3] };
    let problem = ReportedProblem { value: r#""NoBackup""#.into(), advice, ..ReportedProblem::default() };
    let report = ProblemReport { problems: vec![problem], untrusted: vec![3] };
    vec![encoded(&ReportRequest::Checks), encoded(&findings), encoded(&report)]
}

fn reports() -> Vec<Vec<u8>> {
    let report = NodeReport {
        buckets: BTreeMap::from([("b".to_owned(), 7)]),
        backup: Some(BackupShare { partitions: 3, age: Duration::from_secs(2) }),
        peers: vec![PeerReport { node: 2, seen: Seen::Suspect, round_trip_us: Some(300) }],
        ..NodeReport::default()
    };
    let copy = KeyCopy { envelope: Some(Bytes::from("envelope")), hint_for: Some(2), is_damaged: false };
    let drain = ReportRequest::Drain(Drain { node: 2, is_drained: true, by: "ada".into() });
    let bounded = ReportRequest::BoundedCopy(Bytes::from("key"), 65_536);
    vec![
        encoded(&report),
        encoded(&Some(copy)),
        encoded(&ReportRequest::Copy(Bytes::from("key"))),
        encoded(&drain),
        encoded(&bounded),
    ]
}

fn encoded(message: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(message).expect("writing to a vector cannot fail")
}
