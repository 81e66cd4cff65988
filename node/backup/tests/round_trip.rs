//! Backups in a folder: what was written is read again, and no damage goes unnoticed (B2, B3).

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::cell::{Cell, RefCell};
use std::fs;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use rondo_api::backup::{
    Definitions, Hold, LiveCount, Marks, MarksRequest, Page, PageRequest, PageRow, PartitionSurvey, RowId, Snapshot,
    SnapshotAnswer, SnapshotRequest, SurveyRequest, Transactions, encode,
};
use rondo_backup::{
    BackupName, BackupReader, BackupWriter, CopyOptions, Depth, Error, Plan, Since, Source, StoredBackups, Target,
    Verifier, copy,
};
use rondo_storage::Key;
use rondo_storage::versions::{ActorId, CausalContext, Dot, Metadata, Object, Sibling};

const PARTITIONS: u16 = 2;

type Row = (Bytes, Bytes);

fn row(key: &str, value: &str) -> Row {
    let dot = Dot { actor: ActorId(1), counter: 1 };
    let version = Sibling { dot, value: Some(value.to_owned().into()), metadata: Metadata::default() };
    let mut object = Object::default();
    object.update(&CausalContext::default(), version);
    (Key::new("b", key).unwrap().row().clone(), object.encode())
}

fn id((row, envelope): &Row) -> RowId {
    (u64::from_be_bytes(*row.first_chunk().unwrap()), Object::digest(envelope).unwrap())
}

fn name(hour: u8) -> BackupName {
    format!("2026-12-22T{hour:02}-00-00Z").parse().unwrap()
}

fn target(folder: &Path) -> Arc<Target> {
    Arc::new(Target::open(folder.to_str().unwrap()).unwrap())
}

async fn begin(folder: &Path, hour: u8, on: Option<u8>, run: u64) -> BackupWriter {
    let plan = Plan {
        cluster: "c".into(),
        partitions: PARTITIONS,
        builds_on: on.map(name),
        encrypted_to: None,
        lacks: Vec::new(),
    };
    BackupWriter::begin(target(folder), name(hour), plan, run).await.unwrap().unwrap()
}

async fn resume(folder: &Path, hour: u8, run: u64) -> BackupWriter {
    let plan =
        Plan { cluster: "c".into(), partitions: PARTITIONS, builds_on: None, encrypted_to: None, lacks: Vec::new() };
    BackupWriter::resume(target(folder), name(hour), plan, run).await.unwrap()
}

async fn write(writer: &BackupWriter, partition: u16, rows: &[Row], known: &[RowId]) {
    let mut partition = writer.partition(partition).await.unwrap();
    let mut rows: Vec<_> = rows.to_vec();
    rows.sort();
    let page_row =
        |row: Row| if known.contains(&id(&row)) { PageRow::Known(id(&row)) } else { PageRow::New(row.0, row.1) };
    partition.add(Page { rows: rows.into_iter().map(page_row).collect(), ..Page::default() }).await.unwrap();
    writer.complete(partition).await.unwrap();
}

async fn finish(writer: BackupWriter) {
    writer.finish(Definitions::default(), None, None, "2026-12-22T23:00:00Z".into()).await.unwrap();
}

async fn reader(folder: &Path, hour: u8) -> BackupReader {
    let target = target(folder);
    let chain = StoredBackups::read(target.clone()).await.unwrap().chain(&name(hour)).unwrap();
    BackupReader::new(target, chain)
}

async fn read(backup: &BackupReader, partition: u16) -> Vec<Row> {
    let (mut rows, mut all) = (backup.objects(partition..partition + 1), Vec::new());
    while let Some((key, object)) = rows.next().await.unwrap() {
        all.push((key.row().clone(), object.encode()));
    }
    all.sort();
    all
}

async fn is_whole(folder: &Path, hour: u8, depth: Depth) -> bool {
    let catalogue = StoredBackups::read(target(folder)).await.unwrap();
    Verifier::new(target(folder), drop).damage(&catalogue, &name(hour), depth).await.unwrap().is_empty()
}

/// Flips a bit in the rows that the first run has written for the first partition.
fn spoil(folder: &Path, hour: u8) {
    let file = folder.join(format!("{}/p0000.0000000000000001.rows", name(hour)));
    let mut bytes = fs::read(&file).unwrap();
    bytes[20] ^= 1;
    fs::write(file, bytes).unwrap();
}

