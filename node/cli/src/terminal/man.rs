//! `rondo man`: writes the manual pages.

use std::path::PathBuf;

use clap::{Args, CommandFactory};

use crate::arguments::Arguments;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

/// `rondo man`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ManArgs {
    /// The directory to write to, such as /usr/local/share/man/man1
    folder: PathBuf,
}

pub(crate) fn run(args: &ManArgs) -> Result<(), Failure> {
    let unwritable = |error| Failure::Failed(format!("{}: {error}", args.folder.display()));
    std::fs::create_dir_all(&args.folder).map_err(unwritable)?;
    clap_mangen::generate_to(Arguments::command(), &args.folder).map_err(unwritable)?;

    // Show the user how to read the pages.
    say(&format!("man -l {}", args.folder.join("rondo.1").display()));
    Ok(())
}
