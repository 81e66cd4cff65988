//! Checks the reads of *lists*, the keys to which transactions append unique numbers.
//!
//! All reads of a list must be prefixes of its longest read, which therefore gives the order of the appends. That
//! order, the reads, and real time each say that one transaction must come before another. These dependencies form a
//! graph, and the history is strictly serializable exactly if it has no cycle.
//!
//! For example, T1 and T2 each read the empty list and append to it, and T3 later reads `[1, 2]`:
//!
//! ```text
//! T1: reads [], appends 1      T1 → T2, because 1 is before 2 in the longest read
//! T2: reads [], appends 2      T2 → T1, because T2 has not seen the 1
//! ```
//!
//! That is a cycle, so no serial order explains the history.
//!
//! Transactions are identified by their indices in the history, which are also their nodes in the graph. The graph also
//! has *junctions*, helper nodes that save edges: m edges into a junction and n out of it stand for m × n dependencies.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::graph::Graph;
use super::{Anomaly, Kind, Outcome, Transaction};
use crate::Time;

/// Why one transaction must come before another. Adya (1999) calls the first three ww, wr and rw.
#[derive(Clone, Copy)]
enum Dependency<'a> {
    /// The second has appended to this list after the first.
    AppendedEarlier(&'a str),

    /// The second has read the first one's append to this list.
    WasSeen(&'a str),

    /// The first has read this list without the second one's append.
    Missed(&'a str),

    /// The first had ended when the second began.
    Ended,
}

impl Dependency<'_> {
    /// Returns the remark on the first transaction.
    fn remark(self) -> String {
        match self {
            Self::AppendedEarlier(key) => format!("comes before the next, which has appended later to {key}"),
            Self::WasSeen(key) => format!("comes before the next, which has seen its append to {key}"),
            Self::Missed(key) => format!("comes before the next, whose append to {key} it has not seen"),
            Self::Ended => "comes before the next, which began after its end".into(),
        }
    }
}

/// What is known of one list.
#[derive(Default)]
struct List<'a> {
    /// The transaction that appends each number.
    appenders: HashMap<i64, usize>,

    /// The longest of the reads.
    longest: Read<'a>,

    /// The transactions that appended the numbers of the longest read, in the order of that read. `add_dependencies`
    /// finally extends it with the appends that no read shows.
    order: Vec<usize>,

    /// The transactions of `order` as a set.
    seen_appenders: HashSet<usize>,

    reads: Vec<Read<'a>>,
}

/// The numbers that a transaction found in a list.
#[derive(Clone, Copy, Default)]
struct Read<'a> {
    reader: usize,
    items: &'a [i64],
}

impl Read<'_> {
    /// Returns the reader, with a remark that names the item at this position.
    fn remark(&self, key: &str, position: usize) -> (usize, String) {
        (self.reader, format!("has found {} at place {} of {key}", self.items[position], position + 1))
    }
}

type Lists<'a> = BTreeMap<&'a str, List<'a>>;

pub(super) fn check(history: &[Transaction]) -> Result<(), Anomaly> {
    let mut lists = collect_appenders(history)?;
    let has_happened = collect_reads(history, &mut lists)?;

    let mut graph = Graph::new(history.len());
    for (key, list) in lists {
        list.add_dependencies(key, &has_happened, &mut graph);
    }
    add_real_time(history, &mut graph);

    let Some(cycle) = graph.short_cycle() else { return Ok(()) };
    let remarks = cycle.into_iter().map(|hop| (hop.node, hop.label.remark()));
    Err(Anomaly::new(Kind::Cycle, history, remarks))
}

/// Finds the transaction that appends each number to each list.
fn collect_appenders(history: &[Transaction]) -> Result<Lists<'_>, Anomaly> {
    let is_not_applied = |index: usize| history[index].outcome == Outcome::NotApplied;
    let mut lists = Lists::new();

    for (index, transaction) in history.iter().enumerate() {
        for (key, &item) in &transaction.appends {
            let list = lists.entry(key.as_str()).or_default();
            let appender = list.appenders.entry(item).or_insert(index);

            // A retry may use the number of a transaction that was not applied.
            if is_not_applied(*appender) {
                *appender = index;
            } else if *appender != index && !is_not_applied(index) {
                let remarks = [*appender, index].map(|index| (index, format!("appends {item} to {key}")));
                return Err(Anomaly::new(Kind::Ambiguous, history, remarks));
            }
        }
    }

    Ok(lists)
}

/// Adds the reads of all transactions that have happened to the lists. Returns for each transaction whether it has.
///
/// A transaction with an unknown outcome has happened if its append shows in a read that is known to have happened. Its
/// own reads then count too. Otherwise it is assumed not to have happened: including it could only add dependencies.
fn collect_reads<'a>(history: &'a [Transaction], lists: &mut Lists<'a>) -> Result<Vec<bool>, Anomaly> {
    // Only a transaction whose success was reported to its client has an end.
    let mut has_happened: Vec<bool> = history.iter().map(|transaction| transaction.end().is_some()).collect();

    // The transactions whose reads are still to be added. It is a stack, with the first transaction on top.
    let mut pending: Vec<usize> = (0..history.len()).rev().filter(|&index| has_happened[index]).collect();
    while let Some(reader) = pending.pop() {
        for (key, items) in &history[reader].lists {
            let list = lists.entry(key.as_str()).or_default();
            let known_count = list.order.len();
            list.add_read(key, Read { reader, items }, history)?;

            // The appends that this read is the first to show prove that their transactions have happened.
            for &appender in &list.order[known_count..] {
                if !has_happened[appender] {
                    has_happened[appender] = true;
                    pending.push(appender);
                }
            }
        }
    }

    Ok(has_happened)
}

