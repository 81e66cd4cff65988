//! Tests of intact and damaged tables against a model.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::disk::row::Row;

type Model = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

const ID: u64 = 5;

fn write(dir: &Path, keyspace: Keyspace, codec: Codec, model: &Model) -> TableInfo {
    let mut writer = TableWriter::create(dir, ID, TableKind::of(keyspace), codec).unwrap();
    for (key, value) in model {
        let value = value.as_deref().map(Bytes::copy_from_slice);
        writer.add(&Row::new(Bytes::copy_from_slice(key), value)).unwrap();
    }
    writer.finish().unwrap()
}

fn open(dir: &Path, keyspace: Keyspace, info: &TableInfo) -> Table {
    Table::open(dir, info.clone(), keyspace, TableKind::of(keyspace), &Arc::new(TablesShared::new(1 << 20))).unwrap()
}

fn get(table: &Table, key: &[u8], mode: IoMode) -> Result<Option<Option<Vec<u8>>>, ReadError> {
    let row = table.get(key, KeyHash::of(key), mode)?;
    Ok(row.map(|row| row.value.map(|value| value.to_vec())))
}

fn shown(row: Row) -> (Vec<u8>, Option<Vec<u8>>) {
    (row.key.to_vec(), row.value.map(|value| value.to_vec()))
}

/// Rows of many sizes. Some blocks have hundreds of rows, others have a single row that is larger than a block.
fn model(rows: u32) -> Model {
    let value = |row: u32| {
        let len = if row % 50 == 7 { 9_000 } else { row as usize % 90 };
        (row % 11 != 3).then(|| row.to_le_bytes().into_iter().cycle().take(len).collect())
    };
    (0..rows)
        .map(|row| (format!("{:05} {}", row * 2, "k".repeat(row as usize % 30)).into_bytes(), value(row)))
        .collect()
}

#[test]
fn a_table_says_what_was_written() {
    let dir = tempfile::tempdir().unwrap();
    for (keyspace, codec) in [(Keyspace::Objects, Codec::Plain), (Keyspace::Names, Codec::Lz4)] {
        let model = model(3_000);
        let info = write(dir.path(), keyspace, codec, &model);
        let removals = model.values().filter(|value| value.is_none()).count();
        assert_eq!((info.rows, info.removals), (3_000, removals as u64));
        assert_eq!(info.bytes, fs::metadata(path(dir.path(), ID)).unwrap().len());
        let table = open(dir.path(), keyspace, &info);
        for (key, value) in &model {
            assert_eq!(get(&table, key, IoMode::Blocking), Ok(Some(value.clone())));
            assert_eq!(get(&table, &[key, &b"x"[..]].concat(), IoMode::Blocking), Ok(None));
        }
        assert!([&b""[..], b"0", b"9"].iter().all(|key| get(&table, key, IoMode::Blocking) == Ok(None)));
        assert!(table.rows(b"", None, 64 << 10).map(|row| shown(row.unwrap())).eq(model));
        fs::remove_file(path(dir.path(), ID)).unwrap();
    }
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "needs a TMPDIR on a disk, whose cached pages can be seen and dropped"]
fn what_is_not_in_memory_is_not_waited_for() {
    let dir = tempfile::tempdir().unwrap();
    let model = model(1_000);
    let info = write(dir.path(), Keyspace::Objects, Codec::Plain, &model);
    let table = open(dir.path(), Keyspace::Objects, &info);
    let key = model.keys().next().unwrap();
    file::tests::forget(&path(dir.path(), ID));
    assert_eq!(get(&table, key, IoMode::NonBlocking), Err(ReadError::NeedsDisk));
    assert_eq!(get(&table, b"00001", IoMode::NonBlocking), Ok(None), "the filter is in memory");
    assert_eq!(get(&table, key, IoMode::Blocking), Ok(Some(model[key].clone())));
    assert_eq!(get(&table, key, IoMode::NonBlocking), Ok(Some(model[key].clone())));
}

