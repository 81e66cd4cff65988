//! The variables of this benchmark. It also uses `BENCH_DURATION`, `BENCH_WARMUP`, `BENCH_ROUNDS`, `BENCH_CONNECTIONS` and `BENCH_PORT`.

use std::fs;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::disk::Speed;
use super::load::Mix;
use crate::process::program;
use crate::sizes::{choose, duration, list, read};
use crate::{Result, Sizes};

pub(super) struct Options {
    /// `BENCH_COLD_DIR`: keeps the data sets between runs.
    pub(super) directory: PathBuf,
    /// `BENCH_COLD_MEMORY_MIB`: the limit of each server, including its page cache.
    pub(super) memory_mib: u64,
    /// `BENCH_COLD_MULTIPLE`: the size of the values as a multiple of that limit. Fractions are allowed.
    pub(super) data_bytes: u64,
    /// `BENCH_COLD_VALUES_KIB`: the sizes of a value. Each has its own data sets.
    pub(super) value_sizes: Vec<usize>,
    /// `BENCH_COLD_DISKS`: `real`, `slow` or both, for the comparison.
    pub(super) disks: Vec<Speed>,
    /// `BENCH_SYSTEMS`: `rondo`, `mongodb` or both. `BENCH_COLD_BINARIES`: the paths of several `rondo` programs, which take turns on one
    /// data set. The first one loads it, so name the oldest first. `BENCH_MONGOD`: the path of `mongod`.
    pub(super) contenders: Vec<Contender>,
    /// `BENCH_MONGOD_CACHE_MIB`: the size of WiredTiger's cache.
    pub(super) mongod_cache_mib: u64,
    /// `BENCH_ROWS`: names of [`Row`]s, or of the groups `compared` and `alone`. The default is all rows.
    pub(super) rows: Vec<Row>,
    /// `BENCH_COLD_WARMUP`: how long reads fill the caches after each start.
    pub(super) start_warmup: Duration,
    /// `BENCH_COLD_EXPIRY`: the duration of the row `expiry`, for each binary.
    pub(super) expiry: Duration,
    pub(super) duration: Duration,
    pub(super) warmup: Duration,
    pub(super) rounds: usize,
    pub(super) connections: u16,
    pub(super) port: u16,
}

impl Options {
    pub(super) fn from_environment(sizes: &Sizes) -> Result<Self> {
        let memory_mib = u64::from(read::<NonZeroU16>("BENCH_COLD_MEMORY_MIB", "320")?.get());
        let multiple: f64 = read("BENCH_COLD_MULTIPLE", "10")?;
        if !(0.01..=1_000.0).contains(&multiple) {
            return Err("BENCH_COLD_MULTIPLE must be between 0.01 and 1000".into());
        }

        let value_bytes = |text: &str| Some(usize::from(text.parse::<u8>().ok().filter(|kib| *kib > 0)?) << 10);
        let directory: PathBuf = read("BENCH_COLD_DIR", &sizes.directory.join("bench-cold").to_string_lossy())?;
        fs::create_dir_all(&directory).map_err(|error| format!("BENCH_COLD_DIR: {error}"))?;

        Ok(Self {
            directory: fs::canonicalize(directory)?,
            memory_mib,
            data_bytes: ((memory_mib << 20) as f64 * multiple) as u64,
            value_sizes: list("BENCH_COLD_VALUES_KIB", "1,10", value_bytes)?,
            disks: choose("BENCH_COLD_DISKS", &[Speed::Real, Speed::SLOW], Speed::name)?,
            rows: rows(&sizes.rows)?,
            contenders: contenders()?,
            mongod_cache_mib: read("BENCH_MONGOD_CACHE_MIB", &(memory_mib / 3).to_string())?,
            start_warmup: duration(&read::<String>("BENCH_COLD_WARMUP", "10s")?)?,
            expiry: duration(&read::<String>("BENCH_COLD_EXPIRY", "5m")?)?,
            duration: duration(&sizes.duration)?,
            warmup: duration(&sizes.warmup)?,
            rounds: sizes.rounds,
            connections: sizes.connections,
            port: sizes.port,
        })
    }

