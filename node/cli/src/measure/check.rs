//! `rondo check`: checks what clients saw for linearizability, and their transactions for strict serializability (`node/linearizability`).

mod lines;
mod transactions;

use std::path::PathBuf;

use clap::Args;
use rondo_linearizability::transactions::{Anomaly, Kind};
use rondo_linearizability::{STEPS_MAX, Verdict, Violation, check};
use rondo_text::counted;
use serde_json::{Value, json};

use self::lines::{Histories, KeyHistory, read};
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

/// What was found.
#[derive(Default)]
struct Findings {
    violations: Vec<(String, Vec<u64>, Violation)>,
    /// Keys whose search reached its limit.
    undecided: Vec<String>,
    /// What is wrong with the transactions.
    anomaly: Option<Anomaly>,
}

pub(crate) fn run(args: &CheckArgs) -> Result<(), Failure> {
    let histories = read(&args.file)?;
    let anomaly = rondo_linearizability::transactions::check(&histories.transactions.all).err();
    if let Some(Anomaly { kind: kind @ Kind::Ambiguous, witnesses }) = &anomaly {
        let [first, second] = [0, 1].map(|place| histories.transactions.lines[witnesses[place].index]);
        let (file, remark) = (args.file.display(), &witnesses[1].remark);
        return Err(Failure::Usage(format!("{file}:{second}: {remark}, like line {first}; {kind}")));
    }
    let findings = Findings { anomaly, ..findings(&histories, args.steps_max) };
    match args.output {
        Output::Table => print(&in_words(&histories, &findings))?,
        Output::Json => print_json(&as_json(&histories, &findings))?,
    }
    let (violated, undecided, keys) = (findings.violations.len(), findings.undecided.len(), histories.keys.len());
    if violated > 0 {
        return Err(Failure::Failed(format!(
            "not linearizable: {violated} of {keys}",
            keys = counted(keys, "key", "keys")
        )));
    }
    if findings.anomaly.is_some() {
        return Err(Failure::Failed("the transactions are not strictly serializable".into()));
    }
    if undecided > 0 {
        return Err(Failure::Failed(format!(
            "undecided: {undecided} of {keys}; --steps-max allows more steps",
            keys = counted(keys, "key", "keys")
        )));
    }
    Ok(())
}

fn findings(histories: &Histories, steps_max: u64) -> Findings {
    let (mut findings, mut checked) = (Findings::default(), 0);
    let mut progress = Progress::new(Some(histories.operations()), "operations checked");
    for (key, KeyHistory { operations, lines }) in &histories.keys {
        match check(operations, steps_max) {
            Verdict::Linearizable => {}
            Verdict::Undecided => findings.undecided.push(key.clone()),
            Verdict::Violation(violation) => {
                let lines = violation.operations.iter().map(|culprit| lines[culprit.index]).collect();
                findings.violations.push((key.clone(), lines, violation));
            }
        }
        checked += operations.len() as u64;
        progress.set(checked, None);
    }
    progress.finish();
    findings
}

fn in_words(histories: &Histories, findings: &Findings) -> String {
    let violation = |(key, lines, violation): &(String, Vec<u64>, Violation)| {
        let lines: Vec<String> = lines.iter().map(u64::to_string).collect();
        format!("key {key}, lines {}: {violation}\n", lines.join(", "))
    };
    let mut text: String = findings.violations.iter().map(violation).collect();
    for key in &findings.undecided {
        text += &format!("key {key}: undecided\n");
    }
    if text.is_empty() && !histories.keys.is_empty() {
        text = format!(
            "linearizable: {} on {}\n",
            counted(histories.operations(), "operation", "operations"),
            counted(histories.keys.len(), "key", "keys")
        );
    }
    let transactions = &histories.transactions;
    match &findings.anomaly {
        Some(anomaly) => text += &transactions.in_words(anomaly),
        None if transactions.all.is_empty() => {}
        None => text += &format!("no anomaly: {}\n", counted(transactions.all.len(), "transaction", "transactions")),
    }
    text
}

fn as_json(histories: &Histories, findings: &Findings) -> Value {
    let violation = |(key, lines, violation): &(String, Vec<u64>, Violation)| {
        let operation = |(culprit, line): (&rondo_linearizability::Culprit, &u64)| {
            let (client, text) = (&culprit.operation.client, culprit.operation.to_string());
            json!({ "line": line, "client": client, "operation": text, "remark": culprit.remark })
        };
        let operations: Vec<Value> = violation.operations.iter().zip(lines).map(operation).collect();
        json!({ "key": key, "reason": violation.reason.map(|reason| reason.to_string()), "operations": operations })
    };
    json!({
        "linearizable": findings.violations.is_empty() && findings.undecided.is_empty() && findings.anomaly.is_none(),
        "keys": histories.keys.len(),
        "operations": histories.operations(),
        "violations": findings.violations.iter().map(violation).collect::<Vec<_>>(),
        "undecided": findings.undecided,
        "transactions": histories.transactions.all.len(),
        "anomaly": findings.anomaly.as_ref().map(|anomaly| histories.transactions.as_json(anomaly)),
    })
}
