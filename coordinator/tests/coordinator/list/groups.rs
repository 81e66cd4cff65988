//! A listing within a group asks only replicas of its partition, and gets the values in the same round trip.

use super::*;

const GROUPED: &str = "chat~grouped";

fn latest(limit: usize) -> ListRequest {
    let selection = Selection { order: Order::Descending, with_values: true, ..Selection::with_prefix("room/") };
    ListRequest { bucket: GROUPED.into(), selection, ..request("", None, limit, ConsistencyLevel::Quorum) }
}

/// The row of a key after this many writes of this size.
fn row(number: usize, writes: u64, bytes: usize) -> Listed {
    let mut object = Object::default();
    for dot in 1..=writes {
        let seen = object.context.clone();
        write(&mut object, &seen, dot, Some(bytes), 0);
    }
    Listed { key: format!("room/{number:04}"), envelope: Some(object.encode()), summary: Some(object.summary()) }
}

/// What a node does with each question.
#[derive(Clone)]
enum Node {
    Holds(Vec<Listed>),
    Fails,
    IsSilent,
}

/// Gives the first replica that is asked one list of rows, and the second one the other. Also returns all questions.
fn listed(request: ListRequest, held: [Vec<Listed>; 2]) -> (ListAnswer, Vec<(NodeId, ListQuery)>) {
    let (answer, asked) = asking(request, &held.map(Node::Holds), VecDeque::pop_front);
    (answer.unwrap(), asked)
}

type Question = (NodeId, usize, Box<ListQuery>);
type Pending = VecDeque<Question>;

/// Lists at a node that is no replica. The nodes are in the order in which they are first asked, and the last one stands for the
/// rest. `next` takes the question that is answered next.
fn asking(
    request: ListRequest,
    nodes: &[Node],
    next: fn(&mut Pending) -> Option<Question>,
) -> (Result<ListAnswer, Failure>, Vec<(NodeId, ListQuery)>) {
    let (token, n) = (Token::of(GROUPED.as_bytes(), b"room"), ReplicationFactor::new(3).unwrap());
    let view = (1..).map(|this| view(12, this, None)).find(|it| !it.replicas(token, n).contains(&it.this())).unwrap();
    let (mut list, mut actions) = List::start(request, &view, &CoordinatorOptions::default(), Now::ZERO);
    let (mut pending, mut asked, mut now, mut wake_at) = (VecDeque::new(), Vec::new(), Now::ZERO, DEADLINE);
    loop {
        if let Some(answer) = carry_out(std::mem::take(&mut actions), &mut pending, &mut wake_at) {
            asked.extend(pending.into_iter().map(|(node, _, query)| (node, *query)));
            return (answer, asked);
        }
        let Some((node, stream, query)) = next(&mut pending) else {
            now = wake_at;
            actions = list.on_event(ListEvent::Wake, now);
            continue;
        };
        let event = match &nodes[stream.min(nodes.len() - 1)] {
            Node::Holds(rows) => Some(reply(stream, rows, &query)),
            Node::Fails => Some(ListEvent::Page { stream, page: None }),
            Node::IsSilent => None,
        };
        asked.push((node, *query));
        actions = event.map(|event| list.on_event(event, now)).unwrap_or_default();
    }
}

fn reply(stream: usize, held: &[Listed], ListQuery { range, want, .. }: &ListQuery) -> ListEvent {
    let is_wanted = |row: &&Listed| match range.keys.is_empty() {
        true => range.after.as_ref().is_none_or(|after| row.key < *after),
        false => range.keys.contains(&row.key),
    };
    let (rows, untrusted) = (held.iter().rev().filter(is_wanted).cloned(), PartitionSet::empty(range.partitions.of()));
    let page = ListPage { rows: rows.collect(), ..ListPage::empty(untrusted) };
    match want {
        ReplyContent::Digest => ListEvent::Digest { stream, digest: page.digest() },
        ReplyContent::Object | ReplyContent::Hinted => ListEvent::Page { stream, page: Some(page.into()) },
    }
}

fn wants(asked: &[(NodeId, ListQuery)]) -> Vec<ReplyContent> {
    asked.iter().map(|(_, query)| query.want).collect()
}

