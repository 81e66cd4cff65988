//! The migration of engine format 1: interrupted, on a failing disk, and with damaged files.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rondo_storage::engine::{DiskEngine, Engine, EngineOptions, Keyspace};
use rondo_storage::store::{DataDirectory, MigrationProgress};
use rondo_tests::{Child, Cluster, binary, command, copy_directory, eventually, holds, own_ip, rondo};
use rustix::fs::{CWD, FileType, Mode, mknodat, statvfs};

use super::fixture::{FIRST, Fixture, files_in, replace_sealed};
use super::sample::{self, PATIENCE, PLAIN_KEYS};
use super::stored;

pub(super) type Rows = BTreeMap<(Keyspace, Bytes), Bytes>;

const KEPT: &str = "quarantine-format-1";
/// The sample takes several batches and tables.
const MEMTABLE_BYTES: u64 = 48 << 10;

fn options() -> EngineOptions {
    EngineOptions { memtable_bytes: MEMTABLE_BYTES, log_segment_bytes: 64 << 10, ..EngineOptions::default() }
}

/// Migrates a data directory, if it needs that, and returns the rows of its engine.
pub(super) fn migrated_rows(dir: &Path) -> Rows {
    DataDirectory::open(dir).unwrap().migrate(&options(), &|_| ()).unwrap();
    assert!(!dir.join("engine.new").exists() && !dir.join("engine.old").exists());
    let engine = DiskEngine::open(&dir.join("engine"), &options()).unwrap();
    let of = |space| {
        engine.scan(space, b"", None, 10_000).unwrap().into_iter().map(move |(key, value)| ((space, key), value))
    };
    Keyspace::ALL.into_iter().flat_map(of).filter(|((_, key), _)| key != "store/migration").collect()
}

pub(super) fn count(rows: &Rows, keyspace: Keyspace, prefix: &str) -> usize {
    rows.keys().filter(|(space, key)| *space == keyspace && key.starts_with(prefix.as_bytes())).count()
}

/// Starts a node that may end at any time.
pub(super) fn spawn(
    binary: &Path,
    dir: &Path,
    variables: impl IntoIterator<Item = (String, String)>,
    log: &Path,
) -> Child {
    let mut server = command(binary);
    server.args(["server", "--client-addr", "127.0.0.1:0", "--peer-addr", "127.0.0.1:0", "--data-dir"]).arg(dir);
    server.env("RONDO_STORAGE__MEMTABLE_BYTES", MEMTABLE_BYTES.to_string()).envs(variables);
    server.env("RONDO_STORAGE__LOG_SEGMENT_BYTES", options().log_segment_bytes.to_string());
    Child::spawn(server, log)
}

/// Returns a new copy of the first node's directory, in place of the last one.
fn fresh(fixture: &Fixture) -> PathBuf {
    let dir = fixture.path("copy");
    let _ = fs::remove_dir_all(&dir);
    copy_directory(&fixture.path("n1"), &dir);
    dir
}

fn contents(dir: &Path) -> Vec<Vec<u8>> {
    files_in(dir).iter().map(|file| fs::read(file).unwrap()).collect()
}

fn flip(file: &Path, at: usize) {
    let mut bytes = fs::read(file).unwrap();
    bytes[at] ^= 1;
    fs::write(file, bytes).unwrap();
}

/// Migrates until the report that `stops`. Returns the reports.
fn interrupt(dir: &Path, stops: impl Fn(MigrationProgress) -> bool) -> Vec<MigrationProgress> {
    let reports = RefCell::new(Vec::new());
    let report = |now| {
        reports.borrow_mut().push(now);
        if stops(now) {
            resume_unwind(Box::new(()));
        }
    };
    let directory = DataDirectory::open(dir).unwrap();
    catch_unwind(AssertUnwindSafe(|| directory.migrate(&options(), &report))).unwrap_err();
    reports.into_inner()
}

fn is_copied(now: MigrationProgress) -> bool {
    matches!(now, MigrationProgress::Checked(_))
}

#[test]
fn tombstones_can_be_reaped_and_the_starts_of_the_other_nodes_stay_known() {
    let rows = migrated_rows(&fresh(&Fixture::unpack(FIRST, "clean")));
    let live = (0..PLAIN_KEYS).filter_map(sample::plain_value).count();
    assert_eq!(count(&rows, Keyspace::Names, "plain\0"), live);
    assert_eq!(count(&rows, Keyspace::Meta, "dead/"), PLAIN_KEYS - live);
    let seen: BTreeMap<String, rondo_storage::store::ReportedDisk> =
        serde_json::from_slice(&rows[&(Keyspace::Meta, "store/seen".into())]).unwrap();
    assert_eq!(seen.len(), 2);
}

