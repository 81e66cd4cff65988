//! Judges the lists. Their reads give the order of the appends, and that gives the dependencies between transactions.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::graph::Graph;
use super::{Anomaly, Kind, Outcome, Transaction};
use crate::Time;

/// Why a transaction must come before another one. Adya (1999) calls the first three ww, wr and rw.
#[derive(Clone, Copy)]
enum Dependency<'a> {
    /// The other one has appended later to this list.
    AppendedEarlier(&'a str),
    /// The other one has read its append to this list.
    WasSeen(&'a str),
    /// It has read this list without the append of the other one.
    Missed(&'a str),
    /// It had ended when the other one began.
    Ended,
}

impl Dependency<'_> {
    fn remark(self) -> String {
        match self {
            Self::AppendedEarlier(key) => format!("comes before the next, which has appended later to {key}"),
            Self::WasSeen(key) => format!("comes before the next, which has seen its append to {key}"),
            Self::Missed(key) => format!("comes before the next, whose append to {key} it has not seen"),
            Self::Ended => "comes before the next, which began after its end".into(),
        }
    }
}

/// What is known of one key. Transactions are named by their indexes.
#[derive(Default)]
struct List<'a> {
    /// The transaction that appends each number.
    appenders: HashMap<i64, usize>,
    /// The longest read, and its transaction.
    longest: (&'a [i64], usize),
    /// The appenders of the numbers in it, in their order.
    order: Vec<usize>,
    /// The same as a set.
    seen: HashSet<usize>,
    /// Each transaction that has read the list, with the length that it found.
    readers: Vec<(usize, usize)>,
}

type Lists<'a> = BTreeMap<&'a str, List<'a>>;

pub(super) fn check(history: &[Transaction]) -> Result<(), Anomaly> {
    let mut lists = appenders(history)?;
    let has_happened = take_reads(history, &mut lists)?;
    let mut graph = Graph::new(history.len());
    for (key, list) in lists {
        list.add_dependencies(key, &has_happened, &mut graph);
    }
    add_real_time(history, &mut graph);
    let Some(cycle) = graph.short_cycle() else { return Ok(()) };
    Err(Anomaly::new(Kind::Cycle, history, cycle.into_iter().map(|(index, why)| (index, why.remark()))))
}

/// Finds out who appends what. A client may use the number of a transaction that was not applied for its next try.
fn appenders(history: &[Transaction]) -> Result<Lists<'_>, Anomaly> {
    let is_void = |index: usize| history[index].outcome == Outcome::NotApplied;
    let mut lists = Lists::new();
    for (index, transaction) in history.iter().enumerate() {
        for (key, &item) in &transaction.appends {
            let appender = lists.entry(key.as_str()).or_default().appenders.entry(item).or_insert(index);
            if is_void(*appender) {
                *appender = index;
            } else if *appender != index && !is_void(index) {
                let remarks = [*appender, index].map(|index| (index, format!("appends {item} to {key}")));
                return Err(Anomaly::new(Kind::Ambiguous, history, remarks));
            }
        }
    }
    Ok(lists)
}

/// Takes the reads of all transactions that have happened, and returns which these are. One with an unknown outcome has happened if
/// another one has seen it. Otherwise it is left out, which explains at least as much as any other choice.
fn take_reads<'a>(history: &'a [Transaction], lists: &mut Lists<'a>) -> Result<Vec<bool>, Anomaly> {
    let mut has_happened: Vec<bool> = history.iter().map(|transaction| transaction.end().is_some()).collect();
    let mut waiting: Vec<usize> = (0..history.len()).rev().filter(|&index| has_happened[index]).collect();
    while let Some(reader) = waiting.pop() {
        for (key, items) in &history[reader].lists {
            let list = lists.entry(key.as_str()).or_default();
            let known = list.order.len();
            list.take_read(key, items, reader, history)?;
            for &appender in &list.order[known..] {
                if !std::mem::replace(&mut has_happened[appender], true) {
                    waiting.push(appender);
                }
            }
        }
    }
    Ok(has_happened)
}

