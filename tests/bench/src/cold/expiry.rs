//! Shows whether expiry and reaping keep up with inserts at full speed, on the slow disk. If they do, disk use levels off.
//!
//! The nodes begin empty, so that no binary inherits the expired values of another.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::data::{DataSet, Shape};
use super::disk::Speed;
use super::load::{Mix, Plan, observe};
use super::options::{Contender, Options};
use super::rondo::{self, Http};
use crate::Result;
use crate::peers::table::{Cells, table};
use crate::process::metric;

const TTL: Duration = Duration::from_secs(5);
const SAMPLES: u32 = 12;
const COLUMNS: [&str; 5] = ["inserts/s", "rows reaped/s", "live keys", "rows not yet reaped", "MiB on disk"];

/// The counters of the first node, which has every key.
struct Sample {
    time: Instant,
    inserted: f64,
    reaped: f64,
    disk_bytes: f64,
}

impl Sample {
    fn take(client: SocketAddr, inserted: u64) -> Result<Self> {
        Ok(Self {
            time: Instant::now(),
            inserted: inserted as f64,
            reaped: metric(client, "rondo_reaped_rows_total")?,
            disk_bytes: metric(client, "rondo_disk_used_bytes")?,
        })
    }

    /// Returns the figures of [`COLUMNS`].
    fn figures(&self, before: &Self) -> [f64; COLUMNS.len()] {
        let seconds = (self.time - before.time).as_secs_f64();
        let insert_rate = (self.inserted - before.inserted) / seconds;
        let reap_rate = (self.reaped - before.reaped) / seconds;
        // Asking the nodes for a count would make them scan their disks.
        let live = self.inserted.min(insert_rate * TTL.as_secs_f64());
        [insert_rate, reap_rate, live, self.inserted - self.reaped, self.disk_bytes / f64::from(1 << 20)]
    }
}

pub(super) fn run(options: &Options, shape: Shape, binary: &Contender) -> Result<String> {
    let set = DataSet::empty(options)?;
    let mut servers = rondo::start(options, &binary.program, &set, Speed::SLOW, &[])?;
    let addresses = servers.addresses();
    let inserts = Plan::new(options, shape, Mix::TtlInserts);
    let plan = Plan { warmup: Duration::ZERO, duration: options.expiry, ttl: TTL, ..inserts };

    let (tally, lines) = observe::<Http, _>(&addresses, plan, |inserted| {
        let mut before = Sample::take(addresses[0], 0)?;
        let began = before.time;
        let mut lines = Vec::new();

        for number in 1..=SAMPLES {
            let elapsed = plan.duration * number / SAMPLES;
            sleep(elapsed.saturating_sub(began.elapsed()));
            let sample = Sample::take(addresses[0], inserted.load(Ordering::Relaxed))?;
            let figures = sample.figures(&before);
            before = sample;

            let name = format!("after {:.0} s", elapsed.as_secs_f64());
            let parts = Vec::from_iter(figures.iter().zip(COLUMNS).map(|(figure, name)| format!("{figure:.0} {name}")));
            eprintln!("  {}, {name}: {}", binary.name, parts.join(", "));
            lines.push(figures.into_iter().map(Some).fold(Cells::new(name, 0), Cells::plain));
        }
        Ok(lines)
    })?;
    servers.check()?;

    let title = format!("{}, values of {} KiB with a TTL of {TTL:?}", binary.name, shape.value_bytes >> 10);
    Ok(format!("{}\n\n{} inserts have failed.", table(&title, &COLUMNS, lines), tally.failures))
}
