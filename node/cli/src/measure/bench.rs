//! `rondo bench`: measures throughput, latency, and the CPU time that a request costs every node.
//!
//! The command has up to three phases: the preload, the warm-up and the measurement. Each is one *run* of the load
//! generator (`generator.rs`), which sends a *workload* (`requests.rs`) and counts the results in a *tally*
//! (`tally.rs`). The tally of the measurement becomes the report (`report.rs`).

mod arguments;
mod connection;
mod generator;
mod keys;
mod mix;
mod nodes;
mod open_loop;
mod progress;
mod report;
mod requests;
mod routes;
mod tally;
mod values;

use std::sync::Arc;

use rondo_metrics::cpu_time;
use rondo_text::counted;
use tokio::time::timeout;

pub(crate) use self::arguments::{BenchArgs, duration};
use self::generator::{ExpectedStatuses, FinishedRun, RunPlan, RunningLoad, Target, Until};
use self::keys::Keys;
use self::mix::{Mix, Operation};
use self::report::{Cpu, CpuReadings, Report, Setup};
use self::requests::Workload;
use self::routes::Routes;
use self::tally::Tally;
use self::values::Values;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_json};

/// The number of retries in the whole preload, so that a short failure of a node does not make the preload fail.
const PRELOAD_RETRIES: i64 = 1_000;

/// The distance between the random seeds of two phases. It leaves room for each connection to add its own number.
const SEEDS_PER_PHASE: u64 = 1 << 16;

/// The distance between the seeds for two consecutive values of `--seed`. It leaves room for all phases.
const SEEDS_PER_COMMAND: u64 = 1 << 20;

pub(crate) async fn run(args: &BenchArgs) -> Result<(), Failure> {
    let bench = Bench::new(args).await?;

    if args.preload {
        bench.preload().await?;
    }
    if !args.warmup.is_zero() {
        bench.warm_up().await?;
    }
    let report = bench.measure().await?;

    match args.target.output {
        Output::Table => print(&report.to_text())?,
        Output::Json => {
            let json = serde_json::to_value(&report).map_err(|error| Failure::Failed(error.to_string()))?;
            print_json(&json)?;
        }
    }
    exit_status(&report)
}

/// Returns an error if a request had no response or an unexpected one.
fn exit_status(report: &Report) -> Result<(), Failure> {
    if report.unexpected == 0 {
        return Ok(());
    }

    let requests = counted(report.unexpected, "request", "requests");
    let first = report.first_unexpected.as_ref().map(|first| format!("; the first: {first}")).unwrap_or_default();
    Err(Failure::Failed(format!("{requests} had no response or an unexpected one{first}")))
}

/// A phase of the command. Its number goes into the seed, so that no two phases send the same requests.
#[derive(Clone, Copy)]
enum Phase {
    Preload = 0,
    WarmUp = 1,
    Measurement = 2,
}

/// What the phases of one command share.
struct Bench<'a> {
    args: &'a BenchArgs,

    /// The nodes that `--endpoint` names.
    targets: Vec<Target>,

    /// The first replica of each key. Only with `--route`.
    routes: Option<Routes>,

    keys: Keys,
    expected: ExpectedStatuses,
}

impl<'a> Bench<'a> {
    async fn new(args: &'a BenchArgs) -> Result<Self, Failure> {
        let keys = Keys::new(args.keys, args.key_size.into(), args.distribution).map_err(Failure::Usage)?;
        let targets = nodes::resolve(&args.target.endpoint).await?;
        let routes = if args.route { Some(Routes::fetch(&targets[0].endpoint).await?) } else { None };
        let expected = ExpectedStatuses { missing_keys: !args.preload, siblings: args.mix.has(Operation::Put) };

        Ok(Self { args, targets, routes, keys, expected })
    }

    /// Stores every key once, as fast as the nodes allow.
    async fn preload(&self) -> Result<(), Failure> {
        let key_count = self.keys.count();

        let mut workload = self.workload(Mix::only(Operation::Put));
        workload.keys = self.keys.in_sequence();

        // The preload retries by sending the same bytes again. That rules out an `Idempotency-Key`, with which a retry
        // must also state its age in an `Idempotency-Age` header.
        workload.has_idempotency_keys = false;

        let mut plan = self.plan(Phase::Preload, workload, Until::Requests(key_count));
        plan.rate = None;
        plan.retries = PRELOAD_RETRIES;

        let load = generator::start(plan).await?;
        let FinishedRun { tally, .. } = finish_with_progress("preload", load).await?;

        let stored = tally.responses - self.count_unexpected(&tally);
        if stored == key_count {
            return Ok(());
        }

        let keys = counted(key_count, "key", "keys");
        let first = tally.first_unexpected.map(|first| format!("; the first rejection: {first}")).unwrap_or_default();
        Err(Failure::Failed(format!("--preload stored {stored} of {keys}{first}")))
    }