impl<'a> List<'a> {
    fn take_read(
        &mut self,
        key: &str,
        items: &'a [i64],
        reader: usize,
        history: &[Transaction],
    ) -> Result<(), Anomaly> {
        let (longest, other) = self.longest;
        let found = |reader: usize, items: &[i64], place: usize| {
            (reader, format!("has found {} at place {} of {key}", items[place], place + 1))
        };
        if let Some(place) = longest.iter().zip(items).position(|(one, other)| one != other) {
            return Err(Anomaly::new(Kind::Fork, history, [found(other, longest, place), found(reader, items, place)]));
        }
        for (place, item) in items.iter().enumerate().skip(longest.len()) {
            let Some(&appender) = self.appenders.get(item) else {
                return Err(Anomaly::new(Kind::Phantom, history, [found(reader, items, place)]));
            };
            let anomaly = |kind| {
                Anomaly::new(
                    kind,
                    history,
                    [(appender, format!("appends {item} to {key}")), found(reader, items, place)],
                )
            };
            if history[appender].outcome == Outcome::NotApplied {
                return Err(anomaly(Kind::AbortedRead));
            }
            if !self.seen.insert(appender) {
                return Err(anomaly(Kind::Duplicate));
            }
            self.order.push(appender);
            self.longest = (items, reader);
        }
        self.readers.push((reader, items.len()));
        Ok(())
    }

    fn add_dependencies(mut self, key: &'a str, has_happened: &[bool], graph: &mut Graph<Dependency<'a>>) {
        let is_unseen = |appender: &usize| has_happened[*appender] && !self.seen.contains(appender);
        let mut unseen: Vec<usize> = self.appenders.values().copied().filter(is_unseen).collect();
        unseen.sort_unstable();
        // Appends that no read has shown come after all others, in any order. But one whose transaction has read the whole
        // list is the first of them.
        let whole = self.readers.iter().filter(|(_, length)| *length == self.order.len());
        let first = whole.filter_map(|(reader, _)| unseen.binary_search(reader).ok()).min();
        self.order.extend(first.map(|place| unseen.remove(place)));
        let before_unseen = graph.add_junction();
        self.order.push(before_unseen);
        for appender in unseen {
            graph.add_edge(before_unseen, appender, Dependency::AppendedEarlier(key));
        }
        for pair in self.order.windows(2) {
            graph.add_edge(pair[0], pair[1], Dependency::AppendedEarlier(key));
        }
        for (reader, length) in self.readers {
            if let Some(&last) = self.order[..length].last() {
                graph.add_edge(last, reader, Dependency::WasSeen(key));
            }
            if self.order[length] != reader {
                graph.add_edge(reader, self.order[length], Dependency::Missed(key));
            }
        }
    }
}

/// Adds a chain of junctions, one for the end of each transaction. A transaction comes after the last end before its begin.
fn add_real_time(history: &[Transaction], graph: &mut Graph<Dependency<'_>>) {
    let ends = history.iter().enumerate().filter_map(|(index, transaction)| Some((transaction.end()?, index)));
    let mut ends: Vec<(Time, usize)> = ends.collect();
    ends.sort_unstable();
    let junctions: Vec<usize> = ends.iter().map(|_| graph.add_junction()).collect();
    for (&(_, index), &junction) in ends.iter().zip(&junctions) {
        graph.add_edge(index, junction, Dependency::Ended);
    }
    for pair in junctions.windows(2) {
        graph.add_edge(pair[0], pair[1], Dependency::Ended);
    }
    for (index, transaction) in history.iter().enumerate() {
        let earlier = ends.partition_point(|(end, _)| *end < transaction.begin);
        if let Some(&junction) = junctions[..earlier].last() {
            graph.add_edge(junction, index, Dependency::Ended);
        }
    }
}
