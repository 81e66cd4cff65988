//! The small JSON files in the data directory in which a node remembers its cluster.
//!
//! [`Files`] reads them when the node starts. It then moves to the thread of a [`FileWriter`], where the membership
//! task's writes run. Each file is replaced atomically, but the process can end between two files. So the order of the
//! writes matters, and the functions that read the files complete or ignore a change that was cut short.
//!
//! The directory also has a *format* number, and a release refuses to start on a format that it does not know. That
//! prevents a downgrade after an upgrade:
//!
//! 1. Before the cluster version rises, each member *pledges* to run no earlier release (G18). The node raises the
//!    format, and then stores the pledge with its votes on the topology.
//! 2. If the upgrade is abandoned, the node stores its votes without the pledge, and then lowers the format (G20).
//!
//! In both steps, a crash in between leaves the format too high, never too low, and the next start lowers it.
//!
//! An `AcceptorState` is what a voter stores for Paxos: the latest decided value (`known`), and its votes on the next
//! one. Its flag `lacks_votes` says that earlier votes may have been lost, so that the node has to abstain.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rondo_gossip::bootstrap::Admission;
use rondo_gossip::catalogue::{AmendedTable, Edition, FullEdition};
use rondo_gossip::decisions::{AcceptorState, Decided};
use rondo_gossip::{BootstrapRecord, BootstrapState, Entry, NodeInfo};
use rondo_ring::{ClusterVersion, Epoch, NodeId, Topology};
use rondo_storage::store::{DataDirectory, DirectoryError, SEEDS_FILE};
use rustix::fs::{Mode, chmod, stat};
use tokio::sync::mpsc;

use crate::catalogue::amendments::Amendments;

/// The bootstrap state: whether this node belongs to a cluster, and how that cluster began.
pub(crate) const BOOTSTRAP_FILE: &str = "cluster.json";
/// The latest decided topology that this node knows, and its votes on the next one.
const TOPOLOGY: &str = "topology.json";
/// The epoch that `Files::installed` returns.
const INSTALLED: &str = "installed.json";
/// The cluster version at which an operator holds an upgrade.
const UPGRADE_HOLD: &str = "upgrade.json";
/// The members' records, which have their addresses.
pub(crate) const MEMBERS: &str = "members.json";
/// The bucket properties and access tokens of a cluster that has no catalogue yet.
const REGISTRY: &str = "buckets.json";
/// The three parts of a [`StoredCatalogue`].
const CATALOGUE: &str = "catalogue.json";
const CATALOGUE_BASE: &str = "catalogue-base.json";
const AMENDMENTS: &str = "catalogue-amendments.json";
/// The addresses on which this process listens.
const ADDRESSES: &str = "addresses.json";

/// The cluster's files in a data directory.
pub(crate) struct Files {
    directory: Arc<DataDirectory>,
    /// The bootstrap state on disk. Most steps of the state machine do not change it, and then nothing is written.
    ///
    /// It is `Free` without a cluster, `Accepted` once this node has made or accepted a proposal to form one, and
    /// `Formed` once it is a member.
    bootstrap_state: BootstrapState,
    /// The topology and this node's votes on disk. `None` if the node has never voted.
    topology: Option<AcceptorState<Topology>>,
    /// The format of the directory. `None` after a failed write, which may or may not have changed it.
    format: Option<u32>,
}

/// The catalogue as this node stores it.
///
/// It can be large, and every vote rewrites a file. So it is split into a *base* with all entries as of some earlier
/// edition, which is rarely written, and a small *edition* with the changes since that base.
#[derive(Clone)]
pub(crate) struct StoredCatalogue {
    /// The latest decided edition that this node knows, and its votes on the next one.
    pub(crate) votes: AcceptorState<Edition>,
    /// The base to which that edition's changes apply.
    pub(crate) base: Arc<FullEdition>,
    /// Entries that this node applies on top of the decided ones. If voters that were restored from old disks have
    /// forgotten the revocation of a token, for example, this keeps it revoked (G25).
    pub(crate) amendments: Amendments,
}

