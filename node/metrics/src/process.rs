//! Metrics of this process, under the names that are standard for Prometheus.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Unit;
use rondo_platform::open_descriptors;
use rustix::time::{ClockId, clock_gettime};

use crate::gauge;

/// Reads the values from the operating system at each scrape. Memory and file descriptors are left out if the system
/// does not report them.
#[derive(Debug)]
pub(crate) struct ProcessCollector {
    started: SystemTime,
}

impl ProcessCollector {
    /// Takes the current time as the start of the process.
    pub(crate) fn new() -> Self {
        Self { started: SystemTime::now() }
    }
}

/// CPU time that all threads of this process have used so far, user and system, with nanosecond resolution.
pub fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// Resident memory of this process. `None` if the system does not report it.
pub fn resident_bytes() -> Option<u64> {
    rondo_platform::resident().map(|resident| resident.total)
}

impl Collector for ProcessCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let seconds = Some(&Unit::Seconds);

        let cpu = ConstCounter::new(cpu_time().as_secs_f64());
        let metric =
            encoder.encode_descriptor("process_cpu", "CPU time, user and system", seconds, cpu.metric_type())?;
        cpu.encode(metric)?;

        let started_s = self.started.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        gauge(&mut encoder, "process_start_time", "Start time as Unix time", seconds, started_s)?;

        if let Some(bytes) = resident_bytes() {
            gauge(&mut encoder, "process_resident_memory", "Resident memory", Some(&Unit::Bytes), bytes as f64)?;
        }
        if let Some(count) = open_descriptors() {
            gauge(&mut encoder, "process_open_fds", "Open file descriptors", None, count as f64)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_costs_processor_time() {
        let before = cpu_time();
        let mut sum = 0_u64;
        while cpu_time() < before + Duration::from_millis(2) {
            sum = std::hint::black_box(sum + 1);
        }
        assert!(sum > 0 && cpu_time() > before);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn an_open_file_and_its_bytes_are_seen() {
        let before = open_descriptors().unwrap();
        assert!(before >= 3 && resident_bytes().unwrap() > 1 << 20, "{before}");
    }
}
