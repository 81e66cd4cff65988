//! The regions of a local cluster.

use std::collections::BTreeSet;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, fs};

use super::arguments::DevArgs;
use super::local::existing_nodes;
use crate::terminal::failure::Failure;

/// Each region begins with three nodes.
const REGIONS_MAX: usize = 5;
const DELAY: Duration = Duration::from_millis(150);
const DELAY_MAX: Duration = Duration::from_millis(300);
/// The file in which the directory of the cluster keeps the names.
const FILE: &str = "regions";

/// The names of two or more different regions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Names(Vec<String>);

impl FromStr for Names {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let names: Vec<String> = text.split(',').map(|name| name.trim().into()).collect();
        if let Some(name) = names.iter().find(|name| !rondo_config::is_name(name)) {
            return Err(format!("{name:?} is not a valid name: use 1 to 64 of the characters A-Z a-z 0-9 . _ -"));
        }
        let is_valid = (2..=REGIONS_MAX).contains(&names.len()) && BTreeSet::from_iter(&names).len() == names.len();
        is_valid.then_some(Self(names)).ok_or(format!("expected 2 to {REGIONS_MAX} different names, such as eu,us"))
    }
}

impl fmt::Display for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(","))
    }
}

pub(super) fn delay(text: &str) -> Result<Duration, String> {
    rondo_text::duration(text).filter(|delay| *delay <= DELAY_MAX).ok_or_else(|| "expected 0ms to 300ms".into())
}

/// The regions of a running cluster.
#[derive(Debug)]
pub(super) struct Regions {
    names: Names,
    pub(super) round_trip: Duration,
}

impl Regions {
    /// Returns `None` if the cluster has no regions.
    pub(super) fn of_cluster(args: &DevArgs) -> Result<Option<Self>, Failure> {
        let Some(names) = names(args)? else {
            return args.delay.map_or(Ok(None), |_| Err(Failure::Usage("--delay needs --regions".into())));
        };
        if args.direct {
            return Err(Failure::Usage(format!("--direct cannot simulate the distance between the regions {names}")));
        }
        if let Some(nodes) = args.nodes.filter(|nodes| usize::from(*nodes) < names.0.len()) {
            return Err(Failure::Usage(format!("--nodes {nodes}: each of the regions {names} needs a node")));
        }
        Ok(Some(Self { names, round_trip: args.delay.unwrap_or(DELAY) }))
    }

    pub(super) fn count(&self) -> u8 {
        self.names.0.len() as u8
    }

    /// The region of the node with this number.
    pub(super) fn of(&self, number: u8) -> &str {
        &self.names.0[usize::from((number - 1) % self.count())]
    }

    pub(super) fn save(&self, directory: &Path) -> Result<(), Failure> {
        let path = directory.join(FILE);
        fs::write(&path, format!("{}\n", self.names)).map_err(|e| Failure::Failed(format!("{}: {e}", path.display())))
    }

    pub(super) fn names(&self) -> &[String] {
        &self.names.0
    }
}

/// A cluster keeps the regions with which it began.
fn names(args: &DevArgs) -> Result<Option<Names>, Failure> {
    let used = args.data_dir.as_deref().filter(|directory| !existing_nodes(directory).is_empty());
    let Some(directory) = used else { return Ok(args.regions.clone()) };
    let path = directory.join(FILE);
    let stored = fs::read_to_string(&path).ok().map(|text| text.parse::<Names>()).transpose();
    let stored = stored.map_err(|why| Failure::Failed(format!("{}: {why}", path.display())))?;
    match &args.regions {
        Some(wanted) if Some(wanted) != stored.as_ref() => Err(Failure::Usage(format!(
            "--regions {wanted}: the cluster in {} has {}. Use another --data-dir for a new cluster",
            directory.display(),
            stored.map_or("no regions".into(), |names| format!("the regions {names}")),
        ))),
        _ => Ok(stored),
    }
}
