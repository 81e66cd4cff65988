//! The background workers of a node, and their status for the admin API and the metrics.
//!
//! A *worker* here is a named task that runs for as long as the process lives, not one of the threads that serve
//! requests. It reports each unit of its work as a *job*, so an operator can see which worker is busy, for how long,
//! and what has failed.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Unit;
use rondo_api::workers::WorkerStatus;
use tokio::time::Instant;

/// The workers of this node.
#[derive(Clone, Debug, Default)]
pub struct BackgroundWorkers(Arc<Mutex<Vec<Worker>>>);

/// The handle through which a worker reports its jobs and failures.
#[derive(Clone, Debug)]
pub(crate) struct Worker(Arc<Mutex<WorkerRecord>>);

#[derive(Debug, Default)]
struct WorkerRecord {
    name: &'static str,
    /// When each of the running jobs began, oldest first.
    running: Vec<Instant>,
    /// The number of jobs that have ended.
    jobs: u64,
    errors: u64,
    /// The time and the text of the last failure.
    last_error: Option<(Instant, &'static str)>,
}

/// A job in progress. It ends when this is dropped.
pub(crate) struct Job {
    worker: Worker,
    began: Instant,
}

impl BackgroundWorkers {
    /// Starts a worker on the current runtime.
    pub(crate) fn spawn<F>(&self, name: &'static str, work: impl FnOnce(Worker) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let worker = Worker(Arc::new(Mutex::new(WorkerRecord { name, ..WorkerRecord::default() })));
        self.0.lock().push(worker.clone());
        rondo_host::spawn(work(worker));
    }

    /// The status of each worker, in the order of their starts.
    pub fn status(&self) -> Vec<WorkerStatus> {
        self.0.lock().iter().map(Worker::status).collect()
    }
}

impl Worker {
    /// Begins a job. The worker is busy while it has one.
    pub(crate) fn job(&self) -> Job {
        let now = Instant::now();
        self.0.lock().running.push(now);
        Job { worker: self.clone(), began: now }
    }

    /// Runs a future as a job. The job begins with this call, not when the future is first polled.
    pub(crate) fn work<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        let job = self.job();
        async move {
            let _job = job;
            work.await
        }
    }

    /// Counts a failure. Any client may read the text, so it is a fixed one. The log has the details.
    pub(crate) fn failed(&self, what: &'static str) {
        let mut record = self.0.lock();
        record.errors += 1;
        record.last_error = Some((Instant::now(), what));
    }

    fn status(&self) -> WorkerStatus {
        let record = self.0.lock();
        WorkerStatus {
            name: record.name.into(),
            busy_ms: record.running.first().map(|began| began.elapsed().as_millis() as u64),
            jobs: record.jobs,
            errors: record.errors,
            last_error: record.last_error.map(|(_, what)| what.into()),
            last_error_age_s: record.last_error.map(|(at, _)| at.elapsed().as_secs()),
        }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let mut record = self.worker.0.lock();
        record.jobs += 1;

        if let Some(index) = record.running.iter().position(|began| *began == self.began) {
            record.running.remove(index);
        }
    }
}

impl Collector for BackgroundWorkers {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let workers = self.status();

        let help = "Jobs that a background worker has ended";
        encode_counters(&mut encoder, "worker_jobs", help, &workers, |worker| worker.jobs)?;

        let help = "Failures of a background worker";
        encode_counters(&mut encoder, "worker_errors", help, &workers, |worker| worker.errors)?;

        let help = "Age of the oldest running job of a background worker, or 0";
        let busy_seconds = workers.iter().map(|worker| {
            let busy = Duration::from_millis(worker.busy_ms.unwrap_or(0));
            ([("worker", worker.name.as_str())], busy.as_secs_f64())
        });
        rondo_metrics::gauges(&mut encoder, "worker_busy", help, Some(&Unit::Seconds), busy_seconds)
    }
}

/// Encodes a metric that has one counter for each worker.
fn encode_counters(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    workers: &[WorkerStatus],
    value_of: fn(&WorkerStatus) -> u64,
) -> fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;

    for worker in workers {
        let labels = [("worker", worker.name.as_str())];
        ConstCounter::new(value_of(worker)).encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_is_busy_until_its_last_job_ends() {
        let worker = Worker(Arc::default());
        let (first, second) = (worker.job(), worker.job());
        drop(first);
        assert!(worker.status().busy_ms.is_some());
        worker.failed("no answer");
        drop(second);
        let WorkerStatus { busy_ms, jobs, errors, last_error, .. } = worker.status();
        assert_eq!((busy_ms, jobs, errors, last_error.as_deref()), (None, 2, 1, Some("no answer")));
    }
}