    async fn warm_up(&self) -> Result<(), Failure> {
        let plan = self.plan(Phase::WarmUp, self.workload(self.args.mix), Until::Elapsed(self.args.warmup));

        let load = generator::start(plan).await?;
        finish_with_progress("warm-up", load).await?;
        Ok(())
    }

    async fn measure(&self) -> Result<Report, Failure> {
        let nodes = nodes::discover(&self.targets).await;
        let until = match self.args.requests {
            Some(count) => Until::Requests(count),
            None => Until::Elapsed(self.args.duration),
        };
        let plan = self.plan(Phase::Measurement, self.workload(self.args.mix), until);
        let setup = self.setup(&plan.workload);

        let nodes_cpu_before = nodes::cpu_seconds(&nodes).await;
        let own_cpu_before = cpu_time();

        let load = generator::start(plan).await?;
        let finishing = finish_with_progress("measure", load);
        tokio::pin!(finishing);

        // CPU time after the measured time must not count. So it is read as soon as that time is over, even if the last
        // responses are still outstanding.
        let finished_in_time = match until {
            Until::Elapsed(time) => timeout(time, &mut finishing).await.ok(),
            Until::Requests(_) => Some(finishing.as_mut().await),
        };
        let own_cpu = cpu_time() - own_cpu_before;
        let nodes_cpu_after = nodes::cpu_seconds(&nodes).await;

        let FinishedRun { tally, elapsed } = match finished_in_time {
            Some(result) => result?,
            None => finishing.await?,
        };
        let measured_time = match until {
            Until::Elapsed(time) => time,
            Until::Requests(_) => elapsed,
        };

        let mut readings = Vec::new();
        for ((node, before), after) in nodes.into_iter().zip(nodes_cpu_before).zip(nodes_cpu_after) {
            readings.push(CpuReadings { name: node.name, before, after });
        }
        let cpu = Cpu::new(readings, own_cpu, tally.responses_in_time);

        let unexpected = self.count_unexpected(&tally);
        Ok(Report::new(setup, &tally, measured_time.as_secs_f64(), cpu, unexpected))
    }

    fn workload(&self, mix: Mix) -> Workload {
        let args = self.args;

        Workload {
            bucket: args.bucket.clone(),
            mix,
            keys: self.keys.clone(),
            values: Values::new(args.value_size, args.seed),
            r: args.r.clone(),
            w: args.w.clone(),
            has_idempotency_keys: args.idempotency_keys,
            routes: self.routes.clone(),
        }
    }

    fn plan(&self, phase: Phase, workload: Workload, until: Until) -> RunPlan {
        let args = self.args;
        let seed = args.seed.wrapping_mul(SEEDS_PER_COMMAND).wrapping_add(phase as u64 * SEEDS_PER_PHASE);

        RunPlan {
            workload: Arc::new(workload),
            targets: self.targets.clone(),
            connections: args.connections.into(),
            threads: self.thread_count(),
            timeout: args.timeout,
            until,
            rate: args.rate,
            seed,
            expected: self.expected,
            retries: 0,
        }
    }

    /// Returns the number of threads, each of which needs at least one connection.
    fn thread_count(&self) -> usize {
        self.args.threads.min(self.args.connections).into()
    }

    /// Counts the responses with an unexpected status.
    fn count_unexpected(&self, tally: &Tally) -> u64 {
        let mut unexpected = 0;
        for operation in Operation::ALL {
            for (&status, count) in &tally.of(operation).statuses {
                if !self.expected.includes(operation, status) {
                    unexpected += count;
                }
            }
        }
        unexpected
    }

    /// Returns the parameters of the measurement, as the report shows them.
    fn setup(&self, workload: &Workload) -> Setup {
        let args = self.args;

        Setup {
            endpoints: self.targets.iter().map(|target| target.endpoint.to_string()).collect(),
            bucket: workload.bucket.clone(),
            mix: workload.mix.to_string(),
            r: workload.r.clone(),
            w: workload.w.clone(),
            idempotency_keys: args.idempotency_keys,
            route: args.route,
            connections: args.connections.into(),
            threads: self.thread_count(),
            rate_per_second: args.rate,
            keys: workload.keys.count(),
            key_bytes: workload.keys.bytes(),
            value_bytes: workload.values.sizes().to_string(),
            distribution: workload.keys.popularity().to_string(),
            preload: args.preload,
            warmup_seconds: args.warmup.as_secs_f64(),
            seed: args.seed,
        }
    }
}

/// Waits for the end of a run, and meanwhile shows a progress bar with this label.
async fn finish_with_progress(label: &'static str, load: RunningLoad) -> Result<FinishedRun, Failure> {
    let run_progress = load.progress();

    tokio::select! {
        biased;
        result = load.finish() => result,
        never = progress::draw(label, &run_progress) => match never {},
    }
}
