//! Which transaction must come before which, and the search for a short cycle in that.

use std::collections::VecDeque;

/// From so many transactions of the first cycle that is found, a shorter one is sought. Each takes a pass over the graph.
const STARTS_MAX: usize = 16;

/// A directed graph whose edges have a label.
///
/// Its first nodes are the transactions. The others are junctions: with one of them, "all of these come before all of those"
/// takes an edge for each transaction, and not for each pair. Junctions alone must form no cycle.
pub(super) struct Graph<Label> {
    transactions: usize,
    edges: Vec<Vec<(usize, Label)>>,
}

impl<Label: Copy> Graph<Label> {
    pub(super) fn new(transactions: usize) -> Self {
        Self { transactions, edges: vec![Vec::new(); transactions] }
    }

    pub(super) fn add_junction(&mut self) -> usize {
        self.edges.push(Vec::new());
        self.edges.len() - 1
    }

    pub(super) fn add_edge(&mut self, from: usize, to: usize, label: Label) {
        self.edges[from].push((to, label));
    }

    /// Returns the transactions of a cycle, each with the label of the edge that leaves it. The lowest comes first.
    pub(super) fn short_cycle(&self) -> Option<Vec<(usize, Label)>> {
        let starts = self.any_cycle()?.into_iter().filter(|&node| node < self.transactions).take(STARTS_MAX);
        let mut cycle = starts.map(|start| self.shortest_cycle_through(start)).min_by_key(Vec::len)?;
        let lowest = (0..cycle.len()).min_by_key(|&place| cycle[place].0)?;
        cycle.rotate_left(lowest);
        Some(cycle)
    }

    /// A depth-first search. It has a stack of its own, because a path can have all transactions.
    fn any_cycle(&self) -> Option<Vec<usize>> {
        let mut followed = vec![0; self.edges.len()];
        let mut is_on_path = vec![false; self.edges.len()];
        for root in 0..self.transactions {
            let mut path = vec![root];
            while let Some(&node) = path.last() {
                let Some(&(next, _)) = self.edges[node].get(followed[node]) else {
                    is_on_path[node] = false;
                    path.pop();
                    continue;
                };
                is_on_path[node] = true;
                followed[node] += 1;
                if is_on_path[next] {
                    return Some(path.into_iter().skip_while(|&earlier| earlier != next).collect());
                }
                path.push(next);
            }
        }
        None
    }

    /// A breadth-first search in which junctions do not count. `start` must lie on a cycle.
    fn shortest_cycle_through(&self, start: usize) -> Vec<(usize, Label)> {
        let mut reached_from: Vec<Option<(usize, Label)>> = vec![None; self.edges.len()];
        let mut queue = VecDeque::from([start]);
        while reached_from[start].is_none() {
            let node = queue.pop_front().expect("a cycle leads back to the start");
            for &(next, label) in &self.edges[node] {
                if reached_from[next].is_some() {
                    continue;
                }
                reached_from[next] = Some((node, label));
                if next < self.transactions {
                    queue.push_back(next);
                } else {
                    queue.push_front(next);
                }
            }
        }
        let earlier = |&(node, _): &(usize, Label)| reached_from[node].filter(|_| node != start);
        let backwards = std::iter::successors(reached_from[start], earlier);
        let mut cycle: Vec<_> = backwards.filter(|(node, _)| *node < self.transactions).collect();
        cycle.reverse();
        cycle
    }
}
