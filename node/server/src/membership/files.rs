//! What the node must remember of its cluster, in small files of the data directory.

use std::io;
use std::sync::Arc;

use rondo_gossip::bootstrap::Admission;
use rondo_gossip::catalogue::{Amended, Base, Edition};
use rondo_gossip::decisions::{AcceptorState, Decided};
use rondo_gossip::{BootstrapRecord, BootstrapState, Entry, NodeInfo};
use rondo_ring::{ClusterVersion, Epoch, NodeId, Topology};
use rondo_storage::store::{DataDirectory, DirectoryError, SEEDS_FILE};
use tokio::sync::mpsc;

use crate::catalogue::amendments::Amendments;

pub(crate) const BOOTSTRAP_FILE: &str = "cluster.json";
const TOPOLOGY: &str = "topology.json";
const INSTALLED: &str = "installed.json";
const HELD: &str = "upgrade.json";
pub(crate) const MEMBERS: &str = "members.json";
const REGISTRY: &str = "buckets.json";
const CATALOGUE: &str = "catalogue.json";
const CATALOGUE_BASE: &str = "catalogue-base.json";
const AMENDMENTS: &str = "catalogue-amendments.json";
const ADDRESSES: &str = "addresses.json";

/// The cluster's files in a data directory.
pub(crate) struct Files {
    directory: Arc<DataDirectory>,
    /// The founding state on disk. Most steps of the state machine do not change it, and then nothing is written.
    bootstrap_record: BootstrapState,
    /// The topology and this node's votes on disk. `None` if the node has never voted.
    topology: Option<AcceptorState<Topology>>,
    /// The format of the directory. `None` after a failed write, which may have changed it.
    format: Option<u32>,
}

/// The latest edition of the catalogue that this node knows, with its base, and the votes on the next one.
#[derive(Clone)]
pub(crate) struct StoredCatalogue {
    pub(crate) votes: AcceptorState<Edition>,
    pub(crate) base: Arc<Base>,
    pub(crate) amendments: Amendments,
}

impl StoredCatalogue {
    /// The entries that this node puts into force.
    pub(crate) fn entries(&self) -> Amended<'_> {
        Amended(self.votes.known.table(&self.base), &self.amendments)
    }
}

/// The addresses on which this process listens, for scripts that start it with port 0.
#[derive(serde::Serialize)]
struct Addresses {
    client_addr: String,
    peer_addr: String,
}

/// The founding state that release 167efcc has stored for a node that took the place of a lost member.
#[derive(serde::Serialize, serde::Deserialize)]
enum EarlierBootstrap {
    /// The place is taken once `node.json` has the id `node`.
    Claimed {
        #[serde(rename = "founding")]
        bootstrap_record: Box<BootstrapRecord>,
        node: NodeId,
    },
}

pub(crate) fn read_bootstrap(directory: &DataDirectory) -> Result<BootstrapState, DirectoryError> {
    match directory.get_record(BOOTSTRAP_FILE) {
        Err(damaged @ DirectoryError::Damaged { .. }) => {
            let Ok(Some(EarlierBootstrap::Claimed { bootstrap_record, node })) = directory.get_record(BOOTSTRAP_FILE)
            else {
                return Err(damaged);
            };
            Ok(if node == directory.node() { BootstrapState::Formed(bootstrap_record) } else { BootstrapState::Free })
        }
        read => Ok(read?.unwrap_or_default()),
    }
}

impl Files {
    /// Reads the files. A directory that is bound to a cluster but has lost the record of its founding is refused. It
    /// would otherwise take part in founding another cluster.
    pub(crate) fn open(directory: Arc<DataDirectory>) -> Result<Self, DirectoryError> {
        let bootstrap_record = read_bootstrap(&directory)?;
        match (&bootstrap_record, directory.cluster()) {
            // Repeats the second step of `save_bootstrap`, in case the process ended between the two.
            (BootstrapState::Formed(bootstrap_record), _) => directory.join(bootstrap_record.cluster)?,
            (_, Some(cluster)) => {
                let reason =
                    format!("it does not name the cluster {cluster:032x}, which the data directory belongs to");
                return Err(DirectoryError::Damaged { path: directory.path().join(BOOTSTRAP_FILE), reason });
            }
            (_, None) => {}
        }
        let topology = match (directory.get_record(TOPOLOGY), &bootstrap_record) {
            // The other members know the present topology, but this node's votes are lost.
            (Err(error @ DirectoryError::Damaged { .. }), BootstrapState::Formed(bootstrap_record)) => {
                tracing::error!(%error, "this node starts from the cluster's initial topology, and does not vote");
                let known = bootstrap_record.topology().map_err(|_| error)?;
                Some(AcceptorState { lacks_votes: true, ..AcceptorState::new(known) })
            }
            // The process ended before this node had joined the cluster of this topology.
            (_, BootstrapState::Free | BootstrapState::Accepted(_)) => None,
            (read, _) => read?,
        };
        let mut files = Self { format: Some(directory.format()?), directory, bootstrap_record, topology };
        // The process may have ended between a change of the format and that of the topology.
        files.lower_format()?;
        Ok(files)
    }

    /// Locks out the releases that do not know this version. It comes before anything of that version is stored.
    fn raise_format(&mut self, version: ClusterVersion) -> Result<(), DirectoryError> {
        let format = self.format.map_or_else(|| self.directory.format(), Ok)?;
        self.set_format(format.max(version.directory_format()))
    }

