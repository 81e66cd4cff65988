//! Finds out whether the client's endpoints are members of the cluster.
//!
//! By default, the client sends requests straight to replicas only if they all are. Any other endpoint may be a proxy
//! that must see every request.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::Endpoint;

/// A name that takes longer to resolve counts as having no address, until the routing table is refreshed.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The endpoints that were found to be members. They are remembered, because the ring has no address for a member
/// while it is down.
#[derive(Default)]
pub(super) struct KnownMembers(Mutex<Vec<Endpoint>>);

impl KnownMembers {
    /// Returns whether all these endpoints are members, and remembers those that are. `addresses` are those that the
    /// members advertise, as `host:port`.
    pub(super) async fn include(&self, endpoints: &[Endpoint], addresses: &[Option<String>]) -> bool {
        let mut are_all_members = true;

        for endpoint in endpoints {
            if self.0.lock().contains(endpoint) {
                continue;
            }

            if is_member(endpoint, addresses).await {
                self.0.lock().push(endpoint.clone());
            } else {
                are_all_members = false;
            }
        }

        are_all_members
    }
}

async fn is_member(endpoint: &Endpoint, addresses: &[Option<String>]) -> bool {
    // Only a proxy serves the API under a path.
    if endpoint.has_path() {
        return false;
    }

    // Members advertise no scheme, so they get that of the endpoint. A port speaks either TLS or plain HTTP, so an
    // endpoint with the wrong scheme would get no response anyway.
    let members = addresses.iter().flatten().filter_map(|address| endpoint.beside(address));
    let on_same_port = Vec::from_iter(members.filter(|member| port(member) == port(endpoint)));
    if on_same_port.is_empty() {
        return false;
    }

    if on_same_port.contains(endpoint) {
        return true;
    }

    // Two names can stand for one address, such as `localhost` and `127.0.0.1`.
    let endpoint_addresses = resolve(endpoint).await;
    let member_addresses = join_all(on_same_port.iter().map(resolve)).await.concat();
    member_addresses.iter().any(|address| endpoint_addresses.contains(address))
}

fn port(endpoint: &Endpoint) -> Option<u16> {
    endpoint.authority().rsplit(':').next()?.parse().ok()
}

async fn resolve(endpoint: &Endpoint) -> Vec<SocketAddr> {
    match timeout(RESOLVE_TIMEOUT, lookup_host(endpoint.authority())).await {
        Ok(Ok(addresses)) => addresses.collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn include(known: &KnownMembers, endpoints: &[&str], addresses: &[&str]) -> bool {
        let endpoints = Vec::from_iter(endpoints.iter().map(|text| text.parse().unwrap()));
        known.include(&endpoints, &Vec::from_iter(addresses.iter().map(|&text| Some(text.into())))).await
    }

    #[tokio::test]
    async fn an_endpoint_is_a_member_by_its_port_and_its_address() {
        for (endpoint, address, is_member) in [
            ("https://N1.invalid:7700", "n1.invalid:7700", true),
            ("localhost:7700", "127.0.0.1:7700", true),
            ("127.0.0.1:7700", "localhost:7700", true),
            ("127.0.0.1:8080", "127.0.0.1:7700", false),
            ("127.0.0.2:7700", "127.0.0.1:7700", false),
            ("127.0.0.1:7700/db", "127.0.0.1:7700", false),
        ] {
            assert_eq!(include(&KnownMembers::default(), &[endpoint], &[address]).await, is_member, "{endpoint}");
        }
    }

    #[tokio::test]
    async fn all_endpoints_must_be_members_but_need_not_be_up() {
        let (known, both) = (KnownMembers::default(), ["127.0.0.1:1", "127.0.0.1:2"]);
        assert!(!include(&known, &both, &both[..1]).await);
        assert!(include(&known, &both, &both[1..]).await);
    }
}
