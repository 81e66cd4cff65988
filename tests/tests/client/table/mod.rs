//! Each kind of call meets each fault in each client, on real processes. The reference model judges the results.
//!
//! Every call gets a new client, which begins at the node with the fault. Afterwards its key is written at other nodes, and
//! read once the fault has ended. So an attempt that is carried out late shows too.
//!
//! The clients also play the [`scenarios`] of a proxy. With `--nocapture`, the test prints all results as a table.

mod balancer;
mod command_line;
mod drivers;
mod faults;
mod python;
mod report;
mod rust;
mod scenarios;
mod sick_nodes;

use std::path::Path;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant, UNIX_EPOCH};

use rondo_client::Authorities;
use rondo_model::{Answer, Bucket, Caller, Circumstances, Condition, Kind, Operation, Request, judge};
use rondo_tests::{Cluster, request};
use serde_json::{Value, json};

use faults::{FAULTS, Stage};
use report::{FAILED, applies};

const NEWEST_NODE: &str = "newest Node";
const KINDS: &[Kind] = &[Kind::Siblings, Kind::Merge, Kind::Linearizable];
/// On a busy machine, the healthy nodes can be too slow for a call. Each further one meets the fault again.
const TRIES_MAX: usize = 3;

/// When the calls began, also as the time since 1970.
static BEGINNING: LazyLock<(Instant, Duration)> = LazyLock::new(|| (Instant::now(), UNIX_EPOCH.elapsed().unwrap()));

/// Makes the call that a line stands for, or a batch of several, with a new client for these endpoints. Returns the
/// results as lines.
type Library<'a> = &'a (dyn Fn(&str, &[Value]) -> Vec<Value> + Sync);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Row {
    Get,
    List,
    Put,
    Delete,
    DeleteMany,
    Renew,
    Patch,
    Add,
    JsonPatch,
    BoundedAdd,
    Batch,
}

impl Row {
    const ALL: &[Self] = &[
        Self::Get,
        Self::List,
        Self::Put,
        Self::Delete,
        Self::DeleteMany,
        Self::Renew,
        Self::Patch,
        Self::Add,
        Self::JsonPatch,
        Self::BoundedAdd,
        Self::Batch,
    ];

    /// The kinds of buckets for each of its calls. A client makes most calls in the same way in any bucket, so the kinds take
    /// turns: every fault meets each kind in some client, and every client meets each kind in some fault.
    fn buckets(self, turn: usize) -> impl Iterator<Item = &'static [Kind]> {
        match self {
            Self::Batch => KINDS.chunks(KINDS.len()),
            Self::Patch | Self::Add => KINDS[1..].chunks(1),
            Self::JsonPatch | Self::BoundedAdd => KINDS[2..].chunks(1),
            _ => KINDS[turn % KINDS.len()..][..1].chunks(1),
        }
    }

    /// Whether the row can make this request, and a key with a value allows it.
    fn has(self, request: &Request) -> bool {
        match (self, &request.operation) {
            _ if request.condition == Some(Condition::Absent) => false,
            (Self::List, Operation::Get) | (Self::DeleteMany, Operation::Delete) => is_plain(request),
            (Self::Renew, Operation::Refresh) => request.context.is_none(),
            (Self::JsonPatch, Operation::Patch(patch)) => patch["a"].is_string(),
            (Self::Get, Operation::Get)
            | (Self::Put, Operation::Put(_))
            | (Self::Delete, Operation::Delete)
            | (Self::Patch, Operation::Patch(_))
            | (Self::Add | Self::BoundedAdd, Operation::Add(..)) => true,
            _ => false,
        }
    }

    /// Turns a line into the call of this row that has the same effect on a key with this value. A JSON Patch and a bounded
    /// addition would be refused a second time.
    fn adapt(self, mut line: Value, present: &Value) -> Value {
        match self {
            Self::List => line["op"] = "list".into(),
            Self::DeleteMany => line["op"] = "delete_many".into(),
            Self::BoundedAdd => (line["min"], line["max"]) = (0.into(), line["add"].clone()),
            Self::JsonPatch => {
                let change = json!({"op": "add", "path": "/a", "value": line["value"]["a"]});
                line["value"] = json!([{"op": "test", "path": "", "value": present}, change]);
                line["op"] = "json_patch".into();
            }
            _ => {}
        }
        line
    }
}

fn is_plain(request: &Request) -> bool {
    request.context.is_none() && request.condition.is_none() && request.ttl.is_none()
}

fn now() -> Duration {
    BEGINNING.0.elapsed()
}

/// One call of the table, with its keys.
struct Cell<'a> {
    row: Row,
    library: Library<'a>,
    caller: Caller,
    /// The value that was stored last.
    present: Value,
    has_passed: bool,
}

