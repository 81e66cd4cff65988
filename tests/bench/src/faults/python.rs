//! Runs `library.py`, which keeps the schedule by itself.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use serde_json::json;

use super::options::Options;
use super::schedule::{Sample, Schedule, Series};
use super::workload::{KEYS, Kind, PAGE_KEYS, value};
use crate::Result;

pub(super) struct Python {
    process: Child,
    output: BufReader<ChildStdout>,
}

impl Python {
    pub(super) fn start(options: &Options, endpoints: &str, schedule: Schedule) -> Result<Self> {
        let plan = json!({
            "endpoints": endpoints,
            "kinds": Kind::ALL.map(|kind| format!("{kind:?}")),
            "ticks": schedule.ticks(),
            "rate": schedule.rate,
            "timeout_s": Schedule::TIMEOUT.as_secs(),
            "keys": KEYS,
            "page_keys": PAGE_KEYS,
            "value": value(),
        });
        let mut command = Command::new(&options.python);
        command.args(["-B", "-c", include_str!("library.py"), &plan.to_string()]);
        command.env("PYTHONPATH", &options.python_package).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().map_err(|error| format!("{}: {error}", options.python.display()))?;
        let output = BufReader::new(process.stdout.take().expect("invariant: the output is piped"));
        Ok(Self { process, output })
    }

    pub(super) fn until_prepared(&mut self) -> Result<()> {
        self.read_line().map(drop)
    }

    pub(super) fn begin(&mut self) -> Result<()> {
        Ok(self.process.stdin.as_mut().expect("invariant: the input is piped").write_all(b"\n")?)
    }

    pub(super) fn finish(mut self) -> Result<Series> {
        let rows: Vec<(f64, f64, f64, Option<String>)> = serde_json::from_str(&self.read_line()?)?;
        let samples = rows.into_iter().zip(Kind::ALL.into_iter().cycle()).map(|(row, kind)| {
            let (offset_s, lag_ms, latency_ms, error) = row;
            Sample { kind, node: None, due_s: offset_s - Schedule::LEAD.as_secs_f64(), lag_ms, latency_ms, error }
        });
        Ok(Series { client: "Python", samples: samples.collect() })
    }

    fn read_line(&mut self) -> Result<String> {
        let mut line = String::new();
        match self.output.read_line(&mut line)? {
            0 => Err("the Python client has ended early".into()),
            _ => Ok(line),
        }
    }
}

impl Drop for Python {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
