//! The routing table of `rondo bench --route`, which sends each request where a client library would: to the first
//! replica of its key.

use rondo_api::Ring;
use rondo_client::{Endpoint, Request};
use rondo_ring::{PartitionCount, Token};

use super::generator::Target;
use super::nodes;
use crate::connection::client::{ATTEMPT_TIMEOUT, call};
use crate::terminal::failure::Failure;

/// The first replica of each partition when the command starts.
///
/// The table is never updated. Any node takes any request, so a partition that moves later only costs an extra hop.
#[derive(Clone, Debug)]
pub(crate) struct Routes {
    pub(crate) cluster_id: String,

    /// The members that are up, with their resolved addresses.
    pub(crate) targets: Vec<Target>,

    partitions: PartitionCount,

    /// For each partition, the index in `targets` of its first replica that is up.
    first_replicas: Vec<usize>,
}

impl Routes {
    /// Fetches the ring from a node. Fails if a partition has no replica that is up, or if a member that is up cannot
    /// be reached.
    pub(crate) async fn fetch(endpoint: &Endpoint) -> Result<Self, Failure> {
        let response = call(std::slice::from_ref(endpoint), Request::get("/v1/partitions"), ATTEMPT_TIMEOUT).await?;
        let ring: Ring = response.json().map_err(|error| Failure::Failed(format!("--route: {error}")))?;

        // The ring identifies members by index, and has an address only for those that are up and in the responding
        // node's region. `beside` gives that address the scheme of `endpoint`: HTTP or HTTPS.
        let mut live_members = Vec::new();
        let mut live_endpoints = Vec::new();
        for (member, address) in ring.addresses.iter().enumerate() {
            if let Some(address) = address
                && let Some(member_endpoint) = endpoint.beside(address)
            {
                live_members.push(member);
                live_endpoints.push(member_endpoint);
            }
        }

        // `owners` lists the replicas of each partition. In a cluster with regions, `local_owners` lists only those in
        // the responding node's region.
        let replica_lists = if ring.local_owners.is_empty() { ring.owners } else { ring.local_owners };
        let first_replicas: Option<Vec<usize>> =
            replica_lists.iter().map(|replicas| first_live_replica(replicas, &live_members)).collect();
        let partitions = replica_lists.len().try_into().ok().and_then(|count| PartitionCount::new(count).ok());
        let (Some(partitions), Some(first_replicas)) = (partitions, first_replicas) else {
            return Err(Failure::Failed(format!("--route: {endpoint} reports no live replica for some keys")));
        };

        let targets = nodes::resolve(&live_endpoints).await?;
        Ok(Self { cluster_id: ring.cluster_id, targets, partitions, first_replicas })
    }

    /// Returns the index in `targets` of the node that gets the requests for this key.
    pub(crate) fn target_of(&self, bucket: &str, key: &[u8]) -> usize {
        let token = Token::of(bucket.as_bytes(), key);
        let partition = self.partitions.partition_of(token);

        self.first_replicas[usize::from(partition.0)]
    }
}

/// Returns the index in `live_members`, which is sorted, of the first of these replicas that is up.
fn first_live_replica(replicas: &[usize], live_members: &[usize]) -> Option<usize> {
    replicas.iter().find_map(|replica| live_members.binary_search(replica).ok())
}
