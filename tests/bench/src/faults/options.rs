//! The variables of this benchmark.

use std::num::NonZeroU16;
use std::path::PathBuf;

use super::fault::Fault;
use super::schedule::Schedule;
use super::servers::System;
use crate::sizes::{choose, list, read};
use crate::{Result, Sizes};

pub(super) struct Options {
    /// `BENCH_NODES`: the sizes of the clusters.
    pub(super) nodes: Vec<u16>,
    /// `BENCH_SYSTEMS`: `rondo`, `etcd` or both.
    pub(super) systems: Vec<System>,
    /// `BENCH_FAULTS`: the faults, by name.
    pub(super) faults: Vec<Fault>,
    /// `BENCH_FAULT_DURATION` and `BENCH_RATE`.
    pub(super) schedule: Schedule,
    /// `BENCH_PYTHON`: an interpreter that has the dependencies of the Python client.
    pub(super) python: PathBuf,
    /// `BENCH_PYTHON_PACKAGE`: the directory that contains the package `rondo`.
    pub(super) python_package: PathBuf,
    /// `BENCH_CHARTS`: the directory for the charts.
    pub(super) charts: PathBuf,
}

impl Options {
    pub(super) fn from_environment(sizes: &Sizes) -> Result<Self> {
        let duration: String = read("BENCH_FAULT_DURATION", "8s")?;
        let fault = rondo_text::duration(&duration).ok_or("BENCH_FAULT_DURATION: expected a duration such as 8s")?;
        let options = Self {
            nodes: list("BENCH_NODES", "3,5", |text| text.parse().ok().filter(|nodes| (3..=9).contains(nodes)))?,
            systems: choose("BENCH_SYSTEMS", &System::ALL, System::name)?,
            faults: choose("BENCH_FAULTS", &Fault::ALL, Fault::name)?,
            schedule: Schedule { fault, rate: read::<NonZeroU16>("BENCH_RATE", "5")?.get().into() },
            python: read("BENCH_PYTHON", "python3")?,
            python_package: read("BENCH_PYTHON_PACKAGE", "node/client/python/src")?,
            charts: read("BENCH_CHARTS", &sizes.directory.to_string_lossy())?,
        };
        options.check().map(|()| options)
    }

    /// Finds what would otherwise fail after minutes, or silently measure another package.
    fn check(&self) -> Result<()> {
        if !self.python_package.join("rondo/__init__.py").exists() {
            return Err(format!("BENCH_PYTHON_PACKAGE: {} has no package rondo", self.python_package.display()).into());
        }
        std::fs::create_dir_all(&self.charts).map_err(|error| format!("BENCH_CHARTS: {error}").into())
    }
}
