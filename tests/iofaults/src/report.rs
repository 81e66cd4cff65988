//! The results of a sweep, as text.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

use crate::case::Case;
use crate::files::purpose;
use crate::verdict::{Kind, Problem};

/// A case and its problems.
#[derive(Clone, Debug)]
pub struct Tested {
    /// The case as it was carried out.
    pub case: Case,
    /// The problems. Empty if all is well.
    pub problems: Vec<Problem>,
}

/// The results of all cases.
#[derive(Clone, Debug, Default)]
pub struct Results {
    /// The cases, in the order in which they ended.
    pub tested: Vec<Tested>,
    /// Number of cases whose call never came.
    pub missed: usize,
}

/// Most cases that are listed for similar problems.
const ALIKE_SHOWN: usize = 12;

impl Results {
    /// Adds a case, and prints its first problem at once.
    pub(crate) fn add(&mut self, tested: Tested, seed: u64) {
        if let Some(first) = tested.problems.first() {
            eprintln!("{first}\n    {}", command(&tested.case, seed));
        }
        self.tested.push(tested);
    }

    /// Returns whether nothing was tested yet.
    pub(crate) fn is_empty(&self) -> bool {
        self.tested.is_empty()
    }

    /// Returns whether something was tested and no case has a problem.
    #[must_use]
    pub fn is_good(&self) -> bool {
        !self.tested.is_empty() && self.tested.iter().all(|tested| tested.problems.is_empty())
    }

    fn table(&self) -> BTreeMap<(&'static str, &'static str), Row> {
        let mut table: BTreeMap<_, Row> = BTreeMap::new();
        for tested in &self.tested {
            let mode = tested.case.mode.name();
            for row in [(mode, purpose(&tested.case.at.class)), ("~ all", "")] {
                table.entry(row).or_default().add(&tested.problems);
            }
        }
        table
    }

    /// Groups similar problems. Writes that are lost because data was set aside are not a problem of their own.
    fn alike(&self) -> Vec<Vec<(&Case, &Problem)>> {
        let mut alike: BTreeMap<(Kind, String), Vec<_>> = BTreeMap::new();
        for Tested { case, problems } in &self.tested {
            let is_only_lost = problems.iter().all(|problem| problem.kind == Kind::Lost);
            for problem in problems.iter().filter(|problem| problem.kind != Kind::Lost || is_only_lost) {
                let cause = if problem.kind == Kind::Lost { case.mode.name().into() } else { cause(&problem.text) };
                alike.entry((problem.kind, cause)).or_default().push((case, problem));
            }
        }
        let mut alike: Vec<_> = alike.into_values().collect();
        alike.sort_by_key(|found| std::cmp::Reverse(found.len()));
        alike
    }

    /// Returns the table, the problems and the totals.
    #[must_use]
    pub fn text(&self, seed: u64) -> String {
        let mut text = String::from("| mode | files | injected |");
        Kind::ALL.iter().for_each(|kind| text += &format!(" {kind} |"));
        text += &format!(" fine |\n{}|\n", "|---".repeat(4 + Kind::ALL.len()));
        for ((mode, files), row) in self.table() {
            text += &format!("| {} | {files} | {row} |\n", mode.trim_start_matches("~ "));
        }
        for found in self.alike() {
            let (case, problem) = found[0];
            text += &format!("\n{} x {problem}\n    {}\n", found.len(), command(case, seed));
            found.iter().skip(1).take(ALIKE_SHOWN).for_each(|(case, _)| text += &format!("    also {case}\n"));
        }
        let keys = |tested: &Tested| tested.problems.iter().map(|problem| problem.keys).max().unwrap_or_default();
        let lost: usize = self.tested.iter().map(keys).sum();
        let _ = write!(text, "\n{} faults, {lost} acknowledged writes lost", self.tested.len());
        text + &format!("; {} more calls never came: thread timing differs between runs\n", self.missed)
    }
}

/// One line of the table.
#[derive(Clone, Debug, Default)]
struct Row {
    injected: usize,
    fine: usize,
    problems: BTreeMap<Kind, usize>,
}

impl Row {
    fn add(&mut self, problems: &[Problem]) {
        self.injected += 1;
        self.fine += usize::from(problems.is_empty());
        for kind in Kind::ALL.into_iter().filter(|kind| problems.iter().any(|problem| problem.kind == *kind)) {
            *self.problems.entry(kind).or_default() += 1;
        }
    }
}

impl fmt::Display for Row {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.injected)?;
        for kind in Kind::ALL {
            write!(formatter, " | {}", self.problems.get(&kind).unwrap_or(&0))?;
        }
        write!(formatter, " | {}", self.fine)
    }
}

/// Removes the words with digits from a reason, because they differ from run to run.
fn cause(text: &str) -> String {
    text.split_whitespace().filter(|word| !word.contains(|c: char| c.is_ascii_digit())).collect::<Vec<_>>().join(" ")
}

/// Returns the command that repeats a case.
fn command(case: &Case, seed: u64) -> String {
    format!("cargo run -qp rondo-iofaults -- --seed {seed} '{case}'")
}