impl<'a> Cell<'a> {
    fn new(name: &str, row: Row, kinds: &[Kind], library: Library<'a>) -> Self {
        // With its last character, no key is the prefix of another.
        let (key, buckets) = (format!("{name}-{row:?}."), Vec::from_iter(kinds.iter().copied().map(Bucket::of)));
        let seed = format!("{key}{kinds:?}{}", std::env::var("RONDO_TEST_SEED").unwrap_or_default());
        let caller = Caller::new(&key, &buckets, xxhash_rust::xxh3::xxh3_64(seed.as_bytes()), BEGINNING.1);
        Self { row, library, caller, present: Value::Null, has_passed: false }
    }

    fn send(&mut self, library: Library<'_>, endpoints: &str, lines: &[Value]) -> Vec<Answer> {
        let mut results = library(endpoints, lines);
        if lines[0]["op"] == "get" && lines[0]["conflicts"] == true {
            let mut both = results[0]["value"].take();
            (results[0]["value"], results[0]["conflicts"]) = (both["value"].take(), both["conflicts"].take());
        }
        self.caller.end(&results, now())
    }

    /// Makes a plain call on each key, until it has succeeded. The Rust client takes the least CPU time for that.
    fn on_each_key(&mut self, row: Row, endpoints: &str) {
        let library = |endpoints: &str, lines: &[Value]| rust::call(endpoints, Authorities::default(), lines);
        for key in 0..self.caller.histories().len() {
            let has_succeeded = (0..TRIES_MAX).any(|_| {
                let line = self.caller.call(key, |request| row.has(request) && is_plain(request), now());
                line.get("value").inspect(|&value| self.present = value.clone());
                matches!(self.send(&library, endpoints, &[line])[0], Answer::Read(_) | Answer::Written(_))
            });
            assert!(has_succeeded, "a call at healthy nodes fails: {}", self.transcript());
        }
    }

    /// Makes the row's call at a node with a fault.
    fn meet(&mut self, faulty: &str, healthy: &str) {
        let row = self.row;
        self.has_passed = (0..TRIES_MAX).any(|earlier| {
            if earlier > 0 {
                eprintln!("once more: {}", self.transcript());
                self.on_each_key(Row::Put, healthy);
            }
            let lines = match row {
                Row::Batch => self.caller.batch(4, now()),
                _ => vec![row.adapt(self.caller.call(0, |request| row.has(request), now()), &self.present)],
            };
            let answers = self.send(self.library, &format!("{faulty},{healthy}"), &lines);
            answers.iter().all(|answer| matches!(answer, Answer::Read(_) | Answer::Written(_) | Answer::Refused(_)))
        });
    }

    fn transcript(&self) -> String {
        let calls = self.caller.histories().iter().flat_map(|key| key.calls.iter().map(move |call| (key, call)));
        calls.map(|(key, call)| format!("\n  {}/{}: {call}", key.bucket.name(), key.key)).collect::<Vec<_>>().concat()
    }

    fn complaints(&self) -> Vec<String> {
        let circumstances = Circumstances { clock_error: Duration::from_millis(100), ..Circumstances::default() };
        let wrong =
            self.caller.histories().iter().filter_map(|it| Some(it.transcript(&judge(it, &circumstances).err()?)));
        wrong.chain((!self.has_passed).then(|| format!("no call gets past the fault: {}", self.transcript()))).collect()
    }
}

/// The calls mostly wait, so they all run at the same time.
fn in_each<'a>(cells: &mut [Vec<Cell<'a>>], work: impl Fn(&mut Cell<'a>) + Sync) {
    std::thread::scope(|scope| cells.iter_mut().flatten().for_each(|cell| _ = scope.spawn(|| work(cell))));
}

fn create_buckets(cluster: &Cluster) {
    for bucket in KINDS.iter().copied().map(Bucket::of) {
        cluster.nodes().iter().for_each(|node| _ = node.set_bucket(&bucket.name(), &bucket.properties()).expect(200));
    }
}

/// Lets each kind of call meet each fault. Returns the cells of each fault, and in them those of each client.
fn meet_faults<'a>(stage: &mut Stage, clients: &[(&str, Library<'a>)]) -> Vec<Vec<Vec<Cell<'a>>>> {
    let healthy = stage.healthy();
    let mut all = Vec::new();
    for (number, (fault, during)) in FAULTS.into_iter().enumerate() {
        let cells_of = |(column, &(client, library)): (usize, &(&str, Library<'a>))| {
            let name = format!("{fault} {client}").replace(' ', "-");
            let rows = Row::ALL.iter().filter(|row| applies(client, &format!("{row:?}")));
            let calls = rows.flat_map(|&row| row.buckets(number + column).map(move |kinds| (row, kinds)));
            Vec::from_iter(calls.map(|(row, kinds)| Cell::new(&name, row, kinds, library)))
        };
        let mut cells = Vec::from_iter(clients.iter().enumerate().map(cells_of));
        in_each(&mut cells, |cell| cell.on_each_key(Row::Put, &healthy));
        during(stage, &mut |faulty| {
            in_each(&mut cells, |cell| {
                cell.meet(faulty, &healthy);
                [Row::Get, Row::Put].into_iter().for_each(|row| cell.on_each_key(row, &healthy));
            });
        });
        eprintln!("{fault}: until {:.0?}", now());
        all.push(cells);
    }
    all.iter_mut().for_each(|cells| in_each(cells, |cell| cell.on_each_key(Row::Get, &healthy)));
    all
}

