//! Three servers with data of ten times their memory, on a real and on a slow disk: Rondo beside MongoDB.
//!
//! Each server has a disk image and a memory limit of its own. Only one system runs at a time, and it starts with empty caches.
//! `options.rs` lists the variables.

mod alone;
mod cleanup;
mod comparison;
mod data;
mod disk;
mod expiry;
mod load;
mod mongodb;
mod options;
mod probe;
mod rondo;
mod servers;

use crate::{Result, Sizes};
use cleanup::Cleaner;
use data::Shape;
use options::{Options, Row};

pub(crate) use cleanup::{CLEAN_UP, clean_up};
pub(crate) use disk::slow_file::{SERVE_SLOW_FILE, serve_slow_file};

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    let options = Options::from_environment(sizes)?;
    let _cleaner = Cleaner::start(&options.directory)?;
    let mut report = Report::default();

    if options.rows.contains(&Row::Disk) {
        report.add(probe::run(&options));
    }

    for &value_bytes in &options.value_sizes {
        let shape = Shape::new(options.data_bytes, value_bytes);
        if options.rows.contains(&Row::Load) {
            comparison::load(&options, shape)?;
        }
        for &speed in &options.disks {
            comparison::run(&options, shape, speed, &mut report)?;
        }
        alone::run(&options, shape, &mut report)?;
        if options.rows.contains(&Row::Expiry) {
            for binary in options.binaries() {
                report.add(expiry::run(&options, shape, binary));
            }
        }
    }
    report.finish()
}

/// Prints results as they arrive. A failed measurement does not stop the others, because a run is long.
#[derive(Default)]
struct Report {
    failures: usize,
}

impl Report {
    fn add(&mut self, table: Result<String>) {
        match table {
            Ok(table) => println!("{table}\n"),
            Err(error) => self.fail(&error.to_string()),
        }
    }

    fn fail(&mut self, reason: &str) {
        eprintln!("FAILED: {reason}");
        self.failures += 1;
    }

    fn finish(self) -> Result<String> {
        if self.failures > 0 {
            return Err(format!("{} measurements have failed; see the lines with FAILED", self.failures).into());
        }
        Ok(String::new())
    }
}