impl StoredCatalogue {
    /// The entries in force: the base, with the edition's changes and then the amendments applied.
    pub(crate) fn entries(&self) -> AmendedTable<'_> {
        AmendedTable(self.votes.known.table(&self.base), &self.amendments)
    }
}

/// The addresses on which this process listens, for scripts that start it with port 0.
#[derive(serde::Serialize)]
struct Addresses {
    client_addr: String,
    peer_addr: String,
}

/// The bootstrap state in a form that only the first release (commit 167efcc) wrote, for a node that takes the place of
/// a lost member.
#[derive(serde::Serialize, serde::Deserialize)]
enum EarlierBootstrap {
    /// The node is a member once its directory has taken on the id `node`, which belonged to the lost member.
    Claimed {
        #[serde(rename = "founding")]
        bootstrap_record: Box<BootstrapRecord>,
        node: NodeId,
    },
}

/// Reads the bootstrap state, in its present form or as an [`EarlierBootstrap`].
pub(crate) fn read_bootstrap(directory: &DataDirectory) -> Result<BootstrapState, DirectoryError> {
    let damaged = match directory.get_record(BOOTSTRAP_FILE) {
        Ok(state) => return Ok(state.unwrap_or_default()),
        Err(damaged @ DirectoryError::Damaged { .. }) => damaged,
        Err(error) => return Err(error),
    };

    // A file in the earlier form looks damaged.
    let Ok(Some(EarlierBootstrap::Claimed { bootstrap_record, node })) = directory.get_record(BOOTSTRAP_FILE) else {
        return Err(damaged);
    };
    if node == directory.node() { Ok(BootstrapState::Formed(bootstrap_record)) } else { Ok(BootstrapState::Free) }
}

/// Reads the topology and this node's votes.
fn read_topology(
    directory: &DataDirectory,
    bootstrap_state: &BootstrapState,
) -> Result<Option<AcceptorState<Topology>>, DirectoryError> {
    let read = directory.get_record(TOPOLOGY);

    // If a node without a cluster has the file, an earlier process ended before it had finished joining.
    let bootstrap_record = match bootstrap_state {
        BootstrapState::Formed(bootstrap_record) => bootstrap_record,
        BootstrapState::Free | BootstrapState::Accepted(_) => return Ok(None),
    };

    match read {
        // The other members know the present topology, but this node's votes are lost.
        Err(error @ DirectoryError::Damaged { .. }) => {
            tracing::error!(%error, "this node starts from the cluster's initial topology, and does not vote");
            let initial = bootstrap_record.topology().map_err(|_| error)?;
            Ok(Some(AcceptorState { lacks_votes: true, ..AcceptorState::new(initial) }))
        }
        read => read,
    }
}

impl Files {
    /// Reads the bootstrap state and the topology.
    ///
    /// A directory is *bound* to a cluster once `DataDirectory::join` has recorded the cluster's id in it. A bound
    /// directory that has lost its bootstrap record is refused. The node would otherwise take part in bootstrapping
    /// another cluster.
    pub(crate) fn open(directory: Arc<DataDirectory>) -> Result<Self, DirectoryError> {
        let bootstrap_state = read_bootstrap(&directory)?;
        let bound_cluster = directory.cluster();
        if let BootstrapState::Formed(bootstrap_record) = &bootstrap_state {
            // This repeats the last write of `save_bootstrap`, in case the process ended just before it.
            directory.join(bootstrap_record.cluster)?;
        } else if let Some(cluster) = bound_cluster {
            let reason = format!("it does not name the cluster {cluster:032x}, which the data directory belongs to");
            return Err(DirectoryError::Damaged { path: directory.path().join(BOOTSTRAP_FILE), reason });
        }

        let topology = read_topology(&directory, &bootstrap_state)?;
        let format = Some(directory.format()?);
        let mut files = Self { directory, bootstrap_state, topology, format };

        // The process may have ended between changing the format and changing the topology.
        files.lower_format()?;
        Ok(files)
    }

