//! `rondo fork`, which turns copies of a cluster's data directories into a separate cluster.
//!
//! A copy still has the cluster id and the member addresses of the original, so a node that started on it would contact
//! the original cluster. The operator therefore runs [`fork`] on each copy first, with the same name for all of them.
//!
//! The *bootstrap record* is the file that describes how the cluster was formed: its id, the node that proposed it, and
//! its first members. The directory also stores the cluster id by itself (`rebind`), and a fork changes both.

use std::error::Error;
use std::path::Path;

use rondo_gossip::{BootstrapState, NodeInfo};
use rondo_storage::store::{DataDirectory, SEEDS_FILE};
use xxhash_rust::xxh3::xxh3_128;

use crate::background::backup;
use crate::membership::files::{BOOTSTRAP_FILE, MEMBERS, read_bootstrap};

/// The address of a member that has not started since the fork. No connection to port 0 succeeds.
pub(crate) const NOWHERE: &str = "127.0.0.1:0";

/// Binds a directory that no node uses to another cluster, and removes the members' addresses. Returns the id of the
/// new cluster.
///
/// The id depends only on the bootstrap record and on `name`. So copies on different machines get the same id, and a
/// call can be repeated.
pub fn fork(name: &str, path: &Path) -> Result<u128, Box<dyn Error>> {
    let not_a_member = || format!("{} is not the data directory of a member", path.display()).into();
    if !path.join(BOOTSTRAP_FILE).exists() {
        return Err(not_a_member());
    }

    // A node that was removed from its cluster sets its old data aside in a folder. Such a folder has no `FORMAT` file.
    if !path.join("FORMAT").exists() {
        let path = path.display();
        let message = format!("{path} was set aside, and no node can start on it: use `rondo restore --disks {path}`");
        return Err(message.into());
    }

    let directory = DataDirectory::open(path)?;
    let BootstrapState::Formed(mut bootstrap_record) = read_bootstrap(&directory)? else { return Err(not_a_member()) };

    let proposer = bootstrap_record.proposer.0.to_le_bytes();
    let cluster = xxh3_128(&[&proposer, name.as_bytes()].concat());
    let is_already_forked = bootstrap_record.cluster == cluster;
    if is_already_forked {
        return Ok(cluster);
    }

    // From this write until the last one, the directory and its bootstrap record name different clusters. So no node
    // starts on a fork that was cut short.
    directory.rebind(cluster)?;

    let mut members: Vec<NodeInfo> = directory.get_record(MEMBERS)?.unwrap_or_default();
    remove_addresses(&mut members);
    directory.put_record(MEMBERS, &members)?;
    directory.put_record(SEEDS_FILE, &Vec::<String>::new())?;

    // The backups of the original cluster are not backups of the fork.
    let backup_file = path.join(backup::FILE);
    if backup_file.exists() {
        std::fs::remove_file(backup_file)?;
    }

    remove_addresses(&mut bootstrap_record.members);
    bootstrap_record.cluster = cluster;
    directory.put_record(BOOTSTRAP_FILE, &BootstrapState::Formed(bootstrap_record))?;
    Ok(cluster)
}

fn remove_addresses(members: &mut [NodeInfo]) {
    for member in members {
        member.peer_addr = NOWHERE.into();
        member.client_addr = NOWHERE.into();
        member.peer_socket = None;
    }
}
