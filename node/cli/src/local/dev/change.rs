//! `rondo dev add`, `remove`, `kill`, `start`, `cut` and `heal`: changes of a local cluster that another `rondo dev` runs.

use std::collections::BTreeSet;

use rondo_api::Member;
use rondo_client::Endpoint;

use super::control::{Question, ask, socket_path};
use crate::arguments::Target;
use crate::operate::members;
use crate::operate::members::arguments::{ChangeCommand, ChangeOptions, SpaceOption};
use crate::operate::transfers::wait::{Goal, until};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, say};

/// Adds a node, and waits until it has its share of the data.
pub(super) async fn add(base_port: u16) -> Result<(), Failure> {
    say("starting another node");
    for (name, endpoint) in ask(&socket_path(base_port), Question::Add).await? {
        print(&format!("{name} has joined: {endpoint}"))?;
        let is_as_requested = |member: Option<&Member>| member.is_some();
        let goal = Goal::Member { member: &name, is_as_requested: &is_as_requested };
        until(&[parse(&endpoint)?], goal).await?;
        print(&format!("{name} has its share of the data"))?;
    }
    Ok(())
}

/// Lets a node leave, and waits until it has handed over its data.
pub(super) async fn remove(base_port: u16, name: &str) -> Result<(), Failure> {
    let nodes = ask(&socket_path(base_port), Question::Nodes).await?;
    let endpoint = nodes.iter().map(|(_, endpoint)| parse(endpoint)).collect::<Result<_, _>>()?;
    let options = ChangeOptions {
        space: SpaceOption::default(),
        target: Target { endpoint, ca_file: None, token_file: None, output: Output::Table },
        wait: true,
    };
    members::change(&ChangeCommand::Leave { member: Some(name.into()), options }).await
}

/// Starts a node that has exited, and waits until it is ready.
pub(super) async fn start(base_port: u16, name: &str) -> Result<(), Failure> {
    ask(&socket_path(base_port), Question::Start(name.into())).await?;
    print(&format!("{name} is ready"))
}

pub(super) async fn kill(base_port: u16, name: &str) -> Result<(), Failure> {
    ask(&socket_path(base_port), Question::Kill(name.into())).await?;
    print(&format!("{name} is down"))
}

pub(super) async fn cut(base_port: u16, names: &[String]) -> Result<(), Failure> {
    ask(&socket_path(base_port), Question::Cut(names.to_vec())).await?;
    let names = Vec::from_iter(names.iter().map(String::as_str).collect::<BTreeSet<_>>());
    print(&format!("{} {} cut off", names.join(", "), if names.len() == 1 { "is" } else { "are" }))
}

pub(super) async fn heal(base_port: u16) -> Result<(), Failure> {
    ask(&socket_path(base_port), Question::Heal).await?;
    print("all links are restored")
}

fn parse(endpoint: &str) -> Result<Endpoint, Failure> {
    endpoint.parse().map_err(|why| Failure::Failed(format!("{endpoint}: {why}")))
}