fn judged(cells: &[Cell<'_>]) -> String {
    let complaints = Vec::from_iter(cells.iter().flat_map(Cell::complaints));
    complaints.iter().for_each(|complaint| eprintln!("{complaint}"));
    if complaints.is_empty() { format!("ok, {} calls", cells.len()) } else { FAILED.into() }
}

/// Starts the drivers, and runs a test with all clients. If `RONDO_NEWEST_NODE` names a program, TypeScript also runs on that.
fn with_clients(folder: &Path, ca_file: &Path, test: impl FnOnce(&[(&str, Library<'_>)])) {
    // The tests share the Python environment and the Go program.
    static BUILDING: Mutex<()> = Mutex::new(());
    let building = BUILDING.lock().unwrap_or_else(PoisonError::into_inner);
    let python = python::start(folder, ca_file);
    let go = drivers::go(folder, ca_file);
    drop(building);

    let script = drivers::build_typescript(folder);
    let typescript = drivers::node("node".as_ref(), &script, ca_file, &folder.join("typescript.log"));
    let start_newest = |node| drivers::node(Path::new(&node), &script, ca_file, &folder.join("newest-node.log"));
    let newest = std::env::var_os("RONDO_NEWEST_NODE").map(start_newest);

    let all: [(&str, Library<'_>); 7] = [
        ("Rust", &|endpoints, lines| rust::call(endpoints, Authorities::of_file(ca_file).unwrap(), lines)),
        ("Python", &|endpoints, lines| python.call("/sync", endpoints, lines)),
        ("Python async", &|endpoints, lines| python.call("/async", endpoints, lines)),
        ("command line", &|endpoints, lines| command_line::call(endpoints, ca_file, lines)),
        ("TypeScript", &|endpoints, lines| typescript.call("/", endpoints, lines)),
        ("Go", &|endpoints, lines| go.call("/", endpoints, lines)),
        (NEWEST_NODE, &|endpoints, lines| newest.as_ref().unwrap().call("/", endpoints, lines)),
    ];
    test(&Vec::from_iter(all.into_iter().filter(|&(name, _)| name != NEWEST_NODE || newest.is_some())));
}

#[test]
#[cfg_attr(
    not(all(has = "python3", has = "node", has = "tsc", has = "go")),
    ignore = "needs Python 3.11, Node 20, tsc and Go, and installs the dependencies of the Python client"
)]
fn every_client_gets_past_every_fault() {
    let (shared, _) = super::shared();
    let mut stage = Stage::start();
    create_buckets(&stage.cluster);

    let (folder, ca_file) = (stage.cluster.directory().to_owned(), stage.ca_file());
    with_clients(&folder, &ca_file, |clients| {
        // The version of Node matters only for its connections, which `sick_nodes` tests.
        let clients = Vec::from_iter(clients.iter().copied().filter(|&(name, _)| name != NEWEST_NODE));

        let mut rows = scenarios::run(&shared, &clients);
        drop(shared);
        for ((fault, _), cells) in FAULTS.iter().zip(meet_faults(&mut stage, &clients)) {
            rows.push((format!("each call: {fault}"), cells.iter().map(|cells| judged(cells)).collect()));
        }

        report::check(&clients, &rows);
    });
}

/// The clients put the lines of one key into separate requests. A program without them relies on the node.
#[test]
fn a_node_keeps_the_order_of_the_lines_of_a_key() {
    let (cluster, _) = super::shared();
    create_buckets(&cluster);
    let (url, batch) = (cluster[0].url(""), cluster[0].url("/v1/batch"));
    let plain =
        |_: &str, lines: &[Value]| parsed(&request("POST", &batch).body(joined(lines)).send().expect(200).text());
    for number in 0..5 {
        let mut cell = Cell::new(&format!("plain-{number}"), Row::Batch, KINDS, &plain);
        (0..3).for_each(|_| cell.meet(&url, &url));
        assert!(cell.complaints().is_empty(), "{}", cell.complaints().join("\n"));
    }
}

fn joined(lines: &[Value]) -> String {
    Vec::from_iter(lines.iter().map(Value::to_string)).join("\n")
}

fn parsed(text: &str) -> Vec<Value> {
    serde_json::Deserializer::from_str(text).into_iter().map(Result::unwrap).collect()
}

/// The result of a call that has failed with this status.
fn failure(status: u16, maybe_applied: bool, why: &str) -> Value {
    let (status, outcome) = if maybe_applied { (503, "unknown") } else { (status, "not-applied") };
    json!({"status": status, "error": {"type": why, "outcome": outcome}})
}
