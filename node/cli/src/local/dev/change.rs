//! `rondo dev add | remove | kill | start | cut | heal`: changes a local cluster that is already running.
//!
//! The nodes belong to the *supervisor*, the `rondo dev` process that started them. Each subcommand finds the
//! supervisor's control socket by the base port, and sends it a request.

use std::collections::BTreeSet;

use rondo_api::Member;
use rondo_client::Endpoint;

use super::control::{ControlRequest, send, socket_path};
use crate::arguments::Target;
use crate::operate::members;
use crate::operate::members::arguments::{ChangeCommand, ChangeOptions, SpaceOption};
use crate::operate::transfers::wait::{self, Goal};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, say};

/// Adds a node, and waits until it has its share of the data.
pub(super) async fn add(base_port: u16) -> Result<(), Failure> {
    say("starting another node");
    let added = send(&socket_path(base_port), ControlRequest::Add).await?;

    for (name, endpoint) in added {
        print(&format!("{name} has joined: {endpoint}"))?;

        let is_member = |member: Option<&Member>| member.is_some();
        let goal = Goal::Member { member: &name, is_as_requested: &is_member };
        wait::until(&[parse_endpoint(&endpoint)?], goal).await?;
        print(&format!("{name} has its share of the data"))?;
    }
    Ok(())
}

/// Runs `rondo leave NAME --wait`. The node exits once it has handed over its data, and the supervisor then removes its
/// directory.
pub(super) async fn remove(base_port: u16, name: &str) -> Result<(), Failure> {
    let nodes = send(&socket_path(base_port), ControlRequest::Nodes).await?;
    let endpoints = nodes.iter().map(|(_, endpoint)| parse_endpoint(endpoint)).collect::<Result<_, _>>()?;

    let target = Target { endpoint: endpoints, ca_file: None, token_file: None, output: Output::Table };
    let options = ChangeOptions { space: SpaceOption::default(), target, wait: true };
    members::change(&ChangeCommand::Leave { member: Some(name.into()), options }).await
}

/// Starts a node that has exited, and waits until it is ready.
pub(super) async fn start(base_port: u16, name: &str) -> Result<(), Failure> {
    send(&socket_path(base_port), ControlRequest::Start(name.into())).await?;
    print(&format!("{name} is ready"))
}

pub(super) async fn kill(base_port: u16, name: &str) -> Result<(), Failure> {
    send(&socket_path(base_port), ControlRequest::Kill(name.into())).await?;
    print(&format!("{name} is down"))
}

pub(super) async fn cut(base_port: u16, names: &[String]) -> Result<(), Failure> {
    send(&socket_path(base_port), ControlRequest::Cut(names.to_vec())).await?;

    let distinct: BTreeSet<&str> = names.iter().map(String::as_str).collect();
    let names = Vec::from_iter(distinct);
    let verb = if names.len() == 1 { "is" } else { "are" };
    print(&format!("{} {} cut off", names.join(", "), verb))
}

pub(super) async fn heal(base_port: u16) -> Result<(), Failure> {
    send(&socket_path(base_port), ControlRequest::Heal).await?;
    print("all links are restored")
}

fn parse_endpoint(endpoint: &str) -> Result<Endpoint, Failure> {
    endpoint.parse().map_err(|why| Failure::Failed(format!("{endpoint}: {why}")))
}