    /// Locks out the releases that do not support this cluster version. Must be called before anything of that version
    /// is stored.
    fn raise_format(&mut self, version: ClusterVersion) -> Result<(), DirectoryError> {
        let current = match self.format {
            Some(format) => format,
            None => self.directory.format()?,
        };
        self.set_format(current.max(version.directory_format()))
    }

    /// Sets the format to what the stored topology and votes need. After a pledge has ended without an upgrade, this
    /// lets earlier releases run again (G20).
    fn lower_format(&mut self) -> Result<(), DirectoryError> {
        let Some(votes) = &self.topology else { return Ok(()) };

        // Votes that may be incomplete do not show that the pledge has ended.
        if votes.lacks_votes {
            return Ok(());
        }
        // `version_needed` is the highest cluster version of the decided topology, an accepted one, and the pledge.
        self.set_format(votes.version_needed().directory_format())
    }

    fn set_format(&mut self, format: u32) -> Result<(), DirectoryError> {
        if self.format == Some(format) {
            return Ok(());
        }

        // If the write fails, the format on disk is unknown.
        self.format = None;
        self.directory.set_format(format)?;
        self.format = Some(format);
        Ok(())
    }

    /// The highest version at which an operator has held the cluster.
    pub(crate) fn upgrade_hold(&self) -> Result<Option<ClusterVersion>, DirectoryError> {
        Ok(self.directory.get_record(UPGRADE_HOLD)?.flatten())
    }

    /// Stores the upgrade hold durably, in a file that earlier releases ignore.
    pub(crate) fn save_upgrade_hold(&self, held: Option<ClusterVersion>) -> Result<(), DirectoryError> {
        self.directory.put_record(UPGRADE_HOLD, &held)
    }

    /// The bootstrap state on disk.
    pub(crate) fn bootstrap_state(&self) -> &BootstrapState {
        &self.bootstrap_state
    }

    /// Stores the bootstrap state durably. Binds the directory to the cluster once it is formed.
    pub(crate) fn save_bootstrap(&mut self, state: &BootstrapState) -> Result<(), DirectoryError> {
        if *state == self.bootstrap_state {
            return Ok(());
        }

        if let BootstrapState::Accepted(bootstrap_record) | BootstrapState::Formed(bootstrap_record) = state {
            self.raise_format(bootstrap_record.version)?;
        }

        // The state is stored before the directory is bound. In the other order:
        // 1. The node that proposed the cluster binds its directory, and is killed.
        // 2. It restarts, finds its proposal uncommitted, and withdraws it.
        // 3. It bootstraps another cluster, which its directory refuses.
        self.directory.put_record(BOOTSTRAP_FILE, state)?;
        if let BootstrapState::Formed(bootstrap_record) = state {
            self.directory.join(bootstrap_record.cluster)?;
        }

        self.bootstrap_state = state.clone();
        Ok(())
    }

    /// The latest decided topology that this node knows, and its votes on the next one.
    pub(crate) fn topology(&self) -> Option<&AcceptorState<Topology>> {
        self.topology.as_ref()
    }

    /// Stores the topology and the votes durably.
    pub(crate) fn save_topology(&mut self, state: &AcceptorState<Topology>) -> Result<(), DirectoryError> {
        if self.topology.as_ref() != Some(state) {
            self.raise_format(state.version_needed())?;
            self.directory.put_record(TOPOLOGY, state)?;
            self.topology = Some(state.clone());

            // This lets the simulator see what was stored.
            rondo_simulation::tell(|| state.clone());
        }

        self.lower_format()
    }

    /// Stores what a new member was told about its cluster, durably. The node becomes a member only with the call of
    /// `save_bootstrap` that follows.
    pub(crate) fn save_admission(&mut self, admission: &Admission) -> Result<(), DirectoryError> {
        self.save_members(&admission.members)?;
        self.save_topology(&AcceptorState::new(admission.topology.clone()))
    }

