//! Damaged and outdated disks. No answer is wrong, damage is counted and repaired from the replicas, and no dot is used
//! twice.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rondo_tests::{Cluster, Node, copy_directory, eventually, holds, rondo};

const KEYS: usize = 300;
const REPAIRED: Duration = Duration::from_secs(60);
/// Small, so that the data is in tables as well as in the log.
const MEMTABLE_BYTES: usize = 64 << 10;

fn start() -> Cluster {
    let cluster = Cluster::for_faults(3).env("RONDO_STORAGE__MEMTABLE_BYTES", MEMTABLE_BYTES).start();
    cluster.settled(&[0, 1, 2], "healthy");
    cluster
}

/// The acknowledged writes: key and value.
type Written = BTreeMap<String, String>;

/// Returns a value that cannot be compressed.
fn value(key: &str, version: &str) -> String {
    let mut state = key
        .bytes()
        .chain(version.bytes())
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    let mut text = format!("{key} {version} ");
    while text.len() < 1_000 {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        text += &format!("{:016x}", state);
    }
    text
}

fn write(cluster: &Cluster, nodes: &[usize], keys: std::ops::Range<usize>, version: &str, written: &mut Written) {
    for number in keys {
        let key = format!("key-{number}");
        let value = value(&key, version);
        let node = &cluster[nodes[number % nodes.len()]];
        node.object("PUT", "d", &key).w(nodes.len()).body(value.as_bytes()).send().expect(204);
        written.insert(key, value);
    }
}

/// Reads every key through every node at R=1 and R=2. Each answer must be the acknowledged value. Neither a damaged row
/// nor a disk that may lack writes counts as a vote.
fn never_wrong(cluster: &Cluster, written: &Written, damage: &str) {
    answers(cluster, written, damage, |_, _| false);
}

