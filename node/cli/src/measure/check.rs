//! `rondo check`: checks a *history*, a file of the operations that clients ran and the responses that they got.
//!
//! The operations on each key must be linearizable, and the transactions strictly serializable. The checkers are in
//! `node/linearizability`. This file runs them, and reports their findings with the line numbers of the history.

mod lines;
mod transactions;

use std::path::{Path, PathBuf};

use clap::Args;
use rondo_linearizability::transactions::{Anomaly, Kind};
use rondo_linearizability::{STEPS_MAX, Verdict, Violation};
use rondo_text::counted;
use serde_json::{Value, json};

use self::lines::{Histories, KeyHistory};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_json};
use crate::terminal::progress::Progress;

/// `rondo check`.
#[derive(Clone, Debug, Args)]
pub(crate) struct CheckArgs {
    /// File with one JSON operation per line (see docs/reference/cli.md), or - for stdin
    pub(crate) file: PathBuf,

    /// Maximum number of search steps per key. A key that needs more is reported as undecided
    #[arg(long, value_name = "COUNT", default_value_t = STEPS_MAX, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) steps_max: u64,

    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
}

/// The results of both checkers.
#[derive(Default)]
struct Findings {
    violations: Vec<KeyViolation>,

    /// The keys for which the search for a valid order of operations gave up at `--steps-max`.
    undecided: Vec<String>,

    /// What is wrong with the transactions, if anything.
    anomaly: Option<Anomaly>,
}

/// A key that is not linearizable.
struct KeyViolation {
    key: String,

    /// The line number of each operation in `violation`.
    lines: Vec<u64>,

    violation: Violation,
}

pub(crate) fn run(args: &CheckArgs) -> Result<(), Failure> {
    let histories = lines::read(&args.file)?;

    let anomaly = check_transactions(&histories, &args.file)?;
    let mut findings = check_keys(&histories, args.steps_max);
    findings.anomaly = anomaly;

    match args.output {
        Output::Table => print(&findings.to_text(&histories))?,
        Output::Json => print_json(&findings.to_json(&histories))?,
    }
    findings.exit_status(&histories)
}

/// Returns the first anomaly among the transactions, if there is one.
fn check_transactions(histories: &Histories, file: &Path) -> Result<Option<Anomaly>, Failure> {
    let transactions = &histories.transactions;
    let Err(anomaly) = rondo_linearizability::transactions::check(&transactions.all) else { return Ok(None) };

    // The `witnesses` are the transactions that show the anomaly. `Ambiguous` means that two of them append the same
    // number to a list, so the file is at fault, and not the cluster.
    let Anomaly { kind, witnesses } = &anomaly;
    if *kind == Kind::Ambiguous {
        let file = file.display();
        let first = transactions.lines[witnesses[0].index];
        let second = transactions.lines[witnesses[1].index];
        let remark = &witnesses[1].remark;
        return Err(Failure::Usage(format!("{file}:{second}: {remark}, like line {first}; {kind}")));
    }

    Ok(Some(anomaly))
}

/// Checks each key for linearizability.
fn check_keys(histories: &Histories, steps_max: u64) -> Findings {
    let mut findings = Findings::default();
    let mut progress = Progress::new(Some(histories.operation_count()), "operations checked");
    let mut checked = 0;

    for (key, KeyHistory { operations, lines }) in &histories.keys {
        match rondo_linearizability::check(operations, steps_max) {
            Verdict::Linearizable => {}
            Verdict::Undecided => findings.undecided.push(key.clone()),
            Verdict::Violation(violation) => {
                let lines = violation.operations.iter().map(|culprit| lines[culprit.index]).collect();
                findings.violations.push(KeyViolation { key: key.clone(), lines, violation });
            }
        }

        checked += operations.len() as u64;
        progress.set(checked, None);
    }

    progress.finish();
    findings
}

impl Findings {
    fn are_all_keys_linearizable(&self) -> bool {
        self.violations.is_empty() && self.undecided.is_empty()
    }

    /// Returns the most serious finding as an error.
    fn exit_status(&self, histories: &Histories) -> Result<(), Failure> {
        let keys = counted(histories.keys.len(), "key", "keys");

        let violated = self.violations.len();
        if violated > 0 {
            return Err(Failure::Failed(format!("not linearizable: {violated} of {keys}")));
        }

        if self.anomaly.is_some() {
            return Err(Failure::Failed("the transactions are not strictly serializable".into()));
        }

        let undecided = self.undecided.len();
        if undecided > 0 {
            return Err(Failure::Failed(format!("undecided: {undecided} of {keys}; --steps-max allows more steps")));
        }

        Ok(())
    }

    fn to_text(&self, histories: &Histories) -> String {
        let mut text: String = self.violations.iter().map(KeyViolation::to_text).collect();
        for key in &self.undecided {
            text += &format!("key {key}: undecided\n");
        }

        if self.are_all_keys_linearizable() && !histories.keys.is_empty() {
            let operations = counted(histories.operation_count(), "operation", "operations");
            let keys = counted(histories.keys.len(), "key", "keys");
            text += &format!("linearizable: {operations} on {keys}\n");
        }

        let transactions = &histories.transactions;
        if let Some(anomaly) = &self.anomaly {
            text += &transactions.anomaly_to_text(anomaly);
        } else if !transactions.all.is_empty() {
            text += &format!("no anomaly: {}\n", counted(transactions.all.len(), "transaction", "transactions"));
        }

        text
    }

    fn to_json(&self, histories: &Histories) -> Value {
        let violations: Vec<Value> = self.violations.iter().map(KeyViolation::to_json).collect();
        let anomaly = self.anomaly.as_ref().map(|anomaly| histories.transactions.anomaly_to_json(anomaly));

        json!({
            "linearizable": self.are_all_keys_linearizable() && self.anomaly.is_none(),
            "keys": histories.keys.len(),
            "operations": histories.operation_count(),
            "violations": violations,
            "undecided": self.undecided,
            "transactions": histories.transactions.all.len(),
            "anomaly": anomaly,
        })
    }
}

impl KeyViolation {
    fn to_text(&self) -> String {
        let Self { key, lines, violation } = self;
        let lines: Vec<String> = lines.iter().map(u64::to_string).collect();

        format!("key {key}, lines {}: {violation}\n", lines.join(", "))
    }

    fn to_json(&self) -> Value {
        let mut operations = Vec::new();
        for (culprit, line) in self.violation.operations.iter().zip(&self.lines) {
            operations.push(json!({
                "line": line,
                "client": culprit.operation.client,
                "operation": culprit.operation.to_string(),
                "remark": culprit.remark,
            }));
        }

        let reason = self.violation.reason.map(|reason| reason.to_string());
        json!({ "key": self.key, "reason": reason, "operations": operations })
    }
}