#[test]
fn an_interrupted_migration_goes_on_where_it_was_and_leaves_the_old_files_alone() {
    let fixture = Fixture::unpack(FIRST, "killed");
    let (whole, at_once) = (migrated_rows(&fresh(&fixture)), interrupt(&fresh(&fixture), is_copied));
    assert!(at_once.len() > 3, "{at_once:?}");
    let dir = fresh(&fixture);
    let step_by_step: Vec<_> = at_once.iter().flat_map(|_| interrupt(&dir, |_| true)).collect();
    assert_eq!(step_by_step, at_once);
    assert!(contents(&dir.join("engine")) == contents(&fixture.path("n1/engine")));
    assert!(migrated_rows(&dir) == whole);
}

#[test]
fn a_migration_begins_anew_if_the_old_engine_has_changed_meanwhile() {
    let fixture = Fixture::unpack(FIRST, "clean");
    let whole = migrated_rows(&fresh(&fixture));
    interrupt(&fixture.path("n3"), is_copied);
    fs::rename(fixture.path("n3/engine.new"), fixture.path("n1/engine.new")).unwrap();
    assert!(migrated_rows(&fixture.path("n1")) == whole);
}

#[test]
fn a_copy_that_does_not_read_back_never_replaces_the_old_engine() {
    let fixture = Fixture::unpack(FIRST, "clean");
    let (whole, dir) = (migrated_rows(&fresh(&fixture)), fresh(&fixture));
    interrupt(&dir, is_copied);
    let tables = files_in(&dir.join("engine.new/tables"));
    flip(tables.iter().max_by_key(|table| table.metadata().unwrap().len()).unwrap(), 100);
    DataDirectory::open(&dir).unwrap().migrate(&options(), &|_| ()).unwrap_err();
    assert!(migrated_rows(&dir) == whole);
}

#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs Linux on x86-64")]
fn a_kill_or_a_failed_file_call_loses_nothing() {
    let fixture = Fixture::unpack(FIRST, "killed");
    let whole = migrated_rows(&fresh(&fixture));
    let exchange =
        ["kill-before 1", "kill-after 1", "kill-after 2", "eio 2"].map(|fault| format!("{fault} * rename engine*"));
    let faults = ["kill-after", "eio", "kill-before", "enospc"].into_iter().cycle();
    let copy = (1..90).step_by(6).zip(faults).map(|(call, fault)| format!("{fault} {call} * engine.new*"));
    let others = ["eio 5 * engine/log*", "eio 90 * engine/objects*", "kill-after 20 * engine.old*"].map(String::from);
    for (number, plan) in exchange.into_iter().chain(copy).chain(others).enumerate() {
        let (dir, disk, log) =
            (fresh(&fixture), rondo_tests::Disk::with_plan(&plan), fixture.path(&format!("{number}.log")));
        let mut node = spawn(binary(), &dir, disk.environment(&dir), &log);
        let has_started = || fs::read_to_string(&log).unwrap().contains("listening");
        eventually(PATIENCE, "the end of the migration", || {
            holds(node.ended().is_some() || has_started(), || plan.clone())
        });
        node.kill();
        assert_eq!(disk.counters().met, 1, "{plan}");
        let mut rows = migrated_rows(&dir);
        // A node that has started writes records of its own.
        rows.retain(|row, _| row.0 != Keyspace::Meta || whole.contains_key(row));
        assert!(rows == whole && !dir.join(KEPT).exists(), "{plan}");
    }
}

#[test]
fn no_damage_of_the_old_files_loses_a_row_silently() {
    let fixture = Fixture::unpack(FIRST, "clean");
    let (whole, mut reported) = (migrated_rows(&fresh(&fixture)), 0);
    let harms: [fn(&Path, usize); 3] = [
        |file, len| flip(file, len / 6),
        |file, len| File::options().write(true).open(file).unwrap().set_len(len as u64 / 7).unwrap(),
        |file, _| fs::remove_file(file).unwrap(),
    ];
    for (number, file) in files_in(&fresh(&fixture).join("engine")).iter().enumerate() {
        // Tables are alike, so they take turns.
        let is_table = file.parent().unwrap().ends_with("tables");
        for (kind, harm) in harms.iter().enumerate().filter(|(kind, _)| !is_table || number % 3 == *kind) {
            let dir = fresh(&fixture);
            harm(file, file.metadata().unwrap().len() as usize);
            let (before, rows) = (contents(&dir.join("engine")), migrated_rows(&dir));
            if fs::read_to_string(dir.join("node.json")).unwrap().contains("everything") {
                assert!(contents(&dir.join(KEPT)) == before && rows.len() > whole.len() * 3 / 4, "{file:?} {kind}");
                reported += 1;
            } else {
                assert!(rows == whole, "{file:?} {kind}");
            }
        }
    }
    assert!(reported > 10, "{reported}");
}