/// As [`never_wrong`], except for the answers that `may_be` allows, given R and the status.
fn answers(cluster: &Cluster, written: &Written, damage: &str, may_be: impl Fn(usize, u16) -> bool) {
    for node in cluster.nodes() {
        for (key, value) in written {
            for r in [1, 2] {
                let get = node.object("GET", "d", key).r(r).send();
                let right = get.status == 200 && get.text() == *value;
                assert!(
                    right || may_be(r, get.status),
                    "{damage}: {key} at R={r} from {}: {} {}",
                    node.name(),
                    get.status,
                    get.text()
                );
            }
        }
    }
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// Returns the non-empty files of a stopped node's engine: either its tables or its log.
fn engine_files(node: &Node, tables: bool) -> Vec<PathBuf> {
    let all = files(&node.data_dir().join("engine"));
    let wanted = |path: &PathBuf| {
        let place = path.to_string_lossy().into_owned();
        place.contains("/tables/") == tables && (tables || place.contains("/log")) && path.metadata().unwrap().len() > 0
    };
    let found: Vec<_> = all.iter().filter(|path| wanted(path)).cloned().collect();
    assert!(!found.is_empty(), "nothing to damage among {all:?}");
    found
}

fn overwrite(path: &Path, at: u64, change: impl Fn(u8) -> u8, bytes: usize) {
    let mut file = OpenOptions::new().read(true).write(true).open(path).unwrap();
    let mut there = vec![0; bytes];
    file.seek(SeekFrom::Start(at)).unwrap();
    let read = file.read(&mut there).unwrap();
    let changed: Vec<u8> = there[..read].iter().map(|&byte| change(byte)).collect();
    file.seek(SeekFrom::Start(at)).unwrap();
    file.write_all(&changed).unwrap();
}

/// Flips a bit every 2,000 bytes.
fn flip_bits(paths: &[PathBuf]) {
    for path in paths {
        let length = path.metadata().unwrap().len();
        (500..length).step_by(2_000).for_each(|at| overwrite(path, at, |byte| byte ^ 4, 1));
    }
}

/// Zeroes a page in the middle of each file's data. If only one file were damaged, newer files might have replaced all
/// of its rows.
fn zero_a_page(paths: &[PathBuf]) {
    for path in paths {
        let content = fs::read(path).unwrap();
        let end = content.iter().rposition(|&byte| byte != 0).unwrap_or(0);
        overwrite(path, (end / 2 / 4_096 * 4_096) as u64, |_| 0, 4_096);
    }
}

/// Returns the number of damaged rows that the node found, plus the engines that it moved aside.
fn counted(node: &Node) -> f64 {
    node.metric("rondo_store_damaged_total") + node.metric("rondo_store_quarantined_engines")
}

/// Reads every key, then waits until the third node trusts its disk and has every value on it.
fn repaired(cluster: &Cluster, written: &Written) {
    for (key, value) in written {
        let get = cluster[0].object("GET", "d", key).r(2).header("Rondo-Timeout", "20s").send().expect(200);
        assert_eq!(&get.text(), value);
    }
    let node = &cluster[2];
    eventually(REPAIRED, "a trusted disk", || {
        let untrusted = node.metric("rondo_store_untrusted_partitions");
        holds(untrusted == 0.0, || format!("{untrusted} partitions are not trusted"))
    });
    for (key, value) in written {
        eventually(REPAIRED, "a repaired disk", || {
            node.object("GET", "d", key).r(3).send();
            let local = node.local("d", key);
            let whole = local["damaged"] == false && local["versions"][0]["text"] == value.as_str();
            holds(whole, || format!("{key}: {} {}", local["damaged"], local["versions"][0]["etag"]))
        });
    }
}

#[test]
fn damaged_tables_give_no_wrong_value_and_are_repaired() {
    let mut cluster = start();
    let mut written = Written::new();
    write(&cluster, &[0, 1, 2], 0..KEYS, "first", &mut written);
    for (name, damage) in [("bits flipped", flip_bits as fn(&[PathBuf])), ("a page zeroed", zero_a_page)] {
        assert_eq!(cluster[2].terminate().code(), Some(0));
        damage(&engine_files(&cluster[2], true));
        cluster[2].start();
        cluster[2].wait_ready();
        never_wrong(&cluster, &written, name);
        assert!(counted(&cluster[2]) > 0.0, "{name}: no damage was noticed");
        repaired(&cluster, &written);
        never_wrong(&cluster, &written, name);
        write(&cluster, &[0, 1, 2], 0..KEYS, name, &mut written);
    }
}

#[test]
fn a_damaged_log_gives_no_wrong_value_and_is_repaired() {
    // With memtables of the default size, everything that is written here is only in the log.
    let mut cluster = Cluster::for_faults(3).start();
    cluster.settled(&[0, 1, 2], "healthy");
    let mut written = Written::new();
    for (name, damage) in [("bits flipped", flip_bits as fn(&[PathBuf])), ("a page zeroed", zero_a_page)] {
        write(&cluster, &[0, 1, 2], 0..KEYS / 3, name, &mut written);
        // Killed, not terminated: a clean stop leaves nothing in the log.
        cluster[2].kill();
        damage(&engine_files(&cluster[2], false));
        cluster[2].start();
        cluster[2].wait_ready();
        never_wrong(&cluster, &written, name);
        assert!(counted(&cluster[2]) > 0.0, "{name}: no damage was noticed");
        repaired(&cluster, &written);
        never_wrong(&cluster, &written, name);
    }
}

/// Records the value of every dot on every disk. A dot must never have two values.
fn note_dots(cluster: &Cluster, keys: usize, dots: &mut BTreeMap<(String, String, u64), String>) {
    for node in cluster.nodes() {
        for key in (0..keys).map(|number| format!("key-{number}")) {
            for version in node.local("d", &key)["versions"].as_array().unwrap() {
                let (actor, counter) = (version["dot"]["actor"].as_str().unwrap(), version["dot"]["counter"].as_u64());
                let text = version["text"].as_str().unwrap_or("deleted").to_string();
                let seen = dots.entry((key.clone(), actor.into(), counter.unwrap())).or_insert_with(|| text.clone());
                assert_eq!(*seen, text, "{}: a dot of {key} was used twice", node.name());
            }
        }
    }
}

#[test]
fn an_old_copy_of_a_directory_loses_nothing_and_repeats_no_dot() {
    let mut cluster = start();
    let (mut written, mut dots) = (Written::new(), BTreeMap::new());
    let keys = KEYS / 3;
    write(&cluster, &[0, 1, 2], 0..keys, "old", &mut written);
    let data = cluster[2].data_dir().to_path_buf();
    let old = cluster.directory().join("old");
    note_dots(&cluster, keys, &mut dots);
    assert_eq!(cluster[2].terminate().code(), Some(0));
    copy_directory(&data, &old);
    cluster[2].start();
    cluster[2].wait_ready();
    cluster.settled(&[0, 1, 2], "healthy");
    // The node coordinates these writes itself, so that the dots are its own. One other node acknowledges them too.
    for (number, version) in ["newer", "newest"].into_iter().enumerate() {
        for key in (number * keys / 4..keys).map(|number| format!("key-{number}")) {
            let value = value(&key, version);
            cluster[2].object("PUT", "d", &key).w(2).body(value.as_bytes()).send().expect(204);
            written.insert(key, value);
        }
        note_dots(&cluster, keys, &mut dots);
    }
    assert_eq!(cluster[2].terminate().code(), Some(0));
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&old, &data).unwrap();
    cluster[2].start();
    cluster[2].wait_ready();
    never_wrong(&cluster, &written, "an old copy");
    note_dots(&cluster, keys, &mut dots);
    cluster.settled(&[0, 1, 2], "healthy");
    for key in (0..keys).map(|number| format!("key-{number}")) {
        let value = value(&key, "after");
        let context = cluster[2].object("GET", "d", &key).r(2).send().expect(200).context();
        cluster[2].object("PUT", "d", &key).w(2).context(&context).body(value.as_bytes()).send().expect(204);
        written.insert(key, value);
    }
    note_dots(&cluster, keys, &mut dots);
    never_wrong(&cluster, &written, "written after an old copy");
    assert!(dots.len() >= 3 * keys, "{} dots were seen, too few to prove anything", dots.len());
}

