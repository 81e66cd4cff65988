//! `rondo fork`.

use std::path::PathBuf;

use clap::Args;

use crate::Fork;
use crate::terminal::failure::Failure;
use crate::terminal::output::print;

/// `rondo fork`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ForkArgs {
    /// Name of the new cluster. Copies of one cluster that get the same name belong together
    name: String,
    /// Copies of data directories. They can never return to their old cluster
    #[arg(required = true, value_name = "DIR")]
    directories: Vec<PathBuf>,
}

pub(crate) fn run(args: &ForkArgs, fork: Fork) -> Result<(), Failure> {
    let name = rondo_text::trim(&args.name);
    if name.is_empty() || name.contains('/') {
        return Err(Failure::Usage(format!("{name:?} is no name for a cluster: write rondo fork staging DIR")));
    }
    for directory in &args.directories {
        let cluster = fork(name, directory).map_err(|error| Failure::Failed(error.to_string()))?;
        print(&format!("{}: belongs to {name}, the cluster {cluster:032x}", directory.display()))?;
    }
    Ok(())
}