    /// Opens the way back after a pledge has ended (G20). A state that may be incomplete does not show that.
    fn lower_format(&mut self) -> Result<(), DirectoryError> {
        let needed = self.topology.as_ref().filter(|state| !state.lacks_votes).map(AcceptorState::version_needed);
        needed.map_or(Ok(()), |version| self.set_format(version.directory_format()))
    }

    fn set_format(&mut self, format: u32) -> Result<(), DirectoryError> {
        if self.format.take() != Some(format) {
            self.directory.set_format(format)?;
        }
        self.format = Some(format);
        Ok(())
    }

    /// The highest version at which an operator has held the cluster.
    pub(crate) fn held(&self) -> Result<Option<ClusterVersion>, DirectoryError> {
        Ok(self.directory.get_record(HELD)?.flatten())
    }

    /// Stores that version durably, in a file that earlier releases ignore.
    pub(crate) fn save_held(&self, held: Option<ClusterVersion>) -> Result<(), DirectoryError> {
        self.directory.put_record(HELD, &held)
    }

    /// The founding state on disk.
    pub(crate) fn bootstrap_record(&self) -> &BootstrapState {
        &self.bootstrap_record
    }

    /// Stores the founding state durably. Binds the directory to the cluster once it is formed.
    pub(crate) fn save_bootstrap(&mut self, state: &BootstrapState) -> Result<(), DirectoryError> {
        if *state == self.bootstrap_record {
            return Ok(());
        }
        if let BootstrapState::Accepted(bootstrap_record) | BootstrapState::Formed(bootstrap_record) = state {
            self.raise_format(bootstrap_record.version)?;
        }
        // The order matters. If the directory were bound first and the process then killed, a proposer would restart,
        // withdraw its proposal, and found a cluster that its directory refuses.
        self.directory.put_record(BOOTSTRAP_FILE, state)?;
        if let BootstrapState::Formed(bootstrap_record) = state {
            self.directory.join(bootstrap_record.cluster)?;
        }
        self.bootstrap_record = state.clone();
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
            rondo_simulation::tell(|| state.clone());
        }
        self.lower_format()
    }

    /// Stores what a new member was told of its cluster, durably. `save_bootstrap` comes next, and makes it a member.
    pub(crate) fn save_admission(&mut self, admission: &Admission) -> Result<(), DirectoryError> {
        self.save_members(&admission.members)?;
        self.save_topology(&AcceptorState::new(admission.topology.clone()))
    }

    /// The last topology for which this node has removed what was left of earlier times.
    pub(crate) fn installed(&self) -> Result<Epoch, DirectoryError> {
        Ok(self.directory.get_record(INSTALLED)?.unwrap_or_default())
    }

    /// Stores this epoch durably.
    pub(crate) fn save_installed(&self, epoch: Epoch) -> Result<(), DirectoryError> {
        self.directory.put_record(INSTALLED, &epoch)
    }

    /// Notes durably that this node is no member any more. The next start begins as a new node, which looks for the
    /// cluster at these addresses.
    pub(crate) fn leave(&self, members: &[String]) -> Result<(), DirectoryError> {
        self.directory.put_record(SEEDS_FILE, &members)?;
        self.directory.leave()
    }

    /// See [`DataDirectory::note_handed_over`].
    pub(crate) fn note_handed_over(&self) -> Result<(), DirectoryError> {
        self.directory.note_handed_over()
    }

    /// The addresses of the cluster that an earlier node of this directory belonged to.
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
        let with_base: Option<(AcceptorState<Edition>, Base)> = self.directory.get_record(CATALOGUE_BASE)?;
        let (votes, base) = match (votes, with_base) {
            (None, None) => return Ok(None),
            (None, Some((first, base))) => (AcceptorState { lacks_votes: true, ..first }, base),
            // The process ended between the two files.
            (Some(votes), Some((first, base))) if votes.known.epoch() < first.known.epoch() => (first, base),
            (Some(votes), with_base) => (votes, with_base.map(|(_, base)| base).unwrap_or_default()),
        };
        if !votes.known.rests_on(&base) {
            let reason = format!("it is missing, or older than {CATALOGUE}");
            return Err(DirectoryError::Damaged { path: self.directory.path().join(CATALOGUE_BASE), reason });
        }
        let amendments = self.directory.get_record(AMENDMENTS)?.unwrap_or_default();
        Ok(Some(StoredCatalogue { votes, base: Arc::new(base), amendments }))
    }

    /// Stores the amendments durably. They come before the edition that needs them.
    pub(crate) fn save_amendments(&self, amendments: &Amendments) -> Result<(), DirectoryError> {
        self.directory.put_record(AMENDMENTS, amendments)
    }

    /// Stores a new base durably, with the first votes that need it.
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
        let (jobs, mut given) = mpsc::unbounded_channel::<Job>();
        rondo_host::Thread::new()?.run("files", async move {
            while let Some(job) = given.recv().await {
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

/// Takes the rights of other users from a directory that an operator or an earlier release has made.
pub(crate) fn close_to_others(directory: &DataDirectory) {
    use rustix::fs::{Mode, chmod, stat};
    let close = |path: &std::path::Path| chmod(path, Mode::from_raw_mode(stat(path)?.st_mode) - Mode::RWXO);
    if close(directory.path()).is_err() {
        // The top of a volume may belong to root. What this node has put there is its own.
        let entries = std::fs::read_dir(directory.path()).into_iter().flatten().flatten();
        entries.for_each(|entry| _ = close(&entry.path()));
    }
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
        assert_eq!(Files::open(directory.clone()).unwrap().bootstrap_record(), &state);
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