#[tokio::test]
async fn a_backup_has_the_rows_of_its_time_from_all_that_it_builds_on() {
    let folder = tempfile::tempdir().unwrap();
    let (kept, old, deleted) = (row("kept", "1"), row("changed", "1"), row("deleted", "1"));
    let first = begin(folder.path(), 1, None, 1).await;
    write(&first, 0, &[kept.clone(), old.clone(), deleted.clone()], &[]).await;
    write(&first, 1, &[], &[]).await;
    finish(first).await;
    let known = reader(folder.path(), 1).await.ids(0).await.unwrap();
    assert_eq!(known.len(), 3);

    let (new, added) = (row("changed", "2"), row("added", "2"));
    let second = begin(folder.path(), 2, Some(1), 1).await;
    write(&second, 0, &[kept.clone(), new.clone(), added.clone()], &known).await;
    write(&second, 1, &[], &[]).await;
    finish(second).await;
    // A value that came back is in the first backup, which the second one does not list.
    let third = begin(folder.path(), 3, Some(2), 1).await;
    let known = reader(folder.path(), 2).await.ids(0).await.unwrap();
    write(&third, 0, &[kept.clone(), old.clone(), added.clone()], &known).await;
    write(&third, 1, &[], &[]).await;
    finish(third).await;

    let sorted = |mut rows: Vec<Row>| {
        rows.sort();
        rows
    };
    for (hour, expected) in [
        (1, vec![kept.clone(), old.clone(), deleted]),
        (2, vec![kept.clone(), new, added.clone()]),
        (3, vec![kept, old, added]),
    ] {
        let backup = reader(folder.path(), hour).await;
        assert!(is_whole(folder.path(), hour, Depth::Content).await);
        assert_eq!(read(&backup, 0).await, sorted(expected), "{hour}");
        assert_eq!(read(&backup, 1).await, []);
    }
}

#[tokio::test]
async fn a_backup_is_not_complete_without_the_one_that_it_builds_on() {
    let folder = tempfile::tempdir().unwrap();
    let writer = begin(folder.path(), 2, Some(1), 1).await;
    write(&writer, 0, &[], &[]).await;
    write(&writer, 1, &[], &[]).await;
    let refused = writer.finish(Definitions::default(), None, None, "2026-12-22T23:00:00Z".into()).await.unwrap_err();
    assert!(matches!(&refused, Error::Missing { file } if file.contains("T01-")), "{refused}");
}

#[tokio::test]
async fn any_damaged_or_missing_byte_of_any_file_is_found() {
    let folder = tempfile::tempdir().unwrap();
    let writer = begin(folder.path(), 1, None, 1).await;
    write(&writer, 0, &[row("a", "1"), row("b", "2")], &[]).await;
    write(&writer, 1, &[row("c", "3")], &[]).await;
    finish(writer).await;
    let backup = reader(folder.path(), 1).await;
    assert_eq!(backup.manifest().files.len(), 4);
    let all = [read(&backup, 0).await, read(&backup, 1).await].concat();
    for path in backup.manifest().files.keys() {
        let file = folder.path().join(format!("{}/{path}", name(1)));
        let before = fs::read(&file).unwrap();
        for at in 0..before.len() {
            let mut damaged = before.clone();
            damaged[at] ^= 1;
            for content in [&damaged[..], &before[..at]] {
                fs::write(&file, content).unwrap();
                assert!(!is_whole(folder.path(), 1, Depth::Content).await, "{path}, byte {at}");
                let (mut objects, mut intact) = (backup.objects(0..PARTITIONS), 0);
                while let Some((key, object)) = objects.next().await.unwrap() {
                    assert!(all.contains(&(key.row().clone(), object.encode())), "{path}, byte {at}");
                    intact += 1;
                }
                let found = (objects.damage.files.len(), objects.damage.partitions.len());
                assert_eq!(found, (1, usize::from(intact < all.len())), "{path}, byte {at}");
            }
        }
        assert!(!is_whole(folder.path(), 1, Depth::Sizes).await);
        fs::remove_file(&file).unwrap();
        assert!(!is_whole(folder.path(), 1, Depth::Sizes).await && !is_whole(folder.path(), 1, Depth::Content).await);
        fs::write(&file, before).unwrap();
        assert!(is_whole(folder.path(), 1, Depth::Sizes).await && is_whole(folder.path(), 1, Depth::Content).await);
    }
}