#[test]
fn a_digest_stands_for_a_page_only_if_that_has_come_and_is_the_same() {
    let (old, new) = (Node::Holds(vec![row(1, 1, 10)]), Node::Holds(vec![row(1, 2, 20)]));
    for next in [VecDeque::pop_front, VecDeque::pop_back] {
        for (first, questions) in [(new.clone(), 2), (old.clone(), 3), (Node::Fails, 4), (Node::IsSilent, 4)] {
            let (answer, asked) = asking(latest(50), &[first, new.clone()], next);
            assert_eq!((answer.unwrap().items[0].bytes, asked.len()), (20, questions));
        }
    }
}

#[test]
fn fallbacks_stand_in_for_all_replicas_but_one() {
    let sloppy = || ListRequest { quorum: QuorumKind::Sloppy, ..latest(50) };
    let (replica, hints) = (Node::Holds(vec![row(1, 1, 10), row(2, 1, 10)]), Node::Holds(vec![row(2, 2, 20)]));
    for absent in [Node::Fails, Node::IsSilent] {
        for place in 0..3 {
            let mut nodes = [absent.clone(), absent.clone(), absent.clone(), absent.clone(), hints.clone()];
            assert!(asking(sloppy(), &nodes, VecDeque::pop_front).0.is_err(), "no owner has voted");
            nodes[place] = replica.clone();
            assert!(asking(latest(50), &nodes, VecDeque::pop_front).0.is_err(), "the quorum is strict");
            let answer = asking(sloppy(), &nodes, VecDeque::pop_front).0.unwrap();
            assert_eq!(Vec::from_iter(answer.items.iter().map(|item| item.bytes)), [20, 10]);
            assert_eq!(answer.votes, Some(rondo_coordinator::ListVotes { acks: 2, n: 3, sloppy: true }));
            assert_eq!(Vec::from_iter(answer.envelopes.keys()), ["room/0001"]);
        }
        let (answer, asked) = asking(sloppy(), &[absent, replica.clone()], VecDeque::pop_front);
        assert!(
            !answer.unwrap().votes.unwrap().sloppy && !wants(&asked).contains(&ReplyContent::Hinted),
            "two owners answer"
        );
    }
}

#[test]
fn the_latest_50_with_their_values_take_a_page_and_a_digest_from_two_of_twelve_nodes() {
    let rows = Vec::from_iter((0..60).map(|number| row(number, 1, 10)));
    let (answer, asked) = listed(latest(50), [rows.clone(), rows]);
    assert_eq!((answer.items.len(), answer.envelopes.len(), asked.len()), (50, 50, 2));
    assert_eq!(wants(&asked), [ReplyContent::Object, ReplyContent::Digest]);
    let (view, token) = (view(12, 1, None), Token::of(GROUPED.as_bytes(), b"room/1"));
    for (node, ListQuery { range, rows_max, .. }) in asked {
        assert!(view.replicas(token, ReplicationFactor::new(3).unwrap()).contains(&node));
        assert!(range.partitions.len() == 1 && range.partitions.covers(token));
        assert!(rows_max > 50 && range.selection.with_values);
    }
}

#[test]
fn a_value_comes_with_the_listing_only_if_a_quorum_has_the_same() {
    let (answer, _) =
        listed(latest(50), [vec![row(1, 1, 10), row(2, 1, 10), row(3, 1, 10)], vec![row(1, 1, 10), row(2, 2, 10)]]);
    assert_eq!(answer.items.len(), 3);
    assert_eq!(Vec::from_iter(answer.envelopes.keys()), ["room/0001"]);
}

#[test]
fn an_answer_ends_early_if_its_values_are_large() {
    let rows = Vec::from_iter((0..200).map(|number| row(number, 1, 16_000)));
    let (answer, _) = listed(latest(200), [rows.clone(), rows]);
    assert!((100..140).contains(&answer.items.len()), "{} keys", answer.items.len());
    assert_eq!(answer.next.as_ref(), answer.items.last().map(|last| &last.key));
}

#[test]
fn a_range_is_within_a_group_only_if_both_ends_are() {
    let group = |after: &str, end: &str| {
        let selection = Selection { end: Some(end.into()), ..Selection::default() };
        ListRequest { selection, after: Some(after.into()), ..latest(1) }.group().map(|group| group.name().to_owned())
    };
    assert_eq!(group("a/1", "a/9").as_deref(), Some("a"));
    // The key `a-1` lies between `a` and `a/9`.
    assert_eq!([group("a/1", "b/1"), group("a", "a/9")], [None, None]);
}
