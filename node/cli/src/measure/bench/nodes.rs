//! The CPU time that a run costs the nodes, as their metrics report it.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use rondo_api::{Cluster, Member};
use rondo_client::{Endpoint, Request};

use super::generator::Target;
use crate::connection::client::{PATIENCE, call};
use crate::terminal::failure::Failure;

const CPU: &str = "process_cpu_seconds_total ";

/// A node whose metrics can be read.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) name: String,
    endpoint: Endpoint,
}

/// Resolves the endpoints to addresses. The error names an endpoint that cannot be reached.
pub(crate) async fn resolve(endpoints: &[Endpoint]) -> Result<Vec<Target>, Failure> {
    let mut targets = Vec::new();
    for endpoint in endpoints {
        call(std::slice::from_ref(endpoint), Request::get("/livez"), PATIENCE).await?;
        let address = address(endpoint).await;
        let unresolved = || Failure::Unreachable(format!("{endpoint}: the name has no address"));
        targets.push(Target { endpoint: endpoint.clone(), address: address.ok_or_else(unresolved)? });
    }
    Ok(targets)
}

async fn address(endpoint: &Endpoint) -> Option<SocketAddr> {
    let mut found: Vec<SocketAddr> = tokio::net::lookup_host(endpoint.authority()).await.ok()?.collect();
    // Prefer IPv4 if a name has both, because nodes listen there by default.
    found.sort_by_key(SocketAddr::is_ipv6);
    found.first().copied()
}

/// Returns the members of the cluster and the endpoints. Members that receive no requests count too, because they use
/// CPU time as replicas.
pub(crate) async fn find(targets: &[Target]) -> Vec<Node> {
    let members = members(&targets[0].endpoint).await.unwrap_or_default();
    let mut nodes = Vec::new();
    let mut known = BTreeSet::new();
    for (name, endpoint) in members {
        let Some(address) = address(&endpoint).await else { continue };
        if known.insert(address) {
            nodes.push(Node { name, endpoint });
        }
    }
    for target in targets.iter().filter(|target| known.insert(target.address)) {
        nodes.push(Node { name: target.endpoint.authority().into(), endpoint: target.endpoint.clone() });
    }
    nodes
}

async fn members(endpoint: &Endpoint) -> Option<Vec<(String, Endpoint)>> {
    let endpoints = std::slice::from_ref(endpoint);
    let answer = call(endpoints, Request::get("/v1/cluster"), PATIENCE).await.ok()?;
    let cluster: Cluster = answer.json().ok()?;
    let named = |member: Member| Some((member.name, endpoint.beside(&member.client_addr)?));
    Some(cluster.members.into_iter().filter_map(named).collect())
}

/// Returns the CPU time that each node has used so far, in seconds, or `None` if a node does not report it.
pub(crate) async fn cpu_seconds(nodes: &[Node]) -> Vec<Option<f64>> {
    let mut seconds = Vec::new();
    for node in nodes {
        let answer = call(std::slice::from_ref(&node.endpoint), Request::get("/metrics"), PATIENCE).await;
        seconds.push(answer.ok().and_then(|answer| parse(&String::from_utf8_lossy(&answer.body))));
    }
    seconds
}

fn parse(metrics: &str) -> Option<f64> {
    metrics.lines().find_map(|line| line.strip_prefix(CPU))?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processor_time_is_found_among_the_metrics() {
        let text = "# TYPE process_cpu_seconds counter\nrondo_x_total 5\nprocess_cpu_seconds_total 1.25\n# EOF\n";
        assert_eq!(parse(text), Some(1.25));
        assert_eq!(parse("# EOF\n"), None);
    }
}