    /// Returns the programs of Rondo.
    pub(super) fn binaries(&self) -> impl Iterator<Item = &Contender> {
        self.contenders.iter().filter(|contender| contender.system == System::Rondo)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum System {
    Rondo,
    MongoDb,
}

impl System {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Rondo => "Rondo",
            Self::MongoDb => "MongoDB",
        }
    }
}

/// A program that is measured.
pub(super) struct Contender {
    pub(super) system: System,
    pub(super) name: String,
    pub(super) program: PathBuf,
}

fn contenders() -> Result<Vec<Contender>> {
    let systems = choose("BENCH_SYSTEMS", &[System::Rondo, System::MongoDb], System::name)?;
    let binaries: String = read("BENCH_COLD_BINARIES", "")?;
    let only = |system: System, program| Contender { system, name: system.name().into(), program };
    let mut contenders = Vec::new();

    if systems.contains(&System::Rondo) {
        if binaries.is_empty() {
            contenders.push(only(System::Rondo, program("rondo")?));
        }
        for path in binaries.split_terminator(',') {
            let program = fs::canonicalize(path).map_err(|error| format!("BENCH_COLD_BINARIES: {path}: {error}"))?;
            let name = Path::new(path).file_name().unwrap_or_default().to_string_lossy().into_owned();
            contenders.push(Contender { system: System::Rondo, name, program });
        }
    }

    if systems.contains(&System::MongoDb) {
        contenders.push(only(System::MongoDb, mongod()?));
    }
    Ok(contenders)
}

fn mongod() -> Result<PathBuf> {
    let name: PathBuf = read("BENCH_MONGOD", "mongod")?;
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let mut candidates = std::env::split_paths(&search_path).map(|directory| directory.join(&name));

    match candidates.find(|path| path.is_file()) {
        Some(path) => Ok(path),
        None => Err(format!("{} is not in PATH; set BENCH_MONGOD, or BENCH_SYSTEMS=rondo", name.display()).into()),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Row {
    /// Checks the disks themselves.
    Disk,
    /// Only makes the data sets that are missing. Other rows do so when they need one.
    Load,
    Compared(Mix),
    Alone(Goal),
    Expiry,
}

/// What is measured for Rondo alone, on the slow disk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    Clients,
    Listing,
    Index,
    ValuesRead,
    Crash,
    Syncs,
}

/// In the order of a run. GETs come first, so that no system is still busy with earlier writes.
const ROWS: [(&str, Row); 14] = [
    ("disk", Row::Disk),
    ("load", Row::Load),
    ("ycsb-c", Row::Compared(Mix::YcsbC)),
    ("ycsb-b", Row::Compared(Mix::YcsbB)),
    ("ycsb-a", Row::Compared(Mix::YcsbA)),
    // Scans push the indexes out of the page cache, which would slow down the reads of a later row.
    ("ycsb-e", Row::Compared(Mix::YcsbE)),
    ("ttl-inserts", Row::Compared(Mix::TtlInserts)),
    ("clients", Row::Alone(Goal::Clients)),
    ("listing", Row::Alone(Goal::Listing)),
    ("index", Row::Alone(Goal::Index)),
    ("values-read", Row::Alone(Goal::ValuesRead)),
    ("crash", Row::Alone(Goal::Crash)),
    ("syncs", Row::Alone(Goal::Syncs)),
    ("expiry", Row::Expiry),
];

fn rows(text: &str) -> Result<Vec<Row>> {
    let names = Vec::from_iter(text.split_terminator(',').map(str::trim));
    let known = [&["compared", "alone"][..], &ROWS.map(|(name, _)| name)].concat();
    if let Some(unknown) = names.iter().find(|name| !known.contains(name)) {
        return Err(format!("BENCH_ROWS: there is no {unknown:?}, only {}", known.join(",")).into());
    }

    let mut rows = Vec::new();
    for (name, row) in ROWS {
        let is_in_chosen_group = match row {
            Row::Compared(_) => names.contains(&"compared"),
            Row::Alone(_) => names.contains(&"alone"),
            Row::Disk | Row::Load | Row::Expiry => false,
        };
        if names.is_empty() || names.contains(&name) || is_in_chosen_group {
            rows.push(row);
        }
    }
    Ok(rows)
}
