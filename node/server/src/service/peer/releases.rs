//! Messages that released binaries have sent each other (docs/internals/peers.md). Those of a release from which an upgrade rolls must
//! be read, and be written again with the same bytes.
//!
//! These tests decode such recorded messages with the present code, and compare the bytes after encoding them again.
//! Each fixture has one exchange per line: the route, the request and the response, the last two in hex. The routes
//! are:
//!
//! - `hello`: the handshake. The connecting node sends a *hello*, and the other responds with a *challenge*.
//! - `ops`: a batch of reads and writes for a replica.
//! - `control`: all other messages. Their first byte is a tag that says which kind they are.
//!
//! The transport's codecs are private, so the tests use its entry points for fuzzers. `fuzzing::hello`, `batch` and
//! `replies` each decode a message and return it encoded again.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_antientropy::transfer::Progress;
use rondo_api::backup::{Page, PartitionSurvey};
use rondo_api::reports::{self, KeyCopy, NodeReport};
use rondo_peers::{Cause, Identity, fuzzing};
use rondo_ring::{ClusterVersion, Token};
use rondo_storage::store::feed::{FeedPage, FeedRequest, Origin};
use rondo_storage::store::{DiskRecord, DiskReport};
use serde::de::DeserializeOwned;

use super::*;
use crate::background::backup::last::{LastBackupRecord, LegacyLastBackup};
use crate::background::backup::{self, BackupError};
use crate::background::usage::{NodeUsage, quotas};
use crate::base::events::Event;
use crate::control::{encode, framed};
use crate::problem::Problem;
use crate::request::watch::WatchPageRequest;
use crate::service::notices::Notice;

/// The recording of the first release, from which there is no rolling upgrade.
const FIRST: &str = include_str!("../../../fixtures/wire/167efcc.txt");
const RELEASE_0_5_0: &str = include_str!("../../../fixtures/wire/084d085c.txt");
/// The recordings of the releases from which a rolling upgrade is possible, each with its highest cluster version.
const ROLLING: [(&str, ClusterVersion); 5] = [
    (include_str!("../../../fixtures/wire/f0c303f.txt"), ClusterVersion::FIRST),
    (include_str!("../../../fixtures/wire/cd124273.txt"), ClusterVersion::UPGRADES),
    (include_str!("../../../fixtures/wire/1e644291.txt"), ClusterVersion::EXACT_WRITES),
    (include_str!("../../../fixtures/wire/a39f4eae.txt"), ClusterVersion::TRANSACTIONS),
    (RELEASE_0_5_0, ClusterVersion::QUOTAS),
];
/// The key prefix of the recorded watch. Since release 0.4.0, it is appended to a request for the change feed.
const WATCHED_PREFIX: &[u8] = b"room/";

