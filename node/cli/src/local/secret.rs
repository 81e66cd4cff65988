//! `rondo secret`: rotates the cluster secret while the nodes run, and creates the secrets of the Helm chart.
//!
//! A rotation has three steps: accept the new secret, use it, and forget the old one. The operator copies the file to
//! every node after each step, so that no node uses a secret that another does not accept. Between the steps, the file
//! holds a *second secret*, whose role shows how far the rotation has come.

mod certificate;
mod kubernetes;

use std::path::{Path, PathBuf};

use clap::Subcommand;
use rondo_config::{ClusterSecret, SecondSecret, SecretError};

use crate::terminal::failure::Failure;
use crate::terminal::output::print;

/// The instruction that follows every step of a rotation.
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
    match command {
        SecretCommand::Kubernetes(secrets) => crate::on_one_thread(secrets.create_missing()),
        SecretCommand::Rotate { file } => {
            let second = ClusterSecret::rotate(file, &random_bytes()?).map_err(to_failure)?;
            print_about(file, &describe_step(second))
        }
        SecretCommand::Status { file } => {
            let secret = ClusterSecret::read(file).map_err(to_failure)?;
            print_about(file, describe_state(secret.second()))
        }
    }
}

/// Says which step has just been made, and what comes next. `second` is the file's second secret after that step.
fn describe_step(second: Option<SecondSecret>) -> String {
    match second {
        Some(SecondSecret::Next) => format!("step 1 of 3: the nodes also accept a new secret. {COPY}, run this again"),
        Some(SecondSecret::Previous) => {
            format!("step 2 of 3: the nodes use the new secret, and still accept the old one. {COPY}, run this again")
        }
        None => format!("step 3 of 3: the old secret is removed. {COPY}, the change is complete"),
    }
}

fn describe_state(second: Option<SecondSecret>) -> &'static str {
    match second {
        None => "one secret. `rondo secret rotate` starts a rotation",
        Some(SecondSecret::Next) => "after step 1 of 3: the nodes also accept a new secret",
        Some(SecondSecret::Previous) => "after step 2 of 3: the nodes use the new secret, and still accept the old one",
    }
}

/// `rondo config secret`: writes a new cluster secret, unless the file exists.
pub(super) fn create_if_missing(file: &Path) -> Result<(), Failure> {
    let is_new = ClusterSecret::make(file, &random_bytes()?).map_err(to_failure)?;
    let outcome = if is_new { "created a new cluster secret" } else { "kept the existing cluster secret" };
    print_about(file, outcome)
}

fn print_about(file: &Path, text: &str) -> Result<(), Failure> {
    print(&format!("{}: {text}", file.display()))
}

pub(super) fn random_bytes() -> Result<[u8; 32], Failure> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|error| Failure::Failed(format!("cannot get random bytes: {error}")))?;
    Ok(random)
}

pub(super) fn to_failure(error: SecretError) -> Failure {
    Failure::Failed(error.to_string())
}
