//! `rondo fork`: turns copies of data directories into the nodes of a new, independent cluster.

use std::path::PathBuf;

use clap::Args;

use crate::Fork;
use crate::terminal::failure::Failure;
use crate::terminal::output::print;

/// `rondo fork`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ForkArgs {
    /// Name of the new cluster. Directories from the same cluster that are given the same name form one new cluster
    name: String,

    /// Copies of data directories. They can never rejoin their original cluster
    #[arg(required = true, value_name = "DIR")]
    directories: Vec<PathBuf>,
}

/// `fork` rewrites one directory. The binary provides it, so that this crate does not depend on the server.
pub(crate) fn run(args: &ForkArgs, fork: Fork) -> Result<(), Failure> {
    let name = rondo_text::trim(&args.name);
    if name.is_empty() || name.contains('/') {
        return Err(Failure::Usage(format!(
            "{name:?} is not a valid cluster name; for example: rondo fork staging DIR"
        )));
    }

    for directory in &args.directories {
        let cluster = fork(name, directory).map_err(|error| Failure::Failed(error.to_string()))?;
        print(&format!("{}: belongs to {name}, the cluster {cluster:032x}", directory.display()))?;
    }
    Ok(())
}