impl<'a> List<'a> {
    /// Checks a read against the earlier ones. If it is longer than they are, it extends the order of the appends.
    fn add_read(&mut self, key: &str, read: Read<'a>, history: &[Transaction]) -> Result<(), Anomaly> {
        let longest = self.longest;

        let first_difference = longest.items.iter().zip(read.items).position(|(known, found)| known != found);
        if let Some(position) = first_difference {
            let remarks = [longest.remark(key, position), read.remark(key, position)];
            return Err(Anomaly::new(Kind::Fork, history, remarks));
        }

        for position in longest.items.len()..read.items.len() {
            self.extend_order(key, read, position, history)?;
            self.longest = read;
        }

        self.reads.push(read);
        Ok(())
    }

    /// Adds to the order the appender of the item at `position`, a position that no earlier read has reached.
    fn extend_order(
        &mut self,
        key: &str,
        read: Read<'a>,
        position: usize,
        history: &[Transaction],
    ) -> Result<(), Anomaly> {
        let item = read.items[position];
        let Some(&appender) = self.appenders.get(&item) else {
            return Err(Anomaly::new(Kind::Phantom, history, [read.remark(key, position)]));
        };
        let remarks = || [(appender, format!("appends {item} to {key}")), read.remark(key, position)];

        if history[appender].outcome == Outcome::NotApplied {
            return Err(Anomaly::new(Kind::AbortedRead, history, remarks()));
        }

        // A transaction appends only one number to a list.
        let is_new = self.seen_appenders.insert(appender);
        if !is_new {
            return Err(Anomaly::new(Kind::Duplicate, history, remarks()));
        }

        self.order.push(appender);
        Ok(())
    }

    /// Adds an edge to the graph for each dependency that this list shows.
    fn add_dependencies(mut self, key: &'a str, has_happened: &[bool], graph: &mut Graph<Dependency<'a>>) {
        // The transactions that have happened, but whose append to this list no read shows.
        let is_unseen = |appender: &usize| has_happened[*appender] && !self.seen_appenders.contains(appender);
        let mut unseen: Vec<usize> = self.appenders.values().copied().filter(is_unseen).collect();
        unseen.sort_unstable();

        // A transaction reads and appends in one atomic step. So if one of them read the whole known list, its append
        // comes directly after that list. If two did, the first is put there. The second has then missed that append
        // and also follows it, and the edges below report this lost update as a cycle.
        let whole_reads = self.reads.iter().filter(|read| read.items.len() == self.order.len());
        let next_appender = whole_reads.filter_map(|read| unseen.binary_search(&read.reader).ok()).min();
        if let Some(position) = next_appender {
            self.order.push(unseen.remove(position));
        }

        // The remaining unseen appends come last, in any order. A junction stands for all of them at the end of
        // `order`. It also gives a read of the whole list a `first_missed` below.
        let before_unseen = graph.add_junction();
        self.order.push(before_unseen);
        for appender in unseen {
            graph.add_edge(before_unseen, appender, Dependency::AppendedEarlier(key));
        }

        for &[earlier, later] in self.order.array_windows() {
            graph.add_edge(earlier, later, Dependency::AppendedEarlier(key));
        }

        for Read { reader, items } in self.reads {
            // A reader comes after the last append that it saw.
            if let Some(&last_seen) = self.order[..items.len()].last() {
                graph.add_edge(last_seen, reader, Dependency::WasSeen(key));
            }

            // It comes before the first append that it missed, unless that is its own.
            let first_missed = self.order[items.len()];
            if first_missed != reader {
                graph.add_edge(reader, first_missed, Dependency::Missed(key));
            }
        }
    }
}

/// Adds the edges that put each transaction after all those that ended before it began.
///
/// An edge for each such pair would be too many. Instead, each end time gets a junction, and the junctions are chained
/// in the order of time. A transaction has an edge to its own end, and an edge from the last end before its begin.
fn add_real_time(history: &[Transaction], graph: &mut Graph<Dependency<'_>>) {
    let mut ends: Vec<(Time, usize)> = Vec::new();
    for (index, transaction) in history.iter().enumerate() {
        if let Some(end) = transaction.end() {
            ends.push((end, index));
        }
    }
    ends.sort_unstable();

    let mut junctions = Vec::with_capacity(ends.len());
    for &(_, index) in &ends {
        let junction = graph.add_junction();
        graph.add_edge(index, junction, Dependency::Ended);
        junctions.push(junction);
    }

    for &[earlier, later] in junctions.array_windows() {
        graph.add_edge(earlier, later, Dependency::Ended);
    }

    for (index, transaction) in history.iter().enumerate() {
        let ended_before = ends.partition_point(|(end, _)| *end < transaction.begin);
        if let Some(&junction) = junctions[..ended_before].last() {
            graph.add_edge(junction, index, Dependency::Ended);
        }
    }
}
