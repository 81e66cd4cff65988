//! Makes a backup, partition by partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rondo_api::backup::{Definitions, LiveCount, Page, PageRow, Transactions};
use rondo_storage::key::KeyGroup;
use rondo_storage::versions::Object;

use crate::encryption::Recipients;
use crate::error::Error;
use crate::file::FileInfo;
use crate::index::{Index, Summary};
use crate::manifest::{self, BackupBucket, Manifest};
use crate::name::BackupName;
use crate::plan::{self, Begun, Part, Plan};
use crate::rows::RowsWriter;
use crate::target::Target;

/// A backup that is being made.
#[derive(Debug)]
pub struct BackupWriter {
    target: Arc<Target>,
    name: BackupName,
    begun: Begun,
    /// The partitions that are complete.
    done: Mutex<BTreeMap<u16, Done>>,
}

/// A complete partition.
#[derive(Debug)]
struct Done {
    /// The run that has written its files.
    run: u64,
    summary: Summary,
    index: FileInfo,
}

/// A partition that is being copied. Nothing of it counts until it is complete.
pub struct PartitionWriter {
    target: Arc<Target>,
    partition: u16,
    /// The path of the file of rows.
    path: String,
    encrypted_to: Option<Recipients>,
    /// `None` until there is a new row.
    rows: Option<RowsWriter>,
    index: Index,
}

impl BackupWriter {
    /// Begins a backup. `run` is a random number. `None` if another run has begun one with this name.
    pub async fn begin(target: Arc<Target>, name: BackupName, plan: Plan, run: u64) -> Result<Option<Self>, Error> {
        let begun = Begun { plan, run };
        let is_new = target.write_new(&format!("{name}/{}", plan::FILE), begun.encode()).await?;
        Ok(is_new.then(|| Self { target, name, begun, done: Mutex::default() }))
    }

    /// Continues a backup that another run has begun with the same plan. That run stops. `run` is a random number.
    pub async fn resume(target: Arc<Target>, name: BackupName, plan: Plan, run: u64) -> Result<Self, Error> {
        let begun = Begun { plan, run };
        target.write(&format!("{name}/{}", plan::FILE), begun.encode()).await?;
        let (files, mut done) = (target.files(&name).await?, BTreeMap::new());
        for (file, &size) in &files {
            let Some((partition, run)) = Part::Index.parse(file) else { continue };
            let path = format!("{name}/{file}");
            let bytes = target.read(&path, size).await?;
            // A damaged partition is copied again.
            let Ok(Index { summary, .. }) = Index::decode(&path, &bytes) else { continue };
            if let Some(rows) = summary.rows {
                match target.check(&format!("{name}/{}", Part::Rows.file(partition, run)), rows).await {
                    Err(error) if error.is_damage() => continue,
                    checked => checked?,
                }
            }
            if partition < begun.plan.partitions {
                done.insert(partition, Done { run, summary, index: FileInfo::of(&bytes) });
            }
        }
        Ok(Self { target, name, begun, done: Mutex::new(done) })
    }

    /// The name of the backup.
    pub fn name(&self) -> &BackupName {
        &self.name
    }

    pub(crate) fn partitions(&self) -> u16 {
        self.begun.plan.partitions
    }

    /// The partitions that are not complete.
    pub fn missing(&self) -> Vec<u16> {
        let done = self.done.lock();
        (0..self.begun.plan.partitions).filter(|partition| !done.contains_key(partition)).collect()
    }

    /// What the complete partitions hold.
    pub fn live(&self) -> LiveCount {
        let mut all = LiveCount::default();
        let done = self.done.lock();
        done.values().flat_map(|done| done.summary.buckets.values()).for_each(|live| all.add(*live));
        all
    }

    /// Begins a partition. Fails if another run has taken over.
    pub async fn partition(&self, partition: u16) -> Result<PartitionWriter, Error> {
        self.check_run().await?;
        let path = self.path(&Part::Rows.file(partition, self.begun.run));
        let (target, encrypted_to) = (self.target.clone(), self.begun.plan.encrypted_to.clone());
        let index = Index { summary: Summary { digest: Some(0), ..Summary::default() }, ids: Vec::new() };
        Ok(PartitionWriter { target, partition, path, encrypted_to, rows: None, index })
    }

    fn path(&self, file: &str) -> String {
        format!("{}/{file}", self.name)
    }

    async fn check_run(&self) -> Result<(), Error> {
        let bytes = self.target.read(&self.path(plan::FILE), plan::BYTES_MAX).await?;
        let begun: Option<Begun> = serde_json::from_slice(&bytes).ok();
        if begun.as_ref() == Some(&self.begun) { Ok(()) } else { Err(self.taken_over()) }
    }

    fn taken_over(&self) -> Error {
        let why = "another `rondo backup` has started here and taken over this backup; run only one at a time";
        Error::Target { target: self.target.shown(&self.name.to_string()), why: why.into() }
    }

    /// Completes a partition.
    pub async fn complete(&self, writer: PartitionWriter) -> Result<(), Error> {
        let PartitionWriter { partition, rows, mut index, .. } = writer;
        if let Some(rows) = rows {
            index.summary.rows = Some(rows.finish().await?);
        }
        // Two keys with one token may stand in another order.
        index.ids.sort_unstable();
        let run = self.begun.run;
        let mut file = self.target.writer(&self.path(&Part::Index.file(partition, run)));
        file.put(index.encode()).await?;
        let done = Done { run, summary: index.summary, index: file.finish().await? };
        self.done.lock().insert(partition, done);
        Ok(())
    }

