//! Finds the nodes for `rondo bench`, and reads from their metrics how much CPU time they have used.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use rondo_api::Cluster;
use rondo_client::{Endpoint, Request};

use super::generator::Target;
use crate::connection::client::{ATTEMPT_TIMEOUT, call};
use crate::terminal::failure::Failure;

/// The start of the line in `/metrics` that has a node's CPU time.
const CPU_METRIC_PREFIX: &str = "process_cpu_seconds_total ";

/// A node whose CPU time is measured.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) name: String,
    endpoint: Endpoint,
}

/// Checks that each endpoint responds, and resolves it to the address to which the load generator connects.
pub(crate) async fn resolve(endpoints: &[Endpoint]) -> Result<Vec<Target>, Failure> {
    let mut targets = Vec::new();

    for endpoint in endpoints {
        call(std::slice::from_ref(endpoint), Request::get("/livez"), ATTEMPT_TIMEOUT).await?;

        let Some(address) = look_up_address(endpoint).await else {
            return Err(Failure::Unreachable(format!("{endpoint}: the name has no address")));
        };
        targets.push(Target { endpoint: endpoint.clone(), address });
    }

    Ok(targets)
}

async fn look_up_address(endpoint: &Endpoint) -> Option<SocketAddr> {
    let mut addresses: Vec<SocketAddr> = tokio::net::lookup_host(endpoint.authority()).await.ok()?.collect();

    // Prefer IPv4 if a name has both kinds of address, because nodes listen there by default.
    addresses.sort_by_key(SocketAddr::is_ipv6);
    addresses.first().copied()
}

/// Returns the members of the cluster and the targets of the requests, each address once. Members that receive no
/// requests count too, because they use CPU time as replicas.
pub(crate) async fn discover(targets: &[Target]) -> Vec<Node> {
    let members = fetch_members(&targets[0].endpoint).await.unwrap_or_default();
    let mut nodes = Vec::new();
    let mut known_addresses = BTreeSet::new();

    for member in members {
        let Some(address) = look_up_address(&member.endpoint).await else { continue };
        if known_addresses.insert(address) {
            nodes.push(member);
        }
    }

    for target in targets {
        if known_addresses.insert(target.address) {
            nodes.push(Node { name: target.endpoint.authority().into(), endpoint: target.endpoint.clone() });
        }
    }

    nodes
}

/// Returns the members that a node knows, or `None` if it does not list them.
async fn fetch_members(endpoint: &Endpoint) -> Option<Vec<Node>> {
    let response = call(std::slice::from_ref(endpoint), Request::get("/v1/cluster"), ATTEMPT_TIMEOUT).await.ok()?;
    let cluster: Cluster = response.json().ok()?;

    let mut members = Vec::new();
    for member in cluster.members {
        // `beside` gives the member's address the scheme of `endpoint`: HTTP or HTTPS.
        if let Some(member_endpoint) = endpoint.beside(&member.client_addr) {
            members.push(Node { name: member.name, endpoint: member_endpoint });
        }
    }
    Some(members)
}

/// Returns the CPU time that each node has used so far, in seconds, or `None` for a node that does not report it.
pub(crate) async fn cpu_seconds(nodes: &[Node]) -> Vec<Option<f64>> {
    let mut seconds = Vec::new();
    for node in nodes {
        seconds.push(fetch_cpu_seconds(&node.endpoint).await);
    }
    seconds
}

async fn fetch_cpu_seconds(endpoint: &Endpoint) -> Option<f64> {
    let response = call(std::slice::from_ref(endpoint), Request::get("/metrics"), ATTEMPT_TIMEOUT).await.ok()?;
    parse_cpu_seconds(&String::from_utf8_lossy(&response.body))
}

fn parse_cpu_seconds(metrics: &str) -> Option<f64> {
    let value = metrics.lines().find_map(|line| line.strip_prefix(CPU_METRIC_PREFIX))?;
    value.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processor_time_is_found_among_the_metrics() {
        let text = "# TYPE process_cpu_seconds counter\nrondo_x_total 5\nprocess_cpu_seconds_total 1.25\n# EOF\n";
        assert_eq!(parse_cpu_seconds(text), Some(1.25));
        assert_eq!(parse_cpu_seconds("# EOF\n"), None);
    }
}
