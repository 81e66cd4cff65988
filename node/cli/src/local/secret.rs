//! `rondo secret`: changes the cluster's secret while the nodes run, and makes the secrets of a chart.

mod certificate;
mod kubernetes;

use std::path::{Path, PathBuf};

use clap::Subcommand;
use rondo_config::{ClusterSecret, SecondSecret, SecretError};

use crate::terminal::failure::Failure;
use crate::terminal::output::print;

/// What to do with every file that has changed.
const COPY: &str = "Copy the file to every node. Once each has logged \"new cluster secret\"";

/// `rondo secret`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum SecretCommand {
    /// Perform the next of the three steps that rotate the cluster secret
    Rotate {
        /// The secret file of any node
        file: PathBuf,
    },
    /// Show which rotation step a secret file has reached
    Status {
        /// The secret file of any node
        file: PathBuf,
    },
    /// Create any missing Kubernetes secrets. The Helm chart runs this in a pod
    Kubernetes(kubernetes::Secrets),
}

pub(crate) fn run(command: &SecretCommand) -> Result<(), Failure> {
    let (file, text) = match command {
        SecretCommand::Kubernetes(secrets) => return crate::on_one_thread(secrets.make()),
        SecretCommand::Rotate { file } => (file, after_step(ClusterSecret::rotate(file, &random()?).map_err(failed)?)),
        SecretCommand::Status { file } => (file, state(ClusterSecret::read(file).map_err(failed)?.second())),
    };
    print(&format!("{}: {text}", file.display()))
}

/// Says which step was made, and what comes next.
fn after_step(second: Option<SecondSecret>) -> String {
    match second {
        Some(SecondSecret::Next) => format!("step 1 of 3: the nodes also accept a new secret. {COPY}, run this again"),
        Some(SecondSecret::Previous) => {
            format!("step 2 of 3: the nodes use the new secret, and still accept the old one. {COPY}, run this again")
        }
        None => format!("step 3 of 3: the old secret is removed. {COPY}, the change is complete"),
    }
}

fn state(second: Option<SecondSecret>) -> String {
    let state = match second {
        None => "one secret. `rondo secret rotate` starts a rotation",
        Some(SecondSecret::Next) => "after step 1 of 3: the nodes also accept a new secret",
        Some(SecondSecret::Previous) => "after step 2 of 3: the nodes use the new secret, and still accept the old one",
    };
    state.into()
}

/// `rondo config secret`.
pub(crate) fn make(file: &Path) -> Result<(), Failure> {
    let made = ClusterSecret::make(file, &random()?).map_err(failed)?;
    print(&format!(
        "{}: {}",
        file.display(),
        if made { "created a new cluster secret" } else { "kept the existing cluster secret" }
    ))
}

pub(super) fn random() -> Result<[u8; 32], Failure> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|error| Failure::Failed(format!("cannot get random bytes: {error}")))?;
    Ok(random)
}

pub(super) fn failed(error: SecretError) -> Failure {
    Failure::Failed(error.to_string())
}
