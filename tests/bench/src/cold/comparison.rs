//! The rows that all systems run. They take turns: each starts, warms up, runs all rows and stops.

use std::time::{Duration, Instant};

use super::data::{DataSet, Shape};
use super::disk::Speed;
use super::load::{Figures, Mix, Plan, measure};
use super::options::{Contender, Options, Row, System};
use super::{Report, mongodb, rondo};
use crate::Result;
use crate::peers::table::{Cells, table};

/// The title of a table, the decimals of its cells, and their figure.
type Column = (&'static str, usize, fn(&Figures) -> f64);

const RATE: Column = ("requests/s", 0, |figures| figures.rate);
const P99: Column = ("p99 ms", 1, |figures| figures.p99_ms);
const CPU: Column = ("CPU µs", 0, |figures| figures.cpu_us);
const DISK_READS: Column = ("disk reads", 2, |figures| figures.disk_reads);
const READ_KIB: Column = ("KiB read", 1, |figures| figures.read_kib);
const SLOW_DISK_CPU: Column = ("CPU µs of the slow disks", 0, |figures| figures.slow_disk_cpu_us);
const FAILURES: Column = ("failures", 0, |figures| figures.failures);

/// The figures of one row in one turn.
struct Measured {
    contender: usize,
    mix: Mix,
    figures: Figures,
}

/// Loads the data sets that are missing.
pub(super) fn load(options: &Options, shape: Shape) -> Result<()> {
    options.contenders.iter().try_for_each(|contender| data_set(options, contender, shape).map(drop))
}

fn data_set(options: &Options, contender: &Contender, shape: Shape) -> Result<DataSet> {
    match contender.system {
        System::Rondo => rondo::data_set(options, shape),
        System::MongoDb => mongodb::data_set(options, &contender.program, shape),
    }
}

pub(super) fn run(options: &Options, shape: Shape, speed: Speed, report: &mut Report) -> Result<()> {
    let mut comparison = Comparison { options, shape, speed, mixes: Vec::new(), measured: Vec::new() };
    for row in &options.rows {
        if let Row::Compared(mix) = row {
            comparison.mixes.push(*mix);
        }
    }
    if comparison.mixes.is_empty() {
        return Ok(());
    }
    load(options, shape)?;

    for round in 1..=options.rounds {
        eprintln!("{}, round {round} of {}", comparison.title(), options.rounds);
        for (number, contender) in options.contenders.iter().enumerate() {
            if let Err(error) = comparison.turn(number) {
                report.fail(&format!("{}: {error}", contender.name));
            }
        }
    }
    report.add(Ok(comparison.tables()));
    Ok(())
}

struct Comparison<'a> {
    options: &'a Options,
    shape: Shape,
    speed: Speed,
    mixes: Vec<Mix>,
    measured: Vec<Measured>,
}

impl Comparison<'_> {
    fn title(&self) -> String {
        format!("{}, {} MiB of memory, {} disk", self.shape.title(), self.options.memory_mib, self.speed.name())
    }

    fn turn(&mut self, number: usize) -> Result<()> {
        let options = self.options;
        let contender = &options.contenders[number];
        let set = data_set(options, contender, self.shape)?;

        let began = Instant::now();
        let mut servers = match contender.system {
            System::Rondo => rondo::start(options, &contender.program, &set, self.speed, &[])?,
            System::MongoDb => mongodb::start(options, &contender.program, &set, self.speed)?,
        };
        eprintln!("  {} has started in {:.1} s", contender.name, began.elapsed().as_secs_f64());

        let addresses = servers.addresses();
        let mut send = |plan| match contender.system {
            System::Rondo => measure::<rondo::Http>(&mut servers, &addresses, plan),
            // A secondary may not have applied the latest write, so only the primary promises what R=2 does.
            System::MongoDb => measure::<mongodb::Wire>(&mut servers, &addresses[..1], plan),
        };
        let reads = Plan::new(options, self.shape, Mix::YcsbC);
        send(Plan { warmup: options.start_warmup, duration: Duration::ZERO, ..reads })?;

        for &mix in &self.mixes {
            let figures = send(Plan::new(options, self.shape, mix))?;
            let columns = [RATE, P99, CPU, DISK_READS, READ_KIB, SLOW_DISK_CPU, FAILURES];
            let parts = columns.map(|(name, decimals, figure)| format!("{:.decimals$} {name}", figure(&figures)));
            eprintln!("  {}, {}: {}", contender.name, mix.name(), parts.join(", "));
            self.measured.push(Measured { contender: number, mix, figures });
        }
        Ok(())
    }

    /// Returns a table for each figure. Brackets compare a cell with the last column.
    fn tables(&self) -> String {
        let mut columns = vec![RATE, P99, CPU, DISK_READS, READ_KIB];
        if self.speed != Speed::Real {
            columns.push(SLOW_DISK_CPU);
        }

        let names = Vec::from_iter(self.options.contenders.iter().map(|contender| contender.name.as_str()));
        let mut parts = vec![format!("### {}", self.title())];
        for column in columns {
            parts.push(table(column.0, &names, self.mixes.iter().map(|mix| self.medians(*mix, column))));
        }
        parts.push(table("failures in all rounds", &names, self.mixes.iter().map(|mix| self.failures(*mix))));
        parts.join("\n\n")
    }

    fn medians(&self, mix: Mix, (_, decimals, figure): Column) -> Cells {
        let last = self.options.contenders.len() - 1;
        let base = median(self.runs(last, mix).map(figure).collect());

        let mut cells = Cells::new(mix.name(), decimals);
        for contender in 0..last {
            cells = cells.multiple(median(self.runs(contender, mix).map(figure).collect()), base);
        }
        cells.plain(base)
    }

    fn failures(&self, mix: Mix) -> Cells {
        let mut cells = Cells::new(mix.name(), 0);
        for contender in 0..self.options.contenders.len() {
            cells =
                cells.plain(self.runs(contender, mix).map(|figures| figures.failures).reduce(|sum, more| sum + more));
        }
        cells
    }

    fn runs(&self, contender: usize, mix: Mix) -> impl Iterator<Item = &Figures> {
        let runs = self.measured.iter().filter(move |run| run.contender == contender && run.mix == mix);
        runs.map(|run| &run.figures)
    }
}

/// Of an even number of figures, returns the mean of the two in the middle.
fn median(mut figures: Vec<f64>) -> Option<f64> {
    figures.sort_by(f64::total_cmp);
    let upper = *figures.get(figures.len() / 2)?;
    let lower = figures[(figures.len() - 1) / 2];
    Some(f64::midpoint(lower, upper))
}