/// Puts a directory in the place of each file. The disk works, but reads of the files fail.
fn make_unreadable(paths: &[PathBuf]) {
    for path in paths {
        fs::rename(path, path.with_extension("kept")).unwrap();
        fs::create_dir(path).unwrap();
    }
}

fn make_readable(paths: &[PathBuf]) {
    for path in paths {
        fs::remove_dir(path).unwrap();
        fs::rename(path.with_extension("kept"), path).unwrap();
    }
}

/// All nodes have the error at once. If they took it for damage, three empty disks would refill each other.
#[test]
fn an_engine_that_cannot_be_read_ends_the_start_and_stays_as_it_is() {
    let mut cluster = start();
    let mut written = Written::new();
    write(&cluster, &[0, 1, 2], 0..KEYS / 3, "v", &mut written);
    cluster.nodes_mut().iter_mut().for_each(Node::kill);
    for node in cluster.nodes_mut() {
        let engine = files(&node.data_dir().join("engine"));
        make_unreadable(&engine);
        let data = node.data_dir().to_str().unwrap();
        let server = ["server", "--data-dir", data, "--client-addr", "127.0.0.1:0", "--peer-addr", "127.0.0.1:0"];
        rondo(server).run().expect(1).says(&["cannot be opened and was left as it is"]);
        make_readable(&engine);
    }
    cluster.start_missing();
    cluster.settled(&[0, 1, 2], "healthy");
    never_wrong(&cluster, &written, "an engine that could not be read");
    let aside = |node: &Node| node.metric("rondo_store_quarantined_engines");
    assert!(cluster.nodes().iter().all(|node| aside(node) == 0.0), "a sound engine was moved aside");
}

/// The manifests of all three nodes are damaged. No engine opens, and no node has better data. The nodes must not
/// answer that keys are missing. Once the manifests are restored, the engines have everything.
#[test]
fn nodes_whose_engines_are_all_damaged_do_not_say_that_there_is_nothing() {
    let mut cluster = start();
    let mut written = Written::new();
    write(&cluster, &[0, 1, 2], 0..KEYS / 10, "v", &mut written);
    cluster.nodes_mut().iter_mut().for_each(Node::kill);
    let mut whole = Vec::new();
    for node in cluster.nodes() {
        let lists = files(&node.data_dir().join("engine"));
        let lists = lists.into_iter().filter(|path| path.to_string_lossy().contains("manifest-"));
        whole.push(lists.map(|path| (path.clone(), fs::read(path).unwrap())).collect::<Vec<_>>());
    }
    whole.iter().flatten().for_each(|(path, list)| fs::write(path, vec![0; list.len()]).unwrap());
    cluster.nodes_mut().iter_mut().for_each(Node::start);
    for node in cluster.nodes() {
        eventually(REPAIRED, "a damaged engine moved aside, and no answer", || {
            let answer = node.object("GET", "d", "key-1").try_send()?;
            assert_ne!(answer.status, 404, "{}: an empty disk was trusted", node.name());
            holds(answer.status == 503 && node.metric("rondo_store_quarantined_engines") == 1.0, || answer.text())
        });
    }

    cluster.nodes_mut().iter_mut().for_each(Node::kill);
    for (node, lists) in cluster.nodes().iter().zip(&whole) {
        let (data, engine) = (node.data_dir(), node.data_dir().join("engine"));
        let mut names = fs::read_dir(data).unwrap().map(|entry| entry.unwrap().path());
        let aside = names.find(|path| path.to_string_lossy().contains("quarantine-")).unwrap();
        fs::remove_dir_all(&engine).unwrap();
        fs::rename(aside, &engine).unwrap();
        lists.iter().for_each(|(path, list)| fs::write(path, list).unwrap());
    }
    cluster.start_missing();
    never_wrong(&cluster, &written, "engines put back");
}