/// B4.
#[tokio::test]
async fn only_whole_backups_count_among_those_that_are_kept() {
    let folder = tempfile::tempdir().unwrap();
    for (hour, on) in [(1, None), (2, None), (3, None), (4, Some(3)), (5, None)] {
        let writer = begin(folder.path(), hour, on, 1).await;
        write(&writer, 0, &[row("a", "1")], &[]).await;
        write(&writer, 1, &[], &[]).await;
        finish(writer).await;
    }
    let prune = async |keep| {
        let mut verifier = Verifier::new(target(folder.path()), drop);
        let catalogue = verifier.catalogue().await.unwrap();
        verifier.prune(&catalogue, keep).await
    };
    spoil(folder.path(), 3);
    let pruned = prune(2).await.unwrap();
    assert_eq!((pruned.removed, pruned.warnings.len()), (1, 2));
    spoil(folder.path(), 5);
    assert!(prune(1).await.unwrap_err().is_damage());
    assert!(is_whole(folder.path(), 2, Depth::Content).await);
}

#[tokio::test]
async fn a_partition_that_was_damaged_during_an_interruption_is_copied_again() {
    let folder = tempfile::tempdir().unwrap();
    write(&begin(folder.path(), 1, None, 1).await, 0, &[row("a", "1")], &[]).await;
    spoil(folder.path(), 1);
    assert_eq!(resume(folder.path(), 1, 2).await.missing(), [0, 1]);
}

/// A partition of two pages, whose replica fails after the first one. A bucket gets properties meanwhile.
#[derive(Default)]
struct Failing {
    failures: Cell<u8>,
}

impl Source for Failing {
    type Error = Error;

    async fn page(&self, _: usize, _: u16, request: PageRequest) -> Result<Bytes, Error> {
        self.failures.update(|failures| failures + u8::from(request.source.is_some()));
        let (key, envelope) = row(if request.after.is_empty() { "a" } else { "b" }, "1");
        let next = request.after.is_empty().then(|| key.clone());
        Ok(encode(&Page { rows: vec![PageRow::New(key, envelope)], next, ..Page::default() }).into())
    }

    async fn survey(
        &self,
        SurveyRequest { partitions, .. }: SurveyRequest,
    ) -> Result<Vec<Option<PartitionSurvey>>, Error> {
        Ok(vec![None; partitions.len()])
    }

    async fn definitions(&self) -> Result<Definitions, Error> {
        Ok(Definitions {
            buckets: [(format!("b{}", self.failures.get()), Default::default())].into(),
            ..Definitions::default()
        })
    }

    async fn marks(&self, _: MarksRequest) -> Result<Option<Marks>, Error> {
        Ok(None)
    }

    fn notice(&self, _: &str) {}
}

#[tokio::test]
async fn a_copy_continues_behind_the_last_page_with_another_replica() {
    let (folder, options) = (tempfile::tempdir().unwrap(), CopyOptions { partitions: 1, ..CopyOptions::default() });
    let manifest = copy(&Failing::default(), &mut Verifier::new(target(folder.path()), drop), options).await.unwrap();
    assert_eq!(Vec::from_iter(manifest.buckets.keys()), ["b0", "b1"]);
    assert_eq!(read(&BackupReader::new(target(folder.path()), vec![manifest]), 0).await.len(), 2);
}

#[tokio::test]
async fn another_run_continues_with_what_is_missing_and_stops_the_first() {
    let folder = tempfile::tempdir().unwrap();
    let first = begin(folder.path(), 1, None, 1).await;
    write(&first, 1, &[row("a", "1")], &[]).await;
    let mut stalled = first.partition(0).await.unwrap();
    let second = resume(folder.path(), 1, 2).await;
    assert_eq!(second.missing(), [0]);
    let Err(stopped) = first.partition(0).await else { panic!("two runs write to one backup") };
    assert!(stopped.to_string().contains("run only one at a time"), "{stopped}");
    write(&second, 0, &[row("b", "2")], &[]).await;
    finish(second).await;
    // A run that wakes up later does no harm.
    let (key, envelope) = row("late", "3");
    stalled.add(Page { rows: vec![PageRow::New(key, envelope)], ..Page::default() }).await.unwrap();
    first.complete(stalled).await.unwrap();
    let backup = reader(folder.path(), 1).await;
    assert!(is_whole(folder.path(), 1, Depth::Content).await);
    assert_eq!((read(&backup, 0).await, read(&backup, 1).await.len()), (vec![row("b", "2")], 1));
}

