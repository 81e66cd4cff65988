//! Writes the files of one backup. `copy.rs` decides what goes into them.
//!
//! The files are written in this order:
//!
//! 1. The *plan*, which has the backup's options and says which *run* (one execution, with a random number) writes it.
//!    A later run can continue the backup by putting its own number there. The earlier run sees that, and stops.
//! 2. For each partition, its rows, and then an *index* that lists them.
//! 3. The access tokens, and the *manifest*, which lists the files and makes the backup complete (invariant B1 in
//!    `lib.rs`).
//!
//! An incremental backup stores only what its *base*, an earlier backup, lacks:
//!
//! ```text
//! partition   rows in the base   rows now   file of rows   index
//! 0           a b c              a c d      d              a c d
//! 1           e f                e f        none           none
//! ```
//!
//! Partition 1 is *shared*: its digest, a hash of all its rows, is unchanged, so the base's files stand for it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_api::backup::{Definitions, LiveCount, Page, PageRow, RowId, SavedToken, Transactions};
use rondo_storage::key::KeyGroup;
use rondo_storage::versions::Object;

use crate::encryption::Recipients;
use crate::error::Error;
use crate::file::FileInfo;
use crate::index::{Index, Summary};
use crate::manifest::{self, BackupBucket, Manifest};
use crate::name::BackupName;
use crate::plan::{self, PartitionFile, Plan, PlanFile};
use crate::rows::RowsWriter;
use crate::target::Target;

/// A backup that is being made.
#[derive(Debug)]
pub struct BackupWriter {
    target: Arc<Target>,
    name: BackupName,

    /// The plan, with the number of this run.
    plan_file: PlanFile,

    /// The partitions whose files are written, by this run or an earlier one.
    completed: Mutex<BTreeMap<u16, CompletedPartition>>,
}

/// What the manifest needs to know of a partition whose files are written.
#[derive(Debug)]
struct CompletedPartition {
    /// The run that has written the files. It is part of their names.
    run: u64,
    summary: Summary,
    index: FileInfo,
}

/// A partition that is being copied. Nothing of it counts until it is complete.
pub struct PartitionWriter {
    target: Arc<Target>,
    partition: u16,
    rows_path: String,
    encrypted_to: Option<Recipients>,

    /// The file of rows. It is created with the first new row.
    rows: Option<RowsWriter>,

    index: Index,
}

impl BackupWriter {
    /// Begins a backup. `run` is a random number. Returns `None` if another run has begun one with this name.
    pub async fn begin(target: Arc<Target>, name: BackupName, plan: Plan, run: u64) -> Result<Option<Self>, Error> {
        let plan_file = PlanFile { plan, run };
        let is_created = target.write_new(&format!("{name}/{}", plan::FILE), plan_file.encode()).await?;
        if !is_created {
            return Ok(None);
        }

        Ok(Some(Self { target, name, plan_file, completed: Mutex::default() }))
    }

    /// Continues a backup that another run has begun with the same plan. That run stops. `run` is a random number.
    pub async fn resume(target: Arc<Target>, name: BackupName, plan: Plan, run: u64) -> Result<Self, Error> {
        let plan_file = PlanFile { plan, run };
        target.write(&format!("{name}/{}", plan::FILE), plan_file.encode()).await?;

        let completed = find_completed_partitions(&target, &name, plan_file.plan.partitions).await?;
        Ok(Self { target, name, plan_file, completed: Mutex::new(completed) })
    }

    /// The name of the backup.
    pub fn name(&self) -> &BackupName {
        &self.name
    }

    /// The number of the backup's partitions.
    pub(crate) fn partitions(&self) -> u16 {
        self.plan_file.plan.partitions
    }

    /// The partitions that are not complete, in ascending order.
    pub fn missing(&self) -> Vec<u16> {
        let completed = self.completed.lock();
        (0..self.partitions()).filter(|partition| !completed.contains_key(partition)).collect()
    }

    /// The number and size of the live values in the complete partitions.
    pub fn live(&self) -> LiveCount {
        let mut total = LiveCount::default();
        for partition in self.completed.lock().values() {
            for live in partition.summary.buckets.values() {
                total.add(*live);
            }
        }
        total
    }

    /// Begins a partition. Fails if another run has taken over the backup.
    pub async fn partition(&self, partition: u16) -> Result<PartitionWriter, Error> {
        self.check_not_taken_over().await?;

        // The digest of a partition without rows is 0.
        let summary = Summary { digest: Some(0), ..Summary::default() };
        Ok(PartitionWriter {
            target: self.target.clone(),
            partition,
            rows_path: self.path(&PartitionFile::Rows.name(partition, self.plan_file.run)),
            encrypted_to: self.plan_file.plan.encrypted_to.clone(),
            rows: None,
            index: Index { summary, ids: Vec::new() },
        })
    }

    /// The path of one of the backup's files within the target.
    fn path(&self, file: &str) -> String {
        format!("{}/{file}", self.name)
    }