#[test]
fn an_emptied_disk_is_filled_again() {
    let mut cluster = start();
    let mut written = Written::new();
    write(&cluster, &[0, 1, 2], 0..KEYS / 3, "v", &mut written);
    cluster[2].kill();
    // The node keeps its identity and loses its data.
    fs::remove_dir_all(cluster[2].data_dir().join("engine")).unwrap();
    cluster[2].start();
    cluster[2].wait_ready();
    never_wrong(&cluster, &written, "an emptied disk");
    repaired(&cluster, &written);
}

/// Returns the state of a node's scrub.
fn scrub(node: &Node) -> serde_json::Value {
    node.get("/v1/repair").expect(200).json()["scrub"].clone()
}

fn begin_scrub(node: &Node) {
    rondo(["repair", "--scrub", "--endpoint", &node.url("")]).run().expect(0);
}

#[test]
fn everything_on_a_disk_is_read_and_checked_where_somebody_asks() {
    // A scheduled pass begins a minute after the start. On a busy machine, it could come before the requested one.
    let on_request = Cluster::for_faults(3).env("RONDO_ANTI_ENTROPY__SCRUB_DAYS", 0);
    let mut cluster = on_request.env("RONDO_STORAGE__MEMTABLE_BYTES", MEMTABLE_BYTES).start();
    cluster.settled(&[0, 1, 2], "healthy");

    write(&cluster, &[0, 1, 2], 0..KEYS, "v", &mut Written::new());
    let before = scrub(&cluster[1]);
    assert!(before["last_complete"].is_null() && before["state"] == "idle", "{before}");
    begin_scrub(&cluster[1]);
    let complete = eventually(REPAIRED, "a complete pass", || {
        let now = scrub(&cluster[1]);
        holds(now["last_complete"].is_string() && now["state"] == "idle", || now.to_string()).map(|()| now)
    });
    // The scrub reads everything except the memtable.
    assert!(complete["checked_bytes"].as_u64().unwrap() > (KEYS * 1_000 / 2) as u64, "{complete}");
    cluster[1].restart();
    assert_eq!(scrub(&cluster[1])["last_complete"], complete["last_complete"], "the result outlives the process");
}

/// Returns an error unless every replica of the key has the value on its disk.
fn on_all_replicas(cluster: &Cluster, key: &str, value: &str) -> Result<(), String> {
    let held: Vec<_> = cluster.nodes().iter().map(|node| node.local("d", key)).collect();
    let whole = |local: &&serde_json::Value| local["damaged"] == false && local["versions"][0]["text"] == value;
    holds(held.iter().filter(|local| local["owner"] == true).filter(whole).count() == 3, || format!("{key}: {held:?}"))
}

/// Bits flip in all tables of two of five nodes, while the nodes run and no client reads them. No write that was
/// acknowledged at W=2 is lost, no answer is wrong, and both disks are repaired.
#[test]
fn bits_flipped_on_two_of_five_nodes_lose_nothing() {
    let cluster = Cluster::for_faults(5).env("RONDO_STORAGE__MEMTABLE_BYTES", MEMTABLE_BYTES).start();
    cluster.settled(&[0, 1, 2, 3, 4], "healthy");
    let mut written = Written::new();
    for number in 0..2 * KEYS {
        let (key, node) = (format!("key-{number}"), &cluster[number % 5]);
        let value = value(&key, "v");
        node.object("PUT", "d", &key).w(2).body(value.as_bytes()).send().expect(204);
        written.insert(key, value);
    }
    for (key, value) in &written {
        eventually(REPAIRED, "three replicas", || on_all_replicas(&cluster, key, value));
    }
    let damaged = [&cluster[1], &cluster[3]];
    for node in damaged {
        flip_bits(&engine_files(node, true));
        begin_scrub(node);
    }
    // Both nodes may own the same key. Until they are repaired, such a key has only one vote.
    answers(&cluster, &written, "bits flipped on two nodes", |r, status| r == 2 && status == 503);
    for (key, value) in &written {
        eventually(REPAIRED, "three replicas again", || on_all_replicas(&cluster, key, value));
    }
    for node in damaged {
        assert!(counted(node) > 0.0, "{}: no damage was noticed", node.name());
        eventually(REPAIRED, "a trusted disk", || {
            let untrusted = node.metric("rondo_store_untrusted_partitions");
            holds(untrusted == 0.0, || format!("{untrusted} partitions are not trusted"))
        });
    }
    never_wrong(&cluster, &written, "repaired");
}