/// Damage to any byte must make a row unreadable, never wrong. Other rows stay readable, and the list of damages covers
/// every unreadable row.
#[test]
fn damage_makes_rows_unknown_and_never_wrong() {
    let dir = tempfile::tempdir().unwrap();
    let model = model(1_500);
    let info = write(dir.path(), Keyspace::Objects, Codec::Plain, &model);
    let path = path(dir.path(), ID);
    let whole = fs::read(&path).unwrap();
    let mut counts = Vec::new();
    for at in (0..whole.len()).step_by(whole.len() / 150 + 1).chain([whole.len() - 1]) {
        fs::File::options().write(true).open(&path).unwrap().write_all_at(&[whole[at] ^ 0x40], at as u64).unwrap();
        let table = open(dir.path(), Keyspace::Objects, &info);
        let is_unknown = |key: &[u8]| match get(&table, key, IoMode::Blocking) {
            Ok(found) => {
                assert_eq!(found, Some(model[key].clone()), "byte {at}");
                false
            }
            Err(ReadError::Damaged(_)) => true,
            Err(other) => panic!("{other:?}"),
        };
        let unknown: Vec<_> = model.keys().filter(|key| is_unknown(key)).collect();
        let listed = table.shared.damages.list();
        let covers = |key: &[u8]| {
            listed.iter().any(|it| *it.first <= *key && it.last.as_ref().is_none_or(|last| *key <= **last))
        };
        assert!(unknown.iter().all(|key| covers(key)), "byte {at}: {listed:?}");
        if table.content.is_some() {
            counts.push(unknown.len());
            let rows = table.rows(b"", None, 64 << 10).filter_map(Result::ok).map(shown);
            let known: Model =
                model.iter().filter(|(key, _)| !unknown.contains(key)).map(|(k, v)| (k.clone(), v.clone())).collect();
            assert!(rows.eq(known), "byte {at}");
        }
        fs::File::options().write(true).open(&path).unwrap().write_all_at(&[whole[at]], at as u64).unwrap();
    }
    counts.sort_unstable();
    let middle = counts[counts.len() / 2];
    assert!((1..200).contains(&middle), "a damaged block makes {middle} of 1,500 rows unreadable");
}

#[test]
fn a_table_that_is_missing_opens_and_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let info = TableInfo { id: 9, first: b"b".to_vec(), last: b"d".to_vec(), bytes: 5_000, rows: 3, removals: 0 };
    let table = open(dir.path(), Keyspace::Hints, &info);
    assert!(matches!(get(&table, b"c", IoMode::NonBlocking), Err(ReadError::Damaged(_))));
    assert_eq!(get(&table, b"e", IoMode::NonBlocking), Ok(None));
    let rows: Vec<_> = table.rows(b"", None, 1).collect();
    assert!(matches!(rows[..], [Err(ReadError::Damaged(_))]), "{rows:?}");
    assert_eq!(table.shared.damages.list().len(), 1);
}

proptest! {
    #[test]
    fn ranges_agree_with_the_model(
        model in prop::collection::btree_map(
            prop::collection::vec(prop::sample::select(vec![0_u8, 1, 0xFF]), 1..6),
            prop::option::of(prop::collection::vec(any::<u8>(), 0..900)),
            1..80,
        ),
        from in prop::collection::vec(prop::sample::select(vec![0_u8, 1, 0xFF]), 0..6),
        to in prop::option::of(prop::collection::vec(prop::sample::select(vec![0_u8, 1, 0xFF]), 0..6)),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let info = write(dir.path(), Keyspace::Hints, Codec::Lz4, &model);
        let table = open(dir.path(), Keyspace::Hints, &info);
        let in_range = |key: &Vec<u8>| *key >= from && to.as_ref().is_none_or(|to| key < to);
        let rows: Vec<_> = table.rows(&from, to.as_deref(), 5_000).map(|row| shown(row.unwrap())).collect();
        let descending = table.rows_descending(&from, to.as_deref()).map(|row| shown(row.unwrap()));
        prop_assert!(descending.eq(rows.iter().rev().cloned()));
        prop_assert_eq!(rows, model.into_iter().filter(|(key, _)| in_range(key)).collect::<Vec<_>>());
    }
}