/// The requests on a route, with their answers.
fn exchanges(recorded: &str, route: &str) -> Vec<(Bytes, Bytes)> {
    let bytes =
        |hex: &str| (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect();
    let pairs = recorded.lines().filter_map(|line| line.strip_prefix(route)?.trim_start().split_once(' '));
    let found: Vec<_> = pairs.map(|(request, answer)| (bytes(request), bytes(answer))).collect();
    assert!(!found.is_empty(), "nothing was recorded on {route}");
    found
}

/// Decodes a message, and asserts that encoding it gives the same bytes.
#[track_caller]
fn recode<T: serde::Serialize + DeserializeOwned>(bytes: &[u8]) -> T {
    let message = postcard::from_bytes(bytes).unwrap();
    assert_eq!(encode(&message), bytes);
    message
}

#[test]
fn the_first_release_is_refused_for_its_version() {
    for (hello, _) in exchanges(FIRST, "hello") {
        assert_eq!(fuzzing::answer(hello, &Identity::new(NodeId(1), Vec::new()), [0; 32]), Err(Cause::Version));
    }
}

#[test]
fn a_member_of_an_earlier_release_is_greeted_in_its_words_until_the_version_rises() {
    ROLLING.into_iter().for_each(check_greetings);
}

/// Checks the handshake with one release. `fuzzing::answer` computes this release's response (*challenge*) to a hello.
/// It must equal the recorded one at that release's cluster version. At the highest version, old members are refused.
fn check_greetings((recorded, version): (&str, ClusterVersion)) {
    let mut of_members = BTreeSet::new();
    for (hello, challenge) in exchanges(recorded, "hello") {
        // Rebuild the responder from its challenge: the node id is at byte 6, and the cluster id at byte 23 if byte 22
        // is 1. The nonce comes last.
        let id = |at: usize| u128::from_le_bytes(*challenge[at..].first_chunk().unwrap());
        let identity = Identity::new(NodeId(id(6)), Vec::new());
        if challenge[22] == 1 {
            identity.set_cluster(id(23));
        }
        let answer = || fuzzing::answer(hello.clone(), &identity, *challenge.last_chunk().unwrap());
        identity.set_cluster_version(version);
        assert_eq!((answer(), fuzzing::hello(hello.clone())), (Ok(challenge.clone()), Some(hello.clone())));
        identity.set_cluster_version(ClusterVersion::HIGHEST);
        // Byte 24 of a hello is 1 if a cluster id follows. A node that has not joined a cluster has none, and is still
        // accepted.
        let is_member = hello[24] == 1;
        assert_eq!(answer().err(), is_member.then_some(Cause::Version));
        of_members.insert(is_member);
    }
    assert_eq!(of_members.len(), 2, "hellos of members and of empty nodes");
}

#[test]
fn operations_keep_their_bytes() {
    for (batch, answer) in ROLLING.iter().flat_map(|(recorded, _)| exchanges(recorded, "ops")) {
        // The number of operations follows the response's version byte and its report of the responder's disk.
        let count = u32::from_le_bytes(*answer[1 + DiskReport::BYTES..].first_chunk().unwrap());
        assert_eq!(fuzzing::batch(batch.clone()), Some(batch));
        assert_eq!(fuzzing::replies(answer.clone(), count as usize), Some(answer));
    }
}

#[test]
fn control_messages_keep_their_bytes() {
    for (recorded, version) in ROLLING {
        let mut kinds = BTreeSet::new();
        for (request, answer) in exchanges(recorded, "control") {
            kinds.insert(request[0]);
            check_control(request[0], &request[1..], &answer[1..]);
        }
        // The recording must contain every kind of message that its release had, so that none goes untested.
        let mut known = BTreeSet::from([
            MembershipMessage::TAG,
            RepairMessage::TAG,
            DiskRecordMessage::TAG,
            TransfersMessage::TAG,
            UsageMessage::TAG,
            BackupMessage::TAG,
            WatchMessage::TAG,
            OverviewMessage::TAG,
            EventsMessage::TAG,
        ]);
        known.extend((version >= ClusterVersion::EXACT_WRITES).then_some(ChangeFeedMessage::TAG));
        known.extend((version >= ClusterVersion::ORIGINS).then_some(OriginsMessage::TAG));
        known.extend((version >= ClusterVersion::DELETE_EVENTS).then_some(NoticeMessage::TAG));
        known.extend((version >= ClusterVersion::QUOTAS).then_some(SizesMessage::TAG));
        assert_eq!(kinds, known);
    }
}

/// Earlier releases report their problems as sentences, and a replica with a full disk must count for no write quorum.
#[test]
fn the_full_disk_of_a_member_of_release_0_5_0_is_recognised() {
    let checks = framed(OverviewMessage::TAG, &encode(&reports::ReportRequest::Checks));
    let answers = exchanges(RELEASE_0_5_0, "control").into_iter().filter(|(request, _)| *request == checks);
    let all_advice = answers.flat_map(|(_, answer)| recode::<reports::WordedFindings>(&answer[1..]).advice);

    let problems = Vec::from_iter(all_advice.flat_map(|advice| Problem::from_advice("n3", advice)));
    assert!(problems.contains(&Problem::DiskFull { member: "n3".into() }), "{problems:?}");
}

/// Asserts that a page of a backup keeps its bytes. It ends with a digest since release 0.3.0, and was plain postcard
/// before.
fn check_page(bytes: &[u8]) {
    let page = Page::decode(bytes).unwrap();
    assert_eq!(if page.digest.is_some() { page.encode() } else { encode(&page) }, bytes);
}

/// Since release 0.5.0, the buckets' sizes on disk are appended to the usage.
fn check_usage(bytes: &[u8]) {
    let (usage, stored) = postcard::take_from_bytes::<NodeUsage>(bytes).unwrap();
    let again = if stored.is_empty() { encode(&usage) } else { NodeUsage::decode(bytes).unwrap().encode() };
    assert_eq!(again, bytes);
}

/// Asserts that a control message with the tag `kind`, and its response, keep their bytes.
fn check_control(kind: u8, request: &[u8], answer: &[u8]) {
    match kind {
        MembershipMessage::TAG => {
            // Both directions begin with a report of the sender's disk.
            for message in [request, answer].map(|frame| &frame[DiskReport::BYTES..]) {
                assert_eq!(Message::decode(message).unwrap().encode(), message);
            }
        }
        RepairMessage::TAG => {
            assert_eq!(rondo_antientropy::AntiEntropyRequest::decode(request).unwrap().encode(), request);
            // The first two bytes are the pause that the responder wants before the next request.
            let (_pause, answer) = answer.split_at(2);
            assert_eq!(rondo_antientropy::AntiEntropyResponse::decode(answer).unwrap().encode(), answer);
        }
        DiskRecordMessage::TAG => _ = (recode::<Token>(request), recode::<DiskRecord>(answer)),
        TransfersMessage::TAG => _ = recode::<Progress>(answer),
        UsageMessage::TAG => check_usage(answer),
        SizesMessage::TAG => _ = (recode::<quotas::SizesRequest>(request), recode::<quotas::SizesResponse>(answer)),
        NoticeMessage::TAG => {
            recode::<Notice>(request);
            assert!(answer.is_empty());
        }
        WatchMessage::TAG => {
            let asked = WatchPageRequest::decode(request).unwrap();
            assert_eq!(asked.encode(), request);
            assert_eq!(asked.encode_answer(asked.decode_answer(answer).unwrap()), answer);
        }
        ChangeFeedMessage::TAG => {
            let (asked, prefix) = postcard::take_from_bytes::<FeedRequest>(request).unwrap();
            assert!(prefix.is_empty() || prefix == WATCHED_PREFIX, "{prefix:?}");
            assert_eq!([&encode(&asked), prefix].concat(), request);
            recode::<Option<FeedPage>>(answer);
        }
        OriginsMessage::TAG => _ = (recode::<Vec<Bytes>>(request), recode::<Vec<Option<Origin>>>(answer)),
        EventsMessage::TAG => _ = (recode::<Option<u64>>(request), recode::<Vec<Event>>(answer)),
        BackupMessage::TAG => match recode(request) {
            backup::BackupRequest::Page(..)
            | backup::BackupRequest::PageWithout(..)
            | backup::BackupRequest::PageOfSnapshot(..) => {
                _ = recode::<Result<Bytes, BackupError>>(answer).map(|page| check_page(&page))
            }
            backup::BackupRequest::Hints(..) => _ = recode::<Option<backup::source::HintedRows>>(answer),
            backup::BackupRequest::Last(_) => _ = recode::<Option<LegacyLastBackup>>(answer),
            backup::BackupRequest::Survey(_) | backup::BackupRequest::SurveyWithout(..) => {
                _ = recode::<Vec<Option<PartitionSurvey>>>(answer)
            }
            backup::BackupRequest::ManyHints(..) => _ = recode::<Option<(usize, backup::source::HintedRows)>>(answer),
            backup::BackupRequest::Mark(_) => _ = recode::<Option<backup::marks::OwnMark>>(answer),
            backup::BackupRequest::Holds => _ = recode::<Vec<(u64, Duration)>>(answer),
            backup::BackupRequest::LastWithConsistency(_) => _ = recode::<Option<LastBackupRecord>>(answer),
            backup::BackupRequest::Snapshot(..) => _ = recode::<Option<backup::snapshot::TransactionActivity>>(answer),
            backup::BackupRequest::SnapshotRows(..) => {
                _ = recode::<Option<backup::snapshot::rows::DifferingRows>>(answer)
            }
        },
        OverviewMessage::TAG => match recode(request) {
            reports::ReportRequest::Report => _ = recode::<NodeReport>(answer),
            reports::ReportRequest::Copy(_) => _ = recode::<Option<KeyCopy>>(answer),
            reports::ReportRequest::Drain(_) => _ = recode::<bool>(answer),
            reports::ReportRequest::Checks => _ = recode::<reports::WordedFindings>(answer),
            reports::ReportRequest::History => _ = recode::<Vec<(u64, reports::RequestCounts)>>(answer),
            reports::ReportRequest::Machine => _ = recode::<Option<String>>(answer),
            reports::ReportRequest::Hot => _ = recode::<reports::Hot>(answer),
            reports::ReportRequest::Writers(_) => _ = recode::<std::collections::BTreeMap<u64, String>>(answer),
            reports::ReportRequest::Lags => _ = recode::<reports::Lags>(answer),
            reports::ReportRequest::Holdings => _ = recode::<Option<reports::Holdings>>(answer),
            reports::ReportRequest::Reach => _ = recode::<reports::Reach>(answer),
            reports::ReportRequest::Vitals => _ = recode::<Vec<(u64, reports::Vitals)>>(answer),
            later => panic!("no release has asked {later:?}"),
        },
        _ => panic!("this release does not know messages of kind {kind}"),
    }
}