    /// The epoch of the last topology for which this node has cleared the partitions that it was about to receive.
    ///
    /// A node removes any leftover rows of a partition before it receives it. It must not do so again after a restart,
    /// because by then it may have acknowledged writes there.
    pub(crate) fn installed(&self) -> Result<Epoch, DirectoryError> {
        Ok(self.directory.get_record(INSTALLED)?.unwrap_or_default())
    }

    /// Stores the epoch that [`installed`](Self::installed) returns, durably.
    pub(crate) fn save_installed(&self, epoch: Epoch) -> Result<(), DirectoryError> {
        self.directory.put_record(INSTALLED, &epoch)
    }

    /// Notes durably that this node is no longer a member. The next start begins as a new node, which looks for the
    /// cluster at these addresses.
    pub(crate) fn leave(&self, members: &[String]) -> Result<(), DirectoryError> {
        self.directory.put_record(SEEDS_FILE, &members)?;
        self.directory.leave()
    }

    /// Notes that other nodes have all data of this one. See [`DataDirectory::note_handed_over`].
    ///
    /// A node that leaves moves its data aside into a folder. With this note, that folder does not replace the folder
    /// of an earlier departure, which may have the only copies of some writes.
    pub(crate) fn note_handed_over(&self) -> Result<(), DirectoryError> {
        self.directory.note_handed_over()
    }

    /// The addresses of the cluster to which this directory belonged before its node left or was removed.
    pub(crate) fn former_cluster(&self) -> Result<Vec<String>, DirectoryError> {
        Ok(self.directory.get_record(SEEDS_FILE)?.unwrap_or_default())
    }

    /// Reads the last known records of the members.
    pub(crate) fn members(&self) -> Result<Vec<NodeInfo>, DirectoryError> {
        Ok(self.directory.get_record(MEMBERS)?.unwrap_or_default())
    }

    /// Stores the members' records durably.
    pub(crate) fn save_members(&self, members: &[NodeInfo]) -> Result<(), DirectoryError> {
        self.directory.put_record(MEMBERS, &members)
    }

    /// Reads the catalogue. `None` if this node has never had one.
    pub(crate) fn catalogue(&self) -> Result<Option<StoredCatalogue>, DirectoryError> {
        let votes: Option<AcceptorState<Edition>> = self.directory.get_record(CATALOGUE)?;
        let base_file: Option<(AcceptorState<Edition>, FullEdition)> = self.directory.get_record(CATALOGUE_BASE)?;

        // A new base is written first, together with a copy of the votes, and the file of the votes second. So the base
        // file alone is a consistent state.
        let (votes, base) = match (votes, base_file) {
            (None, None) => return Ok(None),
            // No base is stored while it is empty.
            (Some(votes), None) => (votes, FullEdition::default()),
            // The file of the votes is missing, and may have had later ones.
            (None, Some((base_votes, base))) => (AcceptorState { lacks_votes: true, ..base_votes }, base),
            // The process ended after it had written a new base, and before it wrote the votes.
            (Some(votes), Some((base_votes, base))) if votes.known.epoch() < base_votes.known.epoch() => {
                (base_votes, base)
            }
            (Some(votes), Some((_, base))) => (votes, base),
        };
        // An edition names its base, and is useless with any other.
        if !votes.known.rests_on(&base) {
            let reason = format!("it is missing, or older than {CATALOGUE}");
            return Err(DirectoryError::Damaged { path: self.directory.path().join(CATALOGUE_BASE), reason });
        }

        let amendments = self.directory.get_record(AMENDMENTS)?.unwrap_or_default();
        Ok(Some(StoredCatalogue { votes, base: Arc::new(base), amendments }))
    }

    /// Stores the amendments durably. They must be stored before the edition that needs them.
    pub(crate) fn save_amendments(&self, amendments: &Amendments) -> Result<(), DirectoryError> {
        self.directory.put_record(AMENDMENTS, amendments)
    }

