//! A directed graph of transactions, and the search for a short cycle in it.
//!
//! `lists.rs` adds an edge wherever one transaction must come before another, so a cycle proves that no order exists.
//! The cycle is shown to the user, and a short one is easier to understand.

use std::collections::VecDeque;

/// Once a cycle is found, up to this many of its transactions are tried as the start of a shorter cycle. Each try takes
/// a pass over the graph.
const STARTS_MAX: usize = 16;

/// A directed graph whose edges have a label.
///
/// Its first nodes are the transactions. The others are *junctions*, helper nodes that save edges: to put 100
/// transactions before 100 others takes 200 edges through a junction, instead of 10,000 direct ones. Junctions alone
/// must form no cycle.
pub(super) struct Graph<Label> {
    transaction_count: usize,

    /// The edges that leave each node.
    edges: Vec<Vec<Edge<Label>>>,
}

#[derive(Clone, Copy)]
struct Edge<Label> {
    to: usize,
    label: Label,
}

/// A node of a path, with the label of the edge by which the path leaves it.
#[derive(Clone, Copy)]
pub(super) struct Hop<Label> {
    pub(super) node: usize,
    pub(super) label: Label,
}

impl<Label: Copy> Graph<Label> {
    pub(super) fn new(transaction_count: usize) -> Self {
        Self { transaction_count, edges: vec![Vec::new(); transaction_count] }
    }

    /// Adds a junction, and returns its node.
    pub(super) fn add_junction(&mut self) -> usize {
        self.edges.push(Vec::new());
        self.edges.len() - 1
    }

    pub(super) fn add_edge(&mut self, from: usize, to: usize, label: Label) {
        self.edges[from].push(Edge { to, label });
    }

    fn is_transaction(&self, node: usize) -> bool {
        node < self.transaction_count
    }

    /// Returns the transactions of a short cycle, beginning with the lowest index, or `None` if there is no cycle.
    pub(super) fn short_cycle(&self) -> Option<Vec<Hop<Label>>> {
        let first_cycle = self.any_cycle()?;
        let starts = first_cycle.into_iter().filter(|&node| self.is_transaction(node)).take(STARTS_MAX);
        let mut cycle = starts.map(|start| self.shortest_cycle_through(start)).min_by_key(Vec::len)?;

        let lowest = (0..cycle.len()).min_by_key(|&position| cycle[position].node)?;
        cycle.rotate_left(lowest);
        Some(cycle)
    }

    /// Finds a cycle by a depth-first search. It does not recurse, because a path can have all transactions.
    fn any_cycle(&self) -> Option<Vec<usize>> {
        // For each node, how many of its edges the search has followed. No edge is followed twice, so a node that was
        // fully explored is left again at once.
        let mut edges_followed = vec![0; self.edges.len()];
        let mut is_on_path = vec![false; self.edges.len()];

        for root in 0..self.transaction_count {
            let mut path = vec![root];
            while let Some(&node) = path.last() {
                let Some(edge) = self.edges[node].get(edges_followed[node]) else {
                    is_on_path[node] = false;
                    path.pop();
                    continue;
                };

                is_on_path[node] = true;
                edges_followed[node] += 1;
                if is_on_path[edge.to] {
                    let cycle = path.into_iter().skip_while(|&earlier| earlier != edge.to);
                    return Some(cycle.collect());
                }
                path.push(edge.to);
            }
        }

        None
    }

    /// Finds the cycle through `start` with the fewest transactions by a breadth-first search. `start` must lie on a
    /// cycle.
    fn shortest_cycle_through(&self, start: usize) -> Vec<Hop<Label>> {
        let mut reached_from: Vec<Option<Hop<Label>>> = vec![None; self.edges.len()];
        let mut queue = VecDeque::from([start]);

        while reached_from[start].is_none() {
            let node = queue.pop_front().expect("a cycle leads back to the start");
            for edge in &self.edges[node] {
                if reached_from[edge.to].is_some() {
                    continue;
                }
                reached_from[edge.to] = Some(Hop { node, label: edge.label });

                // A junction adds nothing to the length of a path, so it goes to the front.
                if self.is_transaction(edge.to) {
                    queue.push_back(edge.to);
                } else {
                    queue.push_front(edge.to);
                }
            }
        }

        // Walk the cycle backwards, from `start` to `start`.
        let mut cycle = Vec::new();
        let mut node = start;
        while let Some(hop) = reached_from[node] {
            if self.is_transaction(hop.node) {
                cycle.push(hop);
            }
            if hop.node == start {
                break;
            }
            node = hop.node;
        }

        cycle.reverse();
        cycle
    }
}
