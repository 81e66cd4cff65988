//! Tells whether the endpoints are members. Any other one may be a proxy that must see every request (K8).

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::Endpoint;

/// A name that takes longer to resolve counts as having no address, until the table is read again.
const RESOLVE_WITHIN: Duration = Duration::from_secs(2);

/// The endpoints that were found to be members. They stay so, because the table has no address for a member that is down.
#[derive(Default)]
pub(super) struct KnownMembers(Mutex<Vec<Endpoint>>);

impl KnownMembers {
    /// `addresses` are those that the members advertise, as `host:port`.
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

/// Members advertise no scheme. But a port speaks either TLS or plain HTTP, so only the right scheme gets an answer there.
async fn is_member(endpoint: &Endpoint, addresses: &[Option<String>]) -> bool {
    let port = |of: &Endpoint| of.authority().rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
    let members = addresses.iter().flatten().filter_map(|address| endpoint.beside(address));
    let members = Vec::from_iter(members.filter(|member| port(member) == port(endpoint)));
    let has_path = !endpoint.target("").is_empty();
    if has_path || members.is_empty() {
        return false;
    }
    if members.contains(endpoint) {
        return true;
    }
    let own = resolve(endpoint).await;
    join_all(members.iter().map(resolve)).await.concat().iter().any(|address| own.contains(address))
}

async fn resolve(endpoint: &Endpoint) -> Vec<SocketAddr> {
    let found = timeout(RESOLVE_WITHIN, lookup_host(endpoint.authority())).await;
    found.into_iter().flatten().flatten().collect()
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