    /// Completes the backup (B1). `finished` is the time, RFC 3339. `shared` is what the partitions hold that were left out as
    /// unchanged, by bucket. With `None`, all must be complete, and earlier releases can read the backup.
    pub async fn finish(
        &self,
        definitions: Definitions,
        shared: Option<BTreeMap<String, LiveCount>>,
        transactions: Option<Transactions>,
        finished: String,
    ) -> Result<Manifest, Error> {
        let may_share = shared.is_some() && self.begun.plan.builds_on.is_some();
        assert!(may_share || self.missing().is_empty(), "invariant: all partitions are complete");
        self.check_run().await?;
        let Plan { cluster, partitions, builds_on, encrypted_to, .. } = self.begun.plan.clone();
        let bucket = |(name, properties)| (name, BackupBucket { properties, ..BackupBucket::default() });
        let mut buckets: BTreeMap<_, _> = definitions.buckets.into_iter().map(bucket).collect();
        let (mut files, mut digests) = (BTreeMap::new(), BTreeMap::new());
        if let Some(tokens) = definitions.tokens {
            let name = format!("{}{:016x}", manifest::TOKENS, self.begun.run);
            let mut file = self.target.writer(&self.path(&name)).encrypted(encrypted_to.as_ref());
            file.put(serde_json::to_vec(&tokens).expect("tokens have string keys and plain values").into()).await?;
            files.insert(name, file.finish().await?);
        }
        for (&partition, Done { run, summary, index }) in &*self.done.lock() {
            files.insert(Part::Index.file(partition, *run), *index);
            files.extend(summary.rows.map(|rows| (Part::Rows.file(partition, *run), rows)));
            digests.extend(summary.digest.map(|digest| (partition, digest)));
            for (name, live) in &summary.buckets {
                buckets.entry(name.clone()).or_default().live.add(*live);
            }
        }
        let format = match (&shared, &encrypted_to) {
            (Some(_), _) => manifest::SHARING_FORMAT,
            (None, Some(_)) => manifest::ENCRYPTED_FORMAT,
            (None, None) => manifest::PLAIN_FORMAT,
        };
        for (name, live) in shared.into_iter().flatten() {
            buckets.entry(name).or_default().live.add(live);
        }
        // Earlier releases would call rows of groups damaged, and would not say that they may restore half of a transaction.
        let is_new = transactions.is_some() || buckets.keys().any(|name| KeyGroup::applies_to(name));
        let format = if is_new { manifest::TRANSACTIONS_FORMAT } else { format };
        // They would call restored versions damaged too. An increment needs no mark, because it is read together with its base.
        let has_restored = self.done.lock().values().any(|done| done.summary.has_restored);
        let format = if has_restored { manifest::FORMAT } else { format };
        let (name, gaps) = (self.name.clone(), definitions.gaps.unwrap_or_default());
        // Otherwise a restore would create them, and they would look empty.
        buckets.retain(|name, _| !gaps.buckets.contains(name));
        let manifest = Manifest {
            format,
            name,
            cluster,
            finished,
            partitions,
            builds_on,
            encrypted_to,
            buckets,
            files,
            digests,
            gaps,
            recoveries: definitions.recoveries,
            transactions,
        };
        self.target.sweep(&self.name);
        if let Some(base) = &manifest.builds_on {
            // Another run with `--keep` may have removed it.
            self.target.read(&format!("{base}/{}", manifest::FILE), manifest::BYTES_MAX).await?;
        }
        // A later backup may build on the manifest of another run already.
        let is_new = self.target.write_new(&self.path(manifest::FILE), manifest.encode()).await?;
        if !is_new {
            return Err(self.taken_over());
        }
        self.target.write(&self.path(manifest::COPY), manifest.encode()).await?;
        Ok(manifest)
    }
}

fn has_restored(object: &Object) -> bool {
    object.siblings.iter().any(|version| version.metadata.is_restored)
}

impl PartitionWriter {
    /// Adds the rows of the next page.
    pub async fn add(&mut self, page: Page) -> Result<(), Error> {
        // A backup that shared these rows would not learn of the commit.
        let digest = page.digest.filter(|_| !page.has_commit);
        self.index.summary.digest = self.index.summary.digest.zip(digest).map(|(all, more)| all ^ more);
        for (bucket, live) in page.buckets {
            self.index.summary.buckets.entry(bucket).or_default().add(live);
        }
        for row in page.rows {
            let id = match row {
                PageRow::Known(id) => id,
                PageRow::New(row, envelope) => {
                    let (Some(token), Some(digest)) = (row.first_chunk(), Object::digest(&envelope)) else {
                        return Err(Error::damaged("a page from the cluster", "a row is too short"));
                    };
                    let file = || self.target.writer(&self.path).encrypted(self.encrypted_to.as_ref());
                    let rows = self.rows.get_or_insert_with(|| RowsWriter::new(file()));
                    rows.put(&row, &envelope).await?;
                    self.index.summary.has_restored |= Object::decode(&envelope).is_ok_and(|it| has_restored(&it));
                    (u64::from_be_bytes(*token), digest)
                }
            };
            self.index.ids.push(id);
        }
        Ok(())
    }
}
