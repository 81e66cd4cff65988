//! `rondo fork`: makes copies of data directories a cluster of their own.

use std::error::Error;
use std::path::Path;

use rondo_gossip::{BootstrapState, NodeInfo};
use rondo_storage::store::{DataDirectory, SEEDS_FILE};
use xxhash_rust::xxh3::xxh3_128;

use crate::background::backup;
use crate::membership::files::{BOOTSTRAP_FILE, MEMBERS, read_bootstrap};

/// The address of a member that has not started since the fork. No connection to port 0 succeeds.
pub(crate) const NOWHERE: &str = "127.0.0.1:0";

/// Binds a directory that no node uses to another cluster, and removes the addresses of the members. Returns the cluster's id.
///
/// The id depends only on the founding and on `name`. So copies on different machines get the same, and a call can be repeated.
pub fn fork(name: &str, path: &Path) -> Result<u128, Box<dyn Error>> {
    let no_member = || format!("{} is not the data directory of a member", path.display()).into();
    if !path.join(BOOTSTRAP_FILE).exists() {
        return Err(no_member());
    }
    if !path.join("FORMAT").exists() {
        let path = path.display();
        return Err(
            format!("{path} was set aside, and no node can start on it: use `rondo restore --disks {path}`").into()
        );
    }
    let directory = DataDirectory::open(path)?;
    let BootstrapState::Formed(mut bootstrap_record) = read_bootstrap(&directory)? else { return Err(no_member()) };
    let cluster = xxh3_128(&[&bootstrap_record.proposer.0.to_le_bytes(), name.as_bytes()].concat());
    if bootstrap_record.cluster == cluster {
        return Ok(cluster);
    }
    // From the first of these writes to the last, the files name different clusters, and no node starts with them.
    directory.rebind(cluster)?;
    let mut members: Vec<NodeInfo> = directory.get_record(MEMBERS)?.unwrap_or_default();
    for info in members.iter_mut().chain(&mut bootstrap_record.members) {
        (info.peer_addr, info.client_addr, info.peer_socket) = (NOWHERE.into(), NOWHERE.into(), None);
    }
    directory.put_record(MEMBERS, &members)?;
    directory.put_record(SEEDS_FILE, &Vec::<String>::new())?;
    // The backups of the original are none of the fork.
    if path.join(backup::FILE).exists() {
        std::fs::remove_file(path.join(backup::FILE))?;
    }
    bootstrap_record.cluster = cluster;
    directory.put_record(BOOTSTRAP_FILE, &BootstrapState::Formed(bootstrap_record))?;
    Ok(cluster)
}
