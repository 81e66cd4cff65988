//! Folders, ranges, both orders and keys with siblings, in every combination.

use rondo_ring::ClusterVersion;

use super::*;

/// The names of the keys and folders on all pages.
fn names(world: &World, view: &Arc<View>, dice: &mut Random, mut request: ListRequest) -> Vec<String> {
    let mut all = Vec::new();
    loop {
        request.limit = 1 + dice.index(9);
        let answer = run(world, view, dice, request.clone()).0.unwrap();
        assert!(answer.entries() == request.limit || answer.entries() < request.limit && answer.next.is_none());
        let mut page: Vec<_> = answer.items.into_iter().map(|item| item.key).chain(answer.folders).collect();
        page.sort_by(|one, other| request.selection.order.compare(one, other));
        all.extend(page);
        request.after = answer.next;
        if request.after.is_none() {
            return all;
        }
    }
}

fn expected(world: &World, request: &ListRequest) -> Vec<String> {
    let Selection { prefix, delimiter, order, end, .. } = &request.selection;
    let (low, high) = if *order == Order::Ascending { (&request.after, end) } else { (end, &request.after) };
    let is_between = |key| low.as_ref().is_none_or(|low| key > *low) && high.as_ref().is_none_or(|high| key < *high);
    let name = |key: String| match key[prefix.len()..].split_once(delimiter.as_str()) {
        Some((head, _)) if !delimiter.is_empty() => format!("{prefix}{head}{delimiter}"),
        _ => key,
    };
    let keys = world.expected(prefix).into_iter().filter(|(_, siblings, _)| *siblings > 1 || !request.only_siblings);
    let names: BTreeSet<_> = keys.map(|(key, ..)| key).filter(|key| is_between(key.clone())).map(name).collect();
    if *order == Order::Ascending { names.into_iter().collect() } else { names.into_iter().rev().collect() }
}

/// Replicas differ, so the first key of a folder is often deleted elsewhere. Old replicas know only the prefix.
#[test]
fn every_selection_gives_what_the_model_holds() {
    for seed in 0..400_u16 {
        let mut dice = Random::new(seed.into());
        let version = if seed % 4 == 0 { ClusterVersion::FIRST } else { ClusterVersion::HIGHEST };
        let view = at_version(&view(3 + u128::from(seed % 3), 1, None), version);
        let mut world = World::random(&mut dice, &view, 60);
        let victim = NodeId(1 + dice.index(3) as u128);
        match dice.index(5) {
            0 => world.broken = Some(victim),
            1 => world.hung = Some(victim),
            2 => world.distrusted = (0..16).step_by(3).map(|partition| (victim, PartitionId(partition))).collect(),
            3 => world.damaged = world.merged.keys().step_by(4).map(|key| (victim, key.clone())).collect(),
            _ => {}
        }
        for _ in 0..4 {
            let mut bound =
                || (dice.index(3) == 0).then(|| ["a3", "b", "b5", "ba", "ba70", "c"][dice.index(6)].to_owned());
            let (after, end) = (bound(), bound());
            let is_reversed = version >= ClusterVersion::SELECTIONS && dice.index(2) == 0;
            let selection = Selection {
                search: None,
                with_values: false,
                prefix: ["", "", "b"][dice.index(3)].into(),
                delimiter: ["", "a", "b", "7", "é", "a1"][dice.index(6)].into(),
                order: if is_reversed { Order::Descending } else { Order::Ascending },
                end,
            };
            let plain = request("", after, 1, ConsistencyLevel::Quorum);
            let request = ListRequest { selection, only_siblings: dice.index(4) == 0, ..plain };
            let found = names(&world, &view, &mut dice, request.clone());
            assert_eq!(found, expected(&world, &request), "seed {seed}: {request:?}");
        }
    }
}

/// Returns the folders of a page, and the numbers of the pages and rows that the replicas have sent for it.
fn cost(world: &World, version: ClusterVersion) -> (Vec<String>, usize, usize) {
    let selection = Selection { delimiter: "/".into(), ..Selection::default() };
    let request = ListRequest { selection, ..request("", None, 100, ConsistencyLevel::All) };
    let view = at_version(&view(3, 1, None), version);
    let (mut list, actions) = List::start(request, &view, &CoordinatorOptions::default(), Now::ZERO);
    let mut actions = VecDeque::from_iter(actions);
    loop {
        match actions.pop_front().unwrap() {
            ListAction::Ask { from, stream, query, .. } => {
                assert!(version >= ClusterVersion::SELECTIONS || query.range.selection.is_plain());
                let page = world.page(from, &query, query.rows_max as usize);
                actions.extend(list.on_event(ListEvent::Page { stream, page }, Now::ZERO));
            }
            ListAction::Answer(answer) => return (answer.unwrap().folders, world.pages.take(), world.rows.take()),
            ListAction::WakeAt(_) => {}
        }
    }
}

#[test]
fn a_folder_costs_one_row_of_each_replica_and_a_deleted_one_is_not_shown() {
    let mut world = World::default();
    for (dot, key) in (1..).zip(["a", "b", "c"].iter().flat_map(|a| (0..300).map(move |n| format!("{a}/{n}")))) {
        let mut object = Object::default();
        write(&mut object, &CausalContext::default(), dot, Some(1), 0);
        (1..=3)
            .for_each(|node| drop(world.replicas.entry(NodeId(node)).or_default().insert(key.clone(), object.clone())));
    }
    assert_eq!(cost(&world, ClusterVersion::HIGHEST), (vec!["a/".into(), "b/".into(), "c/".into()], 3, 9));
    let (folders, pages, _) = cost(&world, ClusterVersion::FIRST);
    assert_eq!((folders.len(), pages), (3, 3 * 4));
    for (_, object) in world.replicas.get_mut(&NodeId(2)).unwrap().iter_mut().filter(|(key, _)| key.starts_with('b')) {
        write(object, &object.context.clone(), 1_000, None, 0);
    }
    let (folders, pages, _) = cost(&world, ClusterVersion::HIGHEST);
    assert!(folders == ["a/", "c/"] && pages < 20, "{folders:?} with {pages} pages");
}
