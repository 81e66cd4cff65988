//! Writes in a cluster that is held at an earlier version. They use no form that one of its members may not know.

use rondo_ring::ClusterVersion;

use super::*;

/// The versions before the one that has brought a feature.
fn before(feature: ClusterVersion) -> impl Iterator<Item = ClusterVersion> {
    (ClusterVersion::LOWEST.0..feature.0).map(ClusterVersion)
}

#[test]
fn an_overwrite_is_marked_only_from_the_version_that_knows_the_mark() {
    let is_marked = |version| {
        let (_, actions) = put(&at_version(&views(0).0, version), 2, client());
        change_here(&actions).unwrap().metadata.is_overwrite
    };
    assert!(!before(ClusterVersion::OVERWRITES).any(is_marked));
    assert!(is_marked(ClusterVersion::OVERWRITES) && is_marked(ClusterVersion::HIGHEST));
}

/// Without receipts a second request would confirm nothing, so the first success is the answer.
#[test]
fn without_receipts_no_attempt_is_marked_as_a_retry() {
    let (_, view, replicas) = views(0);
    for version in before(ClusterVersion::EXACT_WRITES) {
        let (mut write, _) = put(&at_version(&view, version), 2, client());
        let (second, sent) = forwards(&write.on_event(Event::Wake, ms(400))).pop().unwrap();
        assert_eq!((second, sent.is_first, sent.change.attempt.is_retry), (replicas[1], false, false));
        let actions = write.on_event(reply(replicas[0], ReplicaReply::Forwarded(Ok(success()))), ms(450));
        assert!(actions.len() == 1 && wakes_at(&actions) == Some(ms(800)), "the second owner may still begin");
        assert_eq!(write_answer(&write.on_event(Event::Wake, ms(800))), Some(Ok(success())));
    }
}

/// No receipt would stop the attempt, so it could replace what its client has written since.
#[test]
fn without_receipts_a_forwarded_write_never_begins_late() {
    for version in before(ClusterVersion::EXACT_WRITES) {
        let origin = Origin::Peer { exclusive_until: ms(400), begin_until: ms(400) };
        let mut request = write_request(2, QuorumKind::Strict, origin);
        request.change.metadata.write_id = 1 << 63;
        let view = at_version(&views(0).0, version);
        let (mut write, _) = DrivenWrite::start(request, &view);
        let actions = write.on_event(found(Object::default()), ms(1));
        assert!(matches!(actions[..], [Action::UpdateHere { begin_until, .. }] if begin_until == ms(400)));
    }
}

/// Release 0.4.0 would refuse the whole batch of such a merge.
#[test]
fn a_merge_names_its_base_only_from_cluster_version_10_on() {
    for (version, expected) in [(ClusterVersion::TRANSACTIONS, None), (ClusterVersion::MERGE_BASES, Some(7))] {
        let (mut write, _) = put(&at_version(&views(0).0, version), 2, client());
        let sent = sends(&write.on_event(Event::Updated(Ok(Updated { base: Some(7), ..updated() })), ms(1)));
        assert!(matches!(sent[0].1, ReplicaRequest::Merge { base, .. } if base == expected), "{sent:?}");
    }
}
