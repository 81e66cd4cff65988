//! The workers: the tasks that run in the background for as long as the process lives, each with a name and a status.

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
pub struct Workers(Arc<Mutex<Vec<Worker>>>);

/// What a worker uses to say how it is.
#[derive(Clone, Debug)]
pub(crate) struct Worker(Arc<Mutex<Record>>);

#[derive(Debug, Default)]
struct Record {
    name: &'static str,
    /// When each of the running jobs began.
    running: Vec<Instant>,
    jobs: u64,
    errors: u64,
    last_error: Option<(Instant, &'static str)>,
}

/// A job in progress. It ends when this is dropped.
pub(crate) struct Job(Worker, Instant);

impl Workers {
    /// Starts a worker on the current runtime.
    pub(crate) fn spawn<F>(&self, name: &'static str, work: impl FnOnce(Worker) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let worker = Worker(Arc::new(Mutex::new(Record { name, ..Record::default() })));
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
        Job(self.clone(), now)
    }

    /// Carries out a job.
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
        let mut record = self.0.0.lock();
        record.jobs += 1;
        if let Some(place) = record.running.iter().position(|began| *began == self.1) {
            record.running.remove(place);
        }
    }
}

impl Collector for Workers {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let all = self.status();
        let mut totals = |name, help, read: fn(&WorkerStatus) -> u64| {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            all.iter().try_for_each(|one| {
                ConstCounter::new(read(one)).encode(family.encode_family(&[("worker", one.name.as_str())])?)
            })
        };
        totals("worker_jobs", "Jobs that a background worker has ended", |one| one.jobs)?;
        totals("worker_errors", "Failures of a background worker", |one| one.errors)?;
        let seconds = |one: &WorkerStatus| Duration::from_millis(one.busy_ms.unwrap_or(0)).as_secs_f64();
        let busy = all.iter().map(|one| ([("worker", one.name.as_str())], seconds(one)));
        let help = "Age of the oldest running job of a background worker, or 0";
        rondo_metrics::gauges(&mut encoder, "worker_busy", help, Some(&Unit::Seconds), busy)
    }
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