    /// Stores a new base durably, together with the first votes that need it.
    pub(crate) fn save_catalogue_base(&self, state: &StoredCatalogue) -> Result<(), DirectoryError> {
        self.directory.put_record(CATALOGUE_BASE, &(&state.votes, &*state.base))
    }

    /// Stores the edition and the votes durably. Their base must be stored already.
    pub(crate) fn save_catalogue_votes(&self, state: &StoredCatalogue) -> Result<(), DirectoryError> {
        self.directory.put_record(CATALOGUE, &state.votes)
    }

    /// Reads the registry of bucket properties.
    pub(crate) fn registry(&self) -> Result<Vec<Entry>, DirectoryError> {
        Ok(self.directory.get_record(REGISTRY)?.unwrap_or_default())
    }

    /// Stores the registry durably.
    pub(crate) fn save_registry(&self, entries: &[&Entry]) -> Result<(), DirectoryError> {
        self.directory.put_record(REGISTRY, &entries)
    }
}

/// Accesses the files on a thread of its own, so that a disk that hangs blocks only that thread.
pub(crate) struct FileWriter {
    jobs: mpsc::UnboundedSender<Job>,
}

type Job = Box<dyn FnOnce(&mut Files) + Send>;

impl FileWriter {
    /// Starts the thread. It ends after the writer is dropped and the submitted jobs are done.
    pub(crate) fn start(mut files: Files) -> io::Result<Self> {
        let (jobs, mut submitted) = mpsc::unbounded_channel::<Job>();
        rondo_host::Thread::new()?.run("files", async move {
            while let Some(job) = submitted.recv().await {
                rondo_host::before_file().await;
                job(&mut files);
            }
        })?;
        Ok(Self { jobs })
    }

    /// Runs a job after the ones submitted before. Does not wait.
    pub(crate) fn run(&self, job: impl FnOnce(&mut Files) + Send + 'static) {
        // Sending fails only when the process ends.
        let _ = self.jobs.send(Box::new(job));
    }
}

/// Removes the permissions of other users from the data directory. An operator or an earlier release may have created
/// it with such permissions. Failures are ignored.
pub(crate) fn close_to_others(directory: &DataDirectory) {
    if remove_permissions_of_others(directory.path()).is_ok() {
        return;
    }

    // The top directory of a volume may belong to root. The node can still protect what it has put there.
    let Ok(entries) = std::fs::read_dir(directory.path()) else { return };
    for entry in entries.flatten() {
        let _ = remove_permissions_of_others(&entry.path());
    }
}

fn remove_permissions_of_others(path: &Path) -> rustix::io::Result<()> {
    let mode = Mode::from_raw_mode(stat(path)?.st_mode);
    chmod(path, mode - Mode::RWXO)
}

/// Writes the addresses on which this process listens: plain JSON, for scripts.
pub(crate) fn publish_addresses(
    directory: &DataDirectory,
    client: std::net::SocketAddr,
    peer: std::net::SocketAddr,
) -> Result<(), DirectoryError> {
    let addresses = Addresses { client_addr: client.to_string(), peer_addr: peer.to_string() };
    let text = serde_json::to_vec(&addresses).expect("invariant: two strings can be encoded as JSON");
    directory.publish(ADDRESSES, &text)
}

#[cfg(test)]
mod tests {
    use rondo_gossip::decisions::Ballot;
    use rondo_ring::{Layout, Member, PartitionCount, ReplicationFactor};

    use super::*;

    fn formed(cluster: u128, directory: &DataDirectory) -> BootstrapState {
        let member = Member { id: directory.node(), zone: "z".into(), weight: 1 };
        let (partitions, n) = (PartitionCount::new(16).unwrap(), ReplicationFactor::new(1).unwrap());
        let layout = Layout::bootstrap(vec![member], partitions, n).unwrap();
        let (proposer, version) = (directory.node(), ClusterVersion::FIRST);
        BootstrapState::Formed(Box::new(BootstrapRecord { cluster, proposer, members: Vec::new(), layout, version }))
    }