    async fn check_not_taken_over(&self) -> Result<(), Error> {
        let bytes = self.target.read(&self.path(plan::FILE), plan::BYTES_MAX).await?;
        let stored = PlanFile::decode(&bytes);
        if stored.as_ref() != Some(&self.plan_file) {
            return Err(self.taken_over());
        }
        Ok(())
    }

    fn taken_over(&self) -> Error {
        let why = "another `rondo backup` has started here and taken over this backup; run only one at a time";
        Error::Target { target: self.target.full_path(&self.name.to_string()), why: why.into() }
    }

    /// Completes a partition: finishes its file of rows, and then writes its index.
    pub async fn complete(&self, writer: PartitionWriter) -> Result<(), Error> {
        let PartitionWriter { partition, rows, mut index, .. } = writer;
        if let Some(rows) = rows {
            index.summary.rows = Some(rows.finish().await?);
        }

        // Rows arrive ordered by token and key, but the index orders them by token and digest. The orders differ if two
        // keys have the same token.
        index.ids.sort_unstable();

        let run = self.plan_file.run;
        let mut file = self.target.writer(&self.path(&PartitionFile::Index.name(partition, run)));
        file.put(index.encode()).await?;
        let index_info = file.finish().await?;

        let completed = CompletedPartition { run, summary: index.summary, index: index_info };
        self.completed.lock().insert(partition, completed);
        Ok(())
    }

    /// Completes the backup (B1). `finished` is the time, RFC 3339.
    ///
    /// `shared` counts, by bucket, the live values in the shared partitions. It is `None` while backups must stay
    /// readable by releases that do not know sharing (before format 3). All partitions must then be complete.
    ///
    /// `transactions` says whether the backup may contain half of a transaction.
    pub async fn finish(
        &self,
        definitions: Definitions,
        shared: Option<BTreeMap<String, LiveCount>>,
        transactions: Option<Transactions>,
        finished: String,
    ) -> Result<Manifest, Error> {
        let may_share = shared.is_some() && self.plan_file.plan.builds_on.is_some();
        assert!(may_share || self.missing().is_empty(), "invariant: all partitions are complete");
        self.check_not_taken_over().await?;

        let Plan { cluster, partitions, builds_on, encrypted_to, .. } = self.plan_file.plan.clone();
        let format = match (&shared, &encrypted_to) {
            (Some(_), _) => manifest::SHARING_FORMAT,
            (None, Some(_)) => manifest::ENCRYPTED_FORMAT,
            (None, None) => manifest::PLAIN_FORMAT,
        };
        let mut manifest = Manifest {
            format,
            name: self.name.clone(),
            cluster,
            finished,
            partitions,
            builds_on,
            encrypted_to,
            buckets: BTreeMap::new(),
            files: BTreeMap::new(),
            digests: BTreeMap::new(),
            gaps: definitions.gaps.unwrap_or_default(),
            recoveries: definitions.recoveries,
            transactions,
        };

        for (name, properties) in definitions.buckets {
            manifest.buckets.insert(name, BackupBucket { properties, ..BackupBucket::default() });
        }
        if let Some(tokens) = definitions.tokens {
            self.write_tokens(&tokens, &mut manifest).await?;
        }
        self.add_completed_partitions(&mut manifest);
        for (name, live) in shared.unwrap_or_default() {
            manifest.buckets.entry(name).or_default().live.add(live);
        }
        manifest.format = self.format_for_content(&manifest);

        // `gaps.buckets` could not be copied, because their replicas were unreachable. If the manifest listed them, a
        // restore would create them, and they would look empty.
        manifest.buckets.retain(|name, _| !manifest.gaps.buckets.contains(name));

        // Removes the temporary files that a killed run has left behind.
        self.target.remove_unfinished_files(&self.name);
        self.write_manifest(&manifest).await?;
        Ok(manifest)
    }

    /// Writes the file with the access tokens, and adds it to the manifest.
    async fn write_tokens(&self, tokens: &[SavedToken], manifest: &mut Manifest) -> Result<(), Error> {
        let name = format!("{}{:016x}", manifest::TOKENS_PREFIX, self.plan_file.run);
        let mut file = self.target.writer(&self.path(&name)).encrypted(manifest.encrypted_to.as_ref());

        let json = serde_json::to_vec(tokens).expect("tokens have string keys and plain values");
        file.put(json.into()).await?;

        manifest.files.insert(name, file.finish().await?);
        Ok(())
    }

    /// Adds the files, digests and counts of the complete partitions to the manifest.
    fn add_completed_partitions(&self, manifest: &mut Manifest) {
        let completed = self.completed.lock();
        for (&partition, CompletedPartition { run, summary, index }) in &*completed {
            manifest.files.insert(PartitionFile::Index.name(partition, *run), *index);
            if let Some(rows) = summary.rows {
                manifest.files.insert(PartitionFile::Rows.name(partition, *run), rows);
            }
            if let Some(digest) = summary.digest {
                manifest.digests.insert(partition, digest);
            }

            for (name, live) in &summary.buckets {
                manifest.buckets.entry(name.clone()).or_default().live.add(*live);
            }
        }
    }

