//! The simulated regions of `rondo dev --regions`: their names, their nodes, and the delay between them.
//!
//! The names are saved beside the data, because a cluster keeps the regions with which it was bootstrapped.

use std::collections::BTreeSet;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, fs};

use super::arguments::DevArgs;
use super::cluster::existing_nodes;
use crate::terminal::failure::Failure;

/// Each region starts with three nodes, and a local cluster has at most 16.
const REGIONS_MAX: usize = 5;

const ROUND_TRIP_DEFAULT: Duration = Duration::from_millis(150);
const ROUND_TRIP_MAX: Duration = Duration::from_millis(300);

/// The file in the cluster's directory that holds the names of the regions.
const NAMES_FILE: &str = "regions";

/// The names of two or more different regions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RegionNames(Vec<String>);

impl FromStr for RegionNames {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let names: Vec<String> = text.split(',').map(|name| name.trim().into()).collect();
        if let Some(name) = names.iter().find(|name| !rondo_config::is_name(name)) {
            return Err(format!("{name:?} is not a valid name: use 1 to 64 of the characters A-Z a-z 0-9 . _ -"));
        }

        let has_duplicates = BTreeSet::from_iter(&names).len() != names.len();
        if has_duplicates || !(2..=REGIONS_MAX).contains(&names.len()) {
            return Err(format!("expected 2 to {REGIONS_MAX} different names, such as eu,us"));
        }
        Ok(Self(names))
    }
}

impl fmt::Display for RegionNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(","))
    }
}

/// Parses `--delay`, the round-trip time between two regions.
pub(super) fn parse_delay(text: &str) -> Result<Duration, String> {
    match rondo_text::duration(text) {
        Some(delay) if delay <= ROUND_TRIP_MAX => Ok(delay),
        _ => Err("expected 0ms to 300ms".into()),
    }
}

/// The regions of a running cluster.
#[derive(Debug)]
pub(super) struct Regions {
    names: RegionNames,
    pub(super) round_trip: Duration,
}

impl Regions {
    /// Returns the regions of the cluster to start, or `None` if it has none. Fails if the arguments contradict them.
    pub(super) fn from_args(args: &DevArgs) -> Result<Option<Self>, Failure> {
        let Some(names) = region_names(args)? else {
            if args.delay.is_some() {
                return Err(Failure::Usage("--delay needs --regions".into()));
            }
            return Ok(None);
        };

        if args.direct {
            return Err(Failure::Usage(format!("--direct cannot simulate the distance between the regions {names}")));
        }

        if let Some(nodes) = args.nodes
            && usize::from(nodes) < names.0.len()
        {
            return Err(Failure::Usage(format!("--nodes {nodes}: each of the regions {names} needs a node")));
        }

        let round_trip = args.delay.unwrap_or(ROUND_TRIP_DEFAULT);
        Ok(Some(Self { names, round_trip }))
    }

    pub(super) fn count(&self) -> u8 {
        self.names.0.len() as u8
    }

    /// Returns the region of the node with this number. Nodes are assigned round-robin, starting with node 1.
    pub(super) fn of_node(&self, number: u8) -> &str {
        let index = (number - 1) % self.count();
        &self.names.0[usize::from(index)]
    }

    pub(super) fn save(&self, directory: &Path) -> Result<(), Failure> {
        let path = directory.join(NAMES_FILE);
        fs::write(&path, format!("{}\n", self.names)).map_err(|e| Failure::Failed(format!("{}: {e}", path.display())))
    }

    pub(super) fn names(&self) -> &[String] {
        &self.names.0
    }
}

/// Returns `--regions` for a new cluster, and the saved names for an existing one.
fn region_names(args: &DevArgs) -> Result<Option<RegionNames>, Failure> {
    let directory = match &args.data_dir {
        Some(directory) if !existing_nodes(directory).is_empty() => directory,
        _ => return Ok(args.regions.clone()),
    };

    let saved = saved_names(directory)?;
    if let Some(wanted) = &args.regions
        && saved.as_ref() != Some(wanted)
    {
        let actual = match saved {
            Some(names) => format!("the regions {names}"),
            None => "no regions".into(),
        };
        return Err(Failure::Usage(format!(
            "--regions {wanted}: the cluster in {} has {}. Use another --data-dir for a new cluster",
            directory.display(),
            actual,
        )));
    }
    Ok(saved)
}

/// Reads the names that [`Regions::save`] wrote. A cluster without a readable file has no regions.
fn saved_names(directory: &Path) -> Result<Option<RegionNames>, Failure> {
    let path = directory.join(NAMES_FILE);
    let Ok(text) = fs::read_to_string(&path) else { return Ok(None) };

    let names = text.parse().map_err(|why| Failure::Failed(format!("{}: {why}", path.display())))?;
    Ok(Some(names))
}