#[tokio::test]
async fn two_runs_neither_begin_nor_complete_the_same_backup() {
    let folder = tempfile::tempdir().unwrap();
    let first = begin(folder.path(), 1, None, 1).await;
    let plan =
        Plan { cluster: "c".into(), partitions: PARTITIONS, builds_on: None, encrypted_to: None, lacks: Vec::new() };
    assert!(BackupWriter::begin(target(folder.path()), name(1), plan, 2).await.unwrap().is_none());
    write(&first, 0, &[], &[]).await;
    write(&first, 1, &[], &[]).await;
    let second = resume(folder.path(), 1, 2).await;
    finish(second).await;
    // The first run has checked that it is alone before the second one began.
    resume(folder.path(), 1, 1).await;
    let refused = first.finish(Definitions::default(), None, None, "2026-12-22T23:30:00Z".into()).await.unwrap_err();
    assert!(refused.to_string().contains("run only one at a time"), "{refused}");
}

/// A cluster of 64 partitions, whose rows can change between a survey and the pages.
#[derive(Default)]
struct Changing {
    surveyed: Vec<Row>,
    paged: Vec<Row>,
    asked: RefCell<Vec<u16>>,
}

fn rows_in(rows: &[Row], partition: u16) -> impl Iterator<Item = &Row> {
    rows.iter().filter(move |row| id(row).0 >> 58 == u64::from(partition))
}

fn digest(rows: &[Row], partition: u16) -> u64 {
    rows_in(rows, partition).map(id).fold(0, |all, (token, digest)| all ^ token.wrapping_mul(digest | 1))
}

impl Source for Changing {
    type Error = Error;

    async fn page(&self, _: usize, partition: u16, request: PageRequest) -> Result<Bytes, Error> {
        self.asked.borrow_mut().push(partition);
        let sent = |row: Row| {
            if request.known.contains(&id(&row)) { PageRow::Known(id(&row)) } else { PageRow::New(row.0, row.1) }
        };
        let rows = Vec::from_iter(rows_in(&self.paged, partition).cloned().map(sent));
        let buckets = [("b".into(), LiveCount { keys: rows.len() as u64, bytes: 0 })].into();
        Ok(Page { rows, buckets, digest: Some(digest(&self.paged, partition)), ..Page::default() }.encode().into())
    }

    async fn survey(
        &self,
        SurveyRequest { partitions, .. }: SurveyRequest,
    ) -> Result<Vec<Option<PartitionSurvey>>, Error> {
        Ok(partitions
            .map(|partition| Some(PartitionSurvey { source: 1, digest: Some(digest(&self.surveyed, partition)) }))
            .collect())
    }

    async fn definitions(&self) -> Result<Definitions, Error> {
        Ok(Definitions::default())
    }

    async fn marks(&self, _: MarksRequest) -> Result<Option<Marks>, Error> {
        Ok(None)
    }

    fn notice(&self, _: &str) {}
}

/// B5. A key that comes after the survey, and is deleted and reaped later, leaves the cluster with the surveyed digest.
#[tokio::test]
async fn only_partitions_whose_copied_rows_are_unchanged_are_shared() {
    let (folder, all) = (tempfile::tempdir().unwrap(), Vec::from_iter((0..900).map(|key| row(&key.to_string(), "1"))));
    for (surveyed, paged, pages) in
        [(899, 900, 64), (899, 899, 16), (899, 899, 0), (898, 898, 16), (1, 1, 1), (0, 0, 0)]
    {
        let mut source =
            Changing { surveyed: all[..surveyed].into(), paged: all[..paged].into(), ..Changing::default() };
        let (size, since) = (Some(LiveCount { keys: 0, bytes: 1 << 20 }), Some(Since::Latest));
        let options = CopyOptions { partitions: 64, supports_surveys: true, size, since, ..CopyOptions::default() };
        let mut verifier = Verifier::new(target(folder.path()), drop);
        let manifest = copy(&source, &mut verifier, options).await.unwrap();
        assert_eq!((manifest.partitions, manifest.live().keys, source.asked.take().len()), (4, paged as u64, pages));
        let chain = verifier.catalogue().await.unwrap().chain(&manifest.name).unwrap();
        assert!(chain[1..].iter().all(|base| !base.files.is_empty()), "nothing builds on a backup without changes");
        let (backup, mut found) = (BackupReader::new(target(folder.path()), chain), Vec::new());
        for partition in 0..4 {
            found.extend(read(&backup, partition).await);
        }
        source.paged.sort();
        assert_eq!(found, source.paged);
    }
}