    /// Returns the manifest's format, or a later one if earlier releases would misread the content of the backup.
    fn format_for_content(&self, manifest: &Manifest) -> u32 {
        // A restore with `--missing` or `--undo-from` marks the versions that it writes, and earlier releases would
        // report those as damaged. The base's rows need no check: a release that cannot read the base cannot read this
        // backup either.
        if self.completed.lock().values().any(|partition| partition.summary.has_restored) {
            return manifest::RESTORED_FORMAT;
        }

        // Earlier releases would not warn that a restore may bring back half of a transaction.
        if manifest.transactions.is_some() {
            return manifest::TRANSACTIONS_FORMAT;
        }

        // Earlier releases would report the rows of a grouped bucket as damaged. Groups came with the same format as
        // transactions.
        if manifest.buckets.keys().any(|name| KeyGroup::applies_to(name)) {
            return manifest::TRANSACTIONS_FORMAT;
        }

        manifest.format
    }

    /// Writes the manifest, and then its copy.
    async fn write_manifest(&self, manifest: &Manifest) -> Result<(), Error> {
        // The base must still exist. Another run with `--keep` may have removed it.
        if let Some(base) = &manifest.builds_on {
            self.target.read(&format!("{base}/{}", manifest::FILE), manifest::BYTES_MAX).await?;
        }

        // If another run has completed this backup, its manifest must stay: a later backup may already build on it.
        let is_created = self.target.write_new(&self.path(manifest::FILE), manifest.encode()).await?;
        if !is_created {
            return Err(self.taken_over());
        }

        self.target.write(&self.path(manifest::COPY), manifest.encode()).await
    }
}

/// Finds the partitions that earlier runs have completed. A damaged one is left out, so that it is copied again.
async fn find_completed_partitions(
    target: &Target,
    name: &BackupName,
    partitions: u16,
) -> Result<BTreeMap<u16, CompletedPartition>, Error> {
    let mut completed = BTreeMap::new();

    for (file, size) in target.files(name).await? {
        let Some((partition, run)) = PartitionFile::Index.parse(&file) else { continue };
        let path = format!("{name}/{file}");
        let bytes = target.read(&path, size).await?;
        let Ok(Index { summary, .. }) = Index::decode(&path, &bytes) else { continue };

        if let Some(rows) = summary.rows {
            let rows_path = format!("{name}/{}", PartitionFile::Rows.name(partition, run));
            match target.check(&rows_path, rows).await {
                Ok(()) => {}
                Err(error) if error.is_damage() => continue,
                Err(error) => return Err(error),
            }
        }

        if partition < partitions {
            completed.insert(partition, CompletedPartition { run, summary, index: FileInfo::of(&bytes) });
        }
    }
    Ok(completed)
}

impl PartitionWriter {
    /// Adds the next page of rows from the cluster.
    pub async fn add(&mut self, page: Page) -> Result<(), Error> {
        let summary = &mut self.index.summary;

        // A partition's digest is the XOR of its pages' digests, and a later backup shares the partition if that is
        // unchanged.
        //
        // It must not share a row that shows a committed but unfinished transaction (`has_commit`): it would never read
        // the row, and so would not report that it may contain half of a transaction. Without a digest, the partition
        // is read again.
        summary.digest = match (summary.digest, page.digest) {
            (Some(so_far), Some(of_page)) if !page.has_commit => Some(so_far ^ of_page),
            _ => None,
        };

        for (bucket, live) in page.buckets {
            summary.buckets.entry(bucket).or_default().add(live);
        }

        for row in page.rows {
            let id = match row {
                // The earlier backup has this row, so only the index needs it.
                PageRow::Known(id) => id,
                PageRow::New(row_key, envelope) => self.write_row(&row_key, &envelope).await?,
            };
            self.index.ids.push(id);
        }
        Ok(())
    }

    /// Appends a row to the file of rows, and returns its id: its token and the digest of its envelope.
    async fn write_row(&mut self, row_key: &[u8], envelope: &Bytes) -> Result<RowId, Error> {
        // A row key begins with its token.
        let (Some(token), Some(digest)) = (row_key.first_chunk(), Object::digest(envelope)) else {
            return Err(Error::damaged("a page from the cluster", "a row is too short"));
        };

        let rows = self.rows.get_or_insert_with(|| {
            let file = self.target.writer(&self.rows_path).encrypted(self.encrypted_to.as_ref());
            RowsWriter::new(file)
        });
        rows.put(row_key, envelope).await?;

        self.index.summary.has_restored |= has_restored_version(envelope);
        Ok((u64::from_be_bytes(*token), digest))
    }
}

/// Whether an envelope has a version that is marked as written by a restore.
fn has_restored_version(envelope: &Bytes) -> bool {
    let Ok(object) = Object::decode(envelope) else { return false };
    object.siblings.iter().any(|version| version.metadata.is_restored)
}