    #[test]
    fn a_bootstrap_cut_short_between_its_two_files_is_completed() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Arc::new(DataDirectory::open(dir.path()).unwrap());
        let state = formed(7, &directory);
        directory.put_record(BOOTSTRAP_FILE, &state).unwrap();
        assert_eq!(Files::open(directory.clone()).unwrap().bootstrap_state(), &state);
        assert_eq!(directory.cluster(), Some(7));
    }

    #[test]
    fn votes_come_back_and_an_older_directory_has_none() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Arc::new(DataDirectory::open(dir.path()).unwrap());
        let state = formed(7, &directory);
        let BootstrapState::Formed(bootstrap_record) = state.clone() else { unreachable!() };
        let mut files = Files::open(directory.clone()).unwrap();
        files.save_bootstrap(&state).unwrap();
        assert_eq!(files.topology(), None);
        let known = Topology::fixed(Arc::new(bootstrap_record.layout));
        let ballot = Ballot { round: 3, node: NodeId(u128::MAX) };
        let accepted = known.renewed().map(|next| (ballot, next));
        let state = AcceptorState { promised: ballot, accepted, lacks_votes: true, ..AcceptorState::new(known) };
        files.save_topology(&state).unwrap();
        assert_eq!(Files::open(directory).unwrap().topology(), Some(&state));
    }

    /// G18, G20.
    #[test]
    fn earlier_releases_are_locked_out_as_long_as_a_pledge_lasts() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Arc::new(DataDirectory::open(dir.path()).unwrap());
        let state = formed(7, &directory);
        let BootstrapState::Formed(bootstrap_record) = state.clone() else { unreachable!() };
        Files::open(directory.clone()).unwrap().save_bootstrap(&state).unwrap();
        let free = AcceptorState::new(Topology::fixed(Arc::new(bootstrap_record.layout)));
        let pledged = AcceptorState { pledge: Some(ClusterVersion::UPGRADES), ..free.clone() };
        let incomplete = AcceptorState { lacks_votes: true, ..free.clone() };
        for (state, format) in [(&free, 1), (&pledged, 2), (&incomplete, 2), (&free, 1)] {
            Files::open(directory.clone()).unwrap().save_topology(state).unwrap();
            assert_eq!(directory.format().unwrap(), format);
        }
        // The process ends before the pledge is stored.
        directory.set_format(2).unwrap();
        Files::open(directory.clone()).unwrap();
        assert_eq!(directory.format().unwrap(), 1);
    }

    /// A process can end after it has stored the topology and before it has become a member.
    #[test]
    fn a_topology_without_a_cluster_is_none() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Arc::new(DataDirectory::open(dir.path()).unwrap());
        let state = formed(7, &directory);
        let BootstrapState::Formed(bootstrap_record) = state.clone() else { unreachable!() };
        let topology = Topology::fixed(Arc::new(bootstrap_record.layout.clone()));
        let admission =
            Admission { bootstrap_record: *bootstrap_record, topology: topology.clone(), members: Vec::new() };
        let mut files = Files::open(directory.clone()).unwrap();
        files.save_admission(&admission).unwrap();
        assert_eq!(Files::open(directory.clone()).unwrap().topology(), None);
        files.save_bootstrap(&state).unwrap();
        assert_eq!(Files::open(directory).unwrap().topology().unwrap().known, topology);
    }

    #[test]
    fn a_directory_that_forgot_its_cluster_or_has_another_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Arc::new(DataDirectory::open(dir.path()).unwrap());
        let mut files = Files::open(directory.clone()).unwrap();
        files.save_bootstrap(&formed(7, &directory)).unwrap();
        directory.put_record(BOOTSTRAP_FILE, &BootstrapState::Free).unwrap();
        assert!(matches!(Files::open(directory.clone()), Err(DirectoryError::Damaged { .. })));
        directory.put_record(BOOTSTRAP_FILE, &formed(8, &directory)).unwrap();
        assert!(matches!(Files::open(directory), Err(DirectoryError::Foreign { here: 7, asked: 8, .. })));
    }
}