#[test]
fn a_damaged_block_costs_only_its_rows_and_the_other_replicas_bring_them_back() {
    let fixture = Fixture::unpack(FIRST, "killed");
    let whole = count(&migrated_rows(&fresh(&fixture)), Keyspace::Objects, "");
    files_in(&fixture.path("n1/engine/objects/tables")).iter().for_each(|table| flip(table, 0));
    let left = count(&migrated_rows(&fresh(&fixture)), Keyspace::Objects, "");
    assert!(whole / 2 < left && left < whole, "{left} of {whole}");

    let cluster = stored::start(&fixture);
    assert!(cluster[0].log_text().contains("the block at byte 0 is damaged"), "{}", cluster[0].log_text());
    assert_eq!(cluster[0].metric("rondo_store_quarantined_engines"), 1.0);
    eventually(PATIENCE, "the refill", || {
        holds(cluster[0].metric("rondo_store_untrusted_partitions") == 0.0, String::new)
    });
    for number in (0..PLAIN_KEYS).filter(|&number| sample::plain_value(number).is_some()) {
        let versions = |node: usize| cluster[node].local("plain", &format!("{number:03}"))["versions"].take();
        assert!(versions(0)[0].is_object() && versions(0) == versions(1), "key {number}");
    }
}

#[test]
fn without_space_for_the_copy_the_start_is_refused_at_once() {
    let fixture = Fixture::unpack(FIRST, "clean");
    let (dir, address) = (fixture.path("n1"), format!("{}:0", own_ip()));
    // Sparse files make the old engine larger than the disk.
    let disk = statvfs(&dir).unwrap();
    for id in 1_000..1_064 {
        File::create(dir.join(format!("engine/names/tables/{id}")))
            .unwrap()
            .set_len(disk.f_blocks * disk.f_frsize / 64)
            .unwrap();
    }
    let server = rondo(["server", "--client-addr", &address, "--peer-addr", &address]).env("RONDO_DATA_DIR", &dir);
    server.run().expect(1).says(&["must be migrated", "MiB of free space", "the data is unchanged"]);
    assert!(dir.join("engine/FORMAT").exists() && !dir.join("engine.new").exists());
}

#[test]
fn a_long_migration_answers_probes_and_can_be_stopped() {
    const WAITING: &str = "the migration of its data: 0 % copied";
    let (fixture, mut cluster) = (Fixture::unpack(FIRST, "clean"), Cluster::builder(0).bind());
    let held_up = |dir: &Path| dir.join("engine/objects/current");
    let node = cluster.add_with(|node| {
        // The migration waits at this pipe until the test writes the file's content into it.
        copy_directory(&fixture.path("n1"), node.data_dir());
        fs::remove_file(held_up(node.data_dir())).unwrap();
        mknodat(CWD, held_up(node.data_dir()), FileType::Fifo, Mode::RWXU, 0).unwrap();
    });
    node.get("/livez").expect(200);
    assert!(node.get("/readyz").problem(503)["detail"].as_str().unwrap().contains(WAITING));
    assert_eq!(node.object("PUT", "b", "k").send().problem(503)["outcome"], "not-applied");
    assert!(rondo(["status", "--ready", "--endpoint", &node.url("")]).run().expect(4).text().contains(WAITING));
    assert!(node.terminate().success());

    node.start();
    node.get("/livez").expect(200);
    fs::write(held_up(node.data_dir()), fs::read(held_up(&fixture.path("n1"))).unwrap()).unwrap();
    eventually(PATIENCE, "the start", || holds(node.get("/metrics").status == 200, || node.log_tail()));
    assert_eq!(node.metric("rondo_store_quarantined_engines"), 0.0);
}

/// The first release stores this state for a moment, while an empty node replaces a lost one.
#[test]
fn a_node_that_has_just_claimed_the_place_of_a_lost_member_is_that_member() {
    let fixture = Fixture::unpack(FIRST, "killed");
    let (id, file) = (DataDirectory::open(&fixture.path("n2")).unwrap().node(), fixture.path("n2/cluster.json"));
    let claim = format!(r#""Claimed":{{"node":{},"start":2,"founding":"#, serde_json::json!(id));
    let claimed = replace_sealed(&fs::read_to_string(&file).unwrap(), "\"Formed\": ", &claim);
    fs::write(file, replace_sealed(&claimed, "\n}", "}\n}")).unwrap();
    stored::start(&fixture).settled(&[0, 1, 2], "healthy");
}
