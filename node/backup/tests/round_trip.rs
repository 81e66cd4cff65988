//! Backups in a folder: what was written is read again, and no damage goes unnoticed (B2, B3).

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::cell::Cell;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use rondo_api::backup::{Definitions, Page, PageRequest, PageRow, RowId, encode};
use rondo_backup::{
    BackupName, BackupReader, BackupWriter, Catalogue, CopyOptions, Depth, Error, Plan, Source, Target, Verifier, copy,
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
    let plan = Plan { cluster: "c".into(), partitions: PARTITIONS, builds_on: on.map(name), encrypted_to: None };
    BackupWriter::begin(target(folder), name(hour), plan, run).await.unwrap().unwrap()
}

async fn resume(folder: &Path, hour: u8, run: u64) -> BackupWriter {
    let plan = Plan { cluster: "c".into(), partitions: PARTITIONS, builds_on: None, encrypted_to: None };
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
    writer.finish(Definitions::default(), "2026-12-22T23:00:00Z".into()).await.unwrap();
}

async fn reader(folder: &Path, hour: u8) -> BackupReader {
    let target = target(folder);
    let chain = Catalogue::read(target.clone()).await.unwrap().chain(&name(hour)).unwrap();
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
    let catalogue = Catalogue::read(target(folder)).await.unwrap();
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
    let refused = writer.finish(Definitions::default(), "2026-12-22T23:00:00Z".into()).await.unwrap_err();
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
    let prune = async |keep| Verifier::new(target(folder.path()), drop).prune(keep).await;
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

/// A partition of two pages, whose owner fails after the first one. A bucket gets properties meanwhile.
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

    async fn definitions(&self) -> Result<Definitions, Error> {
        Ok(Definitions { buckets: [(format!("b{}", self.failures.get()), Default::default())].into(), tokens: None })
    }

    fn notice(&self, _: &str) {}
}

#[tokio::test]
async fn a_copy_continues_behind_the_last_page_with_another_owner() {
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
    assert!(stopped.to_string().contains("run one at a time"), "{stopped}");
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
    let plan = Plan { cluster: "c".into(), partitions: PARTITIONS, builds_on: None, encrypted_to: None };
    assert!(BackupWriter::begin(target(folder.path()), name(1), plan, 2).await.unwrap().is_none());
    write(&first, 0, &[], &[]).await;
    write(&first, 1, &[], &[]).await;
    let second = resume(folder.path(), 1, 2).await;
    finish(second).await;
    // The first run has checked that it is alone before the second one began.
    resume(folder.path(), 1, 1).await;
    let refused = first.finish(Definitions::default(), "2026-12-22T23:30:00Z".into()).await.unwrap_err();
    assert!(refused.to_string().contains("run one at a time"), "{refused}");
}
