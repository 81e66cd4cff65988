//! Compares three nodes with three servers each of etcd, NATS JetStream and Valkey.

mod choice;
pub(crate) mod etcd;
mod hot_key;
pub(crate) mod load;
mod nats;
mod requests;
mod sustained;
pub(crate) mod table;
mod transfers;
mod valkey;

use tempfile::TempDir;

use crate::process::Cluster;
use crate::{Result, Sizes};
use choice::{Choice, System};
use load::Servers;
use requests::Peer;

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    let choice = Choice::from_environment(sizes)?;
    let mut parts = Vec::new();
    if !choice.requests.is_empty() || !choice.transfers.is_empty() {
        parts.extend(in_alternating_runs(sizes, &choice)?);
    }
    if choice.has_hot_key {
        parts.push(hot_key::run(sizes)?);
    }
    if choice.has_sustained {
        parts.push(sustained::run(sizes, &choice)?);
    }
    Ok(parts.join("\n\n"))
}

/// Measures the rows for which the servers of all systems run at once. Returns their tables, and the versions.
fn in_alternating_runs(sizes: &Sizes, choice: &Choice) -> Result<Vec<String>> {
    let (directory, has_requests) = (directory(sizes)?, !choice.requests.is_empty());
    let cluster = choice.has(System::Rondo).then(|| Cluster::start(sizes, 3)).transpose()?;
    let preloaded = Sizes { keys: if has_requests { sizes.keys } else { 0 }, ..sizes.clone() };
    let etcd =
        choice.has(System::Etcd).then(|| Servers::<etcd::Etcd>::start(&preloaded, directory.path())).transpose()?;
    let is_asked = |system| has_requests && choice.has(system);
    let nats = is_asked(System::Nats).then(|| Servers::<nats::Nats>::start(sizes, directory.path())).transpose()?;
    let valkey =
        is_asked(System::Valkey).then(|| Servers::<valkey::Valkey>::start(sizes, directory.path())).transpose()?;
    let mut peers = Vec::from_iter(etcd.as_ref().map(|etcd| Peer::new(System::Etcd, etcd, sizes)));
    peers.extend(nats.as_ref().map(|nats| Peer::new(System::Nats, nats, sizes)));
    peers.extend(valkey.as_ref().map(|valkey| Peer::new(System::Valkey, valkey, sizes)));

    let mut parts = Vec::new();
    if has_requests {
        parts.push(requests::run(sizes, cluster.as_ref(), &peers, &choice.requests)?);
    }
    if !choice.transfers.is_empty() {
        parts.push(transfers::run(sizes, cluster.as_ref(), etcd.as_ref(), &choice.transfers)?);
    }
    if !peers.is_empty() {
        parts.push(Vec::from_iter(peers.iter().map(|peer| peer.version)).join("\n"));
    }
    Ok(parts)
}

/// Makes a directory for the data of other systems. It must outlive their servers.
fn directory(sizes: &Sizes) -> Result<TempDir> {
    Ok(tempfile::Builder::new().prefix("rondo-bench-").tempdir_in(&sizes.directory)?)
}