/// A cluster without rows whose one member has these marks, one for each question. The last one stays.
#[derive(Default)]
struct Marked {
    marks: RefCell<Vec<u64>>,
    has_commit: bool,
    /// `None`: it takes no snapshots. Otherwise whether it still holds its snapshot when a page is asked for.
    keeps_snapshot: Option<bool>,
    asked: RefCell<Vec<SnapshotRequest>>,
}

impl Source for Marked {
    type Error = Error;

    async fn page(&self, _: usize, _: u16, request: PageRequest) -> Result<Bytes, Error> {
        let is_from_snapshot = request.snapshot == Some(7) && self.keeps_snapshot == Some(true);
        Ok(Page { has_commit: self.has_commit, digest: Some(1), is_from_snapshot, ..Page::default() }.encode().into())
    }

    async fn survey(
        &self,
        SurveyRequest { partitions, .. }: SurveyRequest,
    ) -> Result<Vec<Option<PartitionSurvey>>, Error> {
        Ok(vec![Some(PartitionSurvey { source: 1, digest: Some(1) }); partitions.len()])
    }

    async fn definitions(&self) -> Result<Definitions, Error> {
        Ok(Definitions::default())
    }

    async fn marks(&self, request: MarksRequest) -> Result<Option<Marks>, Error> {
        assert_eq!(request.hold, Hold::Unchanged);
        let mut marks = self.marks.borrow_mut();
        let mark = if marks.len() > 1 { Some(marks.remove(0)) } else { marks.first().copied() };
        let of_members = [(1, mark)].into();
        Ok(Some(Marks { epoch: 1, of_members, is_complete: true, meets_majorities: true, is_quiet: true }))
    }

    async fn snapshot(&self, request: SnapshotRequest) -> Result<SnapshotAnswer, Error> {
        self.asked.borrow_mut().push(request);
        let taken = |_| SnapshotAnswer::Taken(Snapshot { id: 7, holders: vec![1] });
        Ok(self.keeps_snapshot.map_or(SnapshotAnswer::Unsupported, taken))
    }

    fn notice(&self, _: &str) {}
}

/// B8 and B9.
#[tokio::test]
async fn a_backup_claims_no_more_than_its_snapshot_the_marks_and_the_rows_show() {
    use Transactions::{MaybeSplit, Whole};
    for (marks, keeps_snapshot, has_commit, expected) in [
        (vec![5, 6], Some(true), false, Some(Whole)),
        (vec![5, 6], Some(false), false, Some(MaybeSplit)),
        (vec![5], Some(false), false, Some(Whole)),
        (vec![5], Some(true), true, Some(Whole)),
        (vec![5], None, true, Some(MaybeSplit)),
        (vec![5, 5, 6], None, false, Some(MaybeSplit)),
        (vec![4, 5], None, false, Some(Whole)),
        (vec![], Some(true), false, None),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let source = Marked { marks: marks.into(), has_commit, keeps_snapshot, ..Marked::default() };
        let options = CopyOptions { partitions: 1, supports_surveys: true, ..Default::default() };
        let manifest = copy(&source, &mut Verifier::new(target(folder.path()), drop), options).await.unwrap();
        assert_eq!((manifest.transactions, manifest.format), (expected, if expected.is_some() { 4 } else { 3 }));
        let asked = source.asked.take();
        assert_eq!(asked.is_empty(), expected.is_none(), "a cluster without transactions takes no snapshot");
        assert_eq!(asked.last() == Some(&SnapshotRequest::Release(7)), expected.and(keeps_snapshot).is_some());
    }
}

#[tokio::test]
async fn an_increment_copies_a_partition_with_a_commit_again() {
    let (folder, source) = (tempfile::tempdir().unwrap(), Marked { has_commit: true, ..Marked::default() });
    for _ in 0..2 {
        let options =
            CopyOptions { partitions: 1, supports_surveys: true, since: Some(Since::Latest), ..Default::default() };
        let manifest = copy(&source, &mut Verifier::new(target(folder.path()), drop), options).await.unwrap();
        assert_eq!(manifest.transactions, Some(Transactions::MaybeSplit));
    }
}
