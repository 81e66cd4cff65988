//! Finds the node to which a client library would send a request: the first replica of its key.

use rondo_api::Ring;
use rondo_client::{Endpoint, Request};
use rondo_ring::{PartitionCount, Token};

use super::generator::Target;
use super::nodes;
use crate::connection::client::{PATIENCE, call};
use crate::terminal::failure::Failure;

/// The replicas at the beginning of the command. Any node takes any request, so a later move costs only a hop.
#[derive(Clone, Debug)]
pub(crate) struct Routes {
    pub(crate) cluster_id: String,
    /// The members that are up.
    pub(crate) targets: Vec<Target>,
    partitions: PartitionCount,
    /// For each partition, the index in `targets` of its first replica that is up.
    first_replicas: Vec<usize>,
}

impl Routes {
    /// Asks a node for the replicas. Fails if a partition has none that is up, or if one cannot be reached.
    pub(crate) async fn ask(endpoint: &Endpoint) -> Result<Self, Failure> {
        let answer = call(std::slice::from_ref(endpoint), Request::get("/v1/partitions"), PATIENCE).await?;
        let ring: Ring = answer.json().map_err(|error| Failure::Failed(format!("--route: {error}")))?;
        let endpoint_of =
            |(member, address): (usize, &Option<String>)| Some((member, endpoint.beside(address.as_ref()?)?));
        let (up, endpoints): (Vec<_>, Vec<_>) = ring.addresses.iter().enumerate().filter_map(endpoint_of).unzip();
        let replicas = if ring.local_owners.is_empty() { ring.owners } else { ring.local_owners };
        let first_up = |replicas: &Vec<usize>| replicas.iter().find_map(|replica| up.binary_search(replica).ok());
        let first_replicas: Option<Vec<_>> = replicas.iter().map(first_up).collect();
        let partitions = replicas.len().try_into().ok().and_then(|count| PartitionCount::new(count).ok());
        let Some((partitions, first_replicas)) = partitions.zip(first_replicas) else {
            return Err(Failure::Failed(format!("--route: {endpoint} reports no live replica for some keys")));
        };
        Ok(Self { cluster_id: ring.cluster_id, targets: nodes::resolve(&endpoints).await?, partitions, first_replicas })
    }

    /// Returns an index in `targets`.
    pub(crate) fn target_of(&self, bucket: &str, key: &[u8]) -> usize {
        self.first_replicas[usize::from(self.partitions.partition_of(Token::of(bucket.as_bytes(), key)).0)]
    }
}
