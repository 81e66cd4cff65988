//! The scripts in docs/recipes.md do what the page says, exactly as they are printed.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test helpers")]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use rondo_tests::{Cluster, binary, eventually, holds, rondo, workspace};
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

/// Longest wait for something that takes seconds, on a busy machine.
const SOON: Duration = Duration::from_secs(60);
/// Longest wait for a lock of 30 s whose owner has died.
const EXPIRED: Duration = Duration::from_secs(120);

/// The scripts of the page in a directory, and a cluster for them.
struct Recipes {
    cluster: Cluster,
    directory: TempDir,
    page: String,
}

impl Recipes {
    /// Writes each script to the file that its second line names.
    fn new() -> Self {
        let (cluster, directory) = (Cluster::start(3), tempfile::tempdir().unwrap());
        let page = fs::read_to_string(workspace().join("docs/recipes.md")).unwrap();
        let scripts: Vec<&str> = page.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
        assert_eq!(scripts.len(), 14, "a script without a test, or a test without a script");
        for script in scripts {
            let name = script.lines().nth(1).unwrap().trim_start_matches("# ").split([' ', ':']).next().unwrap();
            let path = directory.path().join(name);
            fs::write(&path, script).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        Self { cluster, directory, page }
    }

    /// The same, with the linearizable buckets.
    fn with_buckets() -> Self {
        let recipes = Self::new();
        recipes.run("buckets.sh");
        recipes
    }

    /// Returns a command line of the page.
    #[track_caller]
    fn printed(&self, beginning: &str) -> &str {
        let lines = self.page.lines().filter_map(|line| line.strip_prefix("    "));
        let found: Vec<&str> = lines.filter(|line| line.starts_with(beginning)).collect();
        assert_eq!(found.len(), 1, "{beginning}: {found:?}");
        found[0]
    }

    /// A command line on one of several machines. Each machine asks another node first.
    fn on_machine(&self, machine: usize, line: &str) -> Command {
        let programs = [self.directory.path(), binary().parent().unwrap()].map(|path| path.display().to_string());
        let mut nodes: Vec<String> = self.cluster.nodes().iter().map(|node| node.url("")).collect();
        nodes.rotate_left(machine % 3);
        let mut command = Command::new("sh");
        command.args(["-c", line]).current_dir(self.directory.path()).env("MACHINE", machine.to_string());
        command.env("PATH", format!("{}:{}", programs.join(":"), std::env::var("PATH").unwrap()));
        command.env("RONDO_ENDPOINT", nodes.join(","));
        command
    }

    fn script(&self, line: &str) -> Command {
        self.on_machine(0, line)
    }

    /// Starts a command line that runs beside the test.
    fn start(&self, machine: usize, line: &str) -> Machine {
        let output = fs::File::create(self.directory.path().join(format!("output-{machine}"))).unwrap();
        let mut command = self.on_machine(machine, line);
        Machine(command.stdin(Stdio::null()).stdout(output).process_group(0).spawn().unwrap())
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        let Output { status, stdout, stderr } = self.script(line).output().unwrap();
        let (stdout, stderr) = (String::from_utf8(stdout).unwrap(), String::from_utf8_lossy(&stderr).into_owned());
        assert!(status.success(), "{line}: {status}\n{stdout}\n{stderr}");
        stdout
    }

    /// Runs a command line that must fail with this exit code.
    #[track_caller]
    fn fails(&self, code: i32, line: &str) {
        let output = self.script(line).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    }

    fn file(&self, name: &str) -> String {
        fs::read_to_string(self.directory.path().join(name)).unwrap_or_default()
    }

    fn has(&self, name: &str) -> bool {
        self.directory.path().join(name).exists()
    }

    /// Waits until a file has a text, and returns it.
    #[track_caller]
    fn written(&self, name: &str, within: Duration) -> String {
        eventually(within, name, || Some(self.file(name)).filter(|text| text.ends_with('\n')).ok_or("empty".into()))
    }

    fn rondo(&self, arguments: &[&str]) -> String {
        rondo(arguments).env("RONDO_ENDPOINT", self.cluster.endpoints()).run().expect(0).text()
    }
}

/// A command line with all processes that it has started. They end together, as in a power failure.
struct Machine(std::process::Child);

impl Machine {
    fn signal(&self, signal: Signal) {
        let _ = kill_process_group(Pid::from_child(&self.0), signal);
    }

    fn kill(&mut self) {
        self.signal(Signal::KILL);
        let _ = self.0.wait();
    }

    #[track_caller]
    fn ends_with(&mut self, code: i32) {
        let ended = eventually(EXPIRED, "the end of a script", || {
            self.0.try_wait().unwrap().ok_or_else(|| "it is still running".into())
        });
        assert_eq!(ended.code(), Some(code));
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.kill();
    }
}

fn files_in(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    entries.collect()
}

#[test]
#[cfg_attr(not(all(has = "curl", has = "gzip")), ignore = "needs curl and gzip")]
fn a_dump_comes_back() {
    let recipes = Recipes::new();
    let node = &recipes.cluster[0];
    for number in 0..50 {
        let value = vec![number; usize::from(number) * 10];
        node.object("PUT", "orders", &format!("order {number}"))
            .header("Rondo-Meta-Of", "Ann")
            .body(value)
            .send()
            .expect(204);
    }
    let backups = recipes.directory.path().join("backups");
    fs::create_dir(&backups).unwrap();
    recipes.run("./dump.sh orders backups");
    let files = files_in(&backups);
    assert!(files.len() == 1 && files[0].starts_with("orders-") && files[0].ends_with(".jsonl.gz"), "{files:?}");

    // Later the bucket is damaged by a careless script.
    node.object("PUT", "orders", "order 7").body("wrong").send().expect(204);
    node.object("PUT", "orders", "not in the dump").body("wrong").send().expect(204);
    node.object("DELETE", "orders", "order 8").send().expect(204);
    let unpacked = format!("gzip -dc backups/{}", files[0]);
    for damage in ["sed d", "sed 1d", "sed '$d'", "sed 's/\"Ann\"/0/'", "sed -n '1s/.*/key,value/p'"] {
        recipes.fails(1, &format!("{unpacked} | {damage} >damaged; ./restore.sh orders damaged"));
        assert_eq!(node.object("GET", "orders", "order 7").send().expect(200).text(), "wrong", "{damage}");
    }
    recipes.run("rondo bucket set small limits.value_bytes=10 && rondo put small/kept 1");
    recipes.fails(1, &format!("./restore.sh small backups/{}", files[0]));
    node.object("GET", "small", "kept").send().expect(200);
    recipes.run(&format!("cat backups/{} | ./restore.sh orders /dev/stdin", files[0]));
    assert_eq!(recipes.rondo(&["ls", "orders"]).lines().count(), 50);
    for number in 0..50 {
        let answer = recipes.cluster[1].object("GET", "orders", &format!("order {number}")).send().expect(200);
        assert_eq!(
            (answer.header("Rondo-Meta-Of"), &answer.body),
            (Some("Ann"), &vec![number; usize::from(number) * 10])
        );
    }
}

/// The counters of each round remember all additions, since there are never more than 15 others while one is repeated.
#[test]
#[cfg_attr(not(all(has = "curl", has = "gzip")), ignore = "needs curl and gzip")]
fn shells_count_together_while_a_node_dies() {
    const ROUNDS: usize = 15;
    let mut recipes = Recipes::with_buckets();
    let shared = recipes.printed("request.sh POST 'counters").replace("visits", "round-'$round'");
    let own = recipes.printed("request.sh POST \"counters").replace("$(uname -n)", "$MACHINE");
    let additions = format!("for time in 1 2 3 4 5; do {shared}; {own} > own-$MACHINE; done");
    let line = format!("set -eu; for round in $(seq {ROUNDS}); do {additions}; done");
    let mut shells: Vec<Machine> = (0..4).map(|machine| recipes.start(machine, &line)).collect();
    eventually(SOON, "a counter of the third round", || {
        let counter = recipes.cluster[1].object("GET", "counters", "round-3").try_send()?;
        holds(counter.status == 200, || counter.text())
    });
    recipes.cluster[0].kill();
    shells.iter_mut().for_each(|shell| shell.ends_with(0));
    let numbers =
        |machine| recipes.file(&format!("output-{machine}")).lines().map(|line| line.parse().unwrap()).collect();
    let printed: Vec<Vec<u32>> = (0..4).map(numbers).collect();
    for round in 0..ROUNDS {
        let mut numbers: Vec<u32> = printed.iter().flat_map(|all| all[round * 5..][..5].iter().copied()).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, (1..=20).collect::<Vec<_>>(), "round {}", round + 1);
    }
    assert_eq!((recipes.run("total.sh visits-"), recipes.file("own-3")), ("300\n".into(), "75\n".into()));
    recipes.cluster.start_missing();
    for node in recipes.cluster.nodes() {
        assert_eq!(node.object("GET", "counters", "round-4").send().expect(200).text(), "20");
    }
}

#[test]
#[cfg_attr(not(all(has = "curl", has = "gzip")), ignore = "needs curl and gzip")]
fn a_lock_has_one_owner() {
    let recipes = Recipes::with_buckets();
    let mut owner =
        recipes.start(1, "lock.sh report sh -c 'echo $TOKEN > token; until [ -e end ]; do sleep 0.1; done; exit 3'");
    assert_eq!(recipes.written("token", SOON), "1\n");
    recipes.fails(6, "lock.sh report touch stolen");
    assert!(!recipes.has("stolen"));
    fs::write(recipes.directory.path().join("end"), "").unwrap();
    owner.ends_with(3);
    // The lock is free at once.
    recipes.run("lock.sh report sh -c 'echo $TOKEN > token'");
    assert_eq!(recipes.file("token"), "2\n");
}

/// A machine stops with the lock, and continues when the lock has another owner.
#[test]
#[cfg_attr(not(all(has = "curl", has = "gzip")), ignore = "needs curl and gzip")]
fn a_former_owner_of_a_lock_is_refused() {
    let recipes = Recipes::with_buckets();
    let publish = recipes.printed("lock.sh report").replace("$(date)", "$MACHINE");
    let late = publish.replace("update.sh", "echo > begun; until [ -e go ]; do sleep 0.1; done; update.sh");
    let mut former = recipes.start(1, &late);
    recipes.written("begun", SOON);
    former.signal(Signal::STOP);
    fs::write(recipes.directory.path().join("go"), "").unwrap();
    let mut next = recipes.start(2, &format!("until {publish}; do sleep 1; done"));
    next.ends_with(0);
    former.signal(Signal::CONT);
    eventually(SOON, "the end of the former owner", || {
        holds(former.0.try_wait().unwrap().is_some_and(|ended| !ended.success()), || "it is still running".into())
    });
    recipes.fails(1, "TOKEN=1 update.sh settings/report fence.sh late");
    assert_eq!(recipes.run("request.sh GET settings/report"), "2\n2\n");
}

#[test]
#[cfg_attr(not(all(has = "curl", has = "gzip")), ignore = "needs curl and gzip")]
fn a_dead_leader_is_replaced() {
    let mut recipes = Recipes::with_buckets();
    let line = "lead.sh backend sh -c 'echo $MACHINE $TOKEN >> leaders; exec sleep 600'";
    let mut machines: Vec<Machine> = (0..3).map(|machine| recipes.start(machine, line)).collect();
    let first = recipes.written("leaders", SOON);
    let expires = |recipes: &Recipes| {
        let lock = recipes.cluster[1].object("GET", "locks", "backend").try_send()?;
        lock.header("Rondo-Expires").map(String::from).ok_or_else(|| lock.text())
    };
    // The leader renews its lock, also while a node is down.
    recipes.cluster[0].kill();
    for _ in 0..2 {
        let before = eventually(SOON, "the lock", || expires(&recipes));
        eventually(SOON, "a longer lock", || holds(expires(&recipes)? > before, || before.clone()));
    }
    assert_eq!(recipes.file("leaders"), first);
    let (leader, token) = first.trim().split_once(' ').unwrap();
    assert!(recipes.run(recipes.printed("request.sh GET locks")).ends_with(&format!(" {token}")));
    machines[leader.parse::<usize>().unwrap()].kill();
    let both = eventually(EXPIRED, "another leader", || {
        let leaders = recipes.file("leaders");
        holds(leaders.lines().count() == 2, || leaders.clone()).map(|()| leaders)
    });
    let (next, higher) = both.lines().last().unwrap().split_once(' ').unwrap();
    assert!(next != leader && higher.parse::<u32>().unwrap() > token.parse().unwrap(), "{both}");
}

/// Lets a lease end now, and not after a minute.
fn end_lease(recipes: &Recipes, job: &str) {
    let lease = recipes.cluster[1].object("PATCH", "locks", &format!("job-{job}"));
    lease.header("Rondo-Ttl", "1").send().expect(204);
}

#[test]
#[cfg_attr(not(all(has = "curl", has = "gzip")), ignore = "needs curl and gzip")]
fn workers_share_the_jobs_while_a_node_dies() {
    let mut recipes = Recipes::with_buckets();
    for number in 0..20 {
        recipes.run(&format!("add.sh 'job {number}'"));
    }
    // Each worker appends the jobs that it has run.
    let line = "worker.sh sh -c 'cat >> done-$MACHINE; echo >> done-$MACHINE'";
    let mut workers: Vec<Machine> = (0..3).map(|machine| recipes.start(machine, line)).collect();
    let done = |recipes: &Recipes| {
        let done: String = (0..3).map(|worker| recipes.file(&format!("done-{worker}"))).collect();
        done.lines().map(String::from).collect::<Vec<_>>()
    };
    eventually(SOON, "some jobs", || holds(done(&recipes).len() > 4, || "none".into()));
    recipes.cluster[0].kill();
    workers.iter_mut().for_each(|worker| worker.ends_with(0));
    let mut done = done(&recipes);
    done.sort_unstable();
    let mut expected: Vec<String> = (0..20).map(|number| format!("job {number}")).collect();
    expected.sort_unstable();
    assert_eq!(done, expected, "each job is done once");
    assert_eq!(recipes.rondo(&["ls", "jobs"]), "");
}

#[test]
#[cfg_attr(not(all(has = "curl", has = "gzip")), ignore = "needs curl and gzip")]
fn a_job_comes_back_if_it_was_not_done() {
    let recipes = Recipes::with_buckets();
    recipes.run("add.sh again");
    let job = recipes.rondo(&["ls", "jobs"]).trim().to_string();
    recipes.run("worker.sh false");
    recipes.run("worker.sh sh -c 'echo > early'");
    end_lease(&recipes, &job);
    let mut worker = recipes.start(1, "until [ -e begun ]; do worker.sh sh -c 'echo > begun; exec sleep 600'; done");
    recipes.written("begun", SOON);
    // The worker dies with the job.
    worker.kill();
    end_lease(&recipes, &job);
    recipes.start(2, "until [ -e last ]; do worker.sh sh -c 'cat > last'; done").ends_with(0);
    assert_eq!((recipes.file("last"), recipes.rondo(&["ls", "jobs"])), ("again".into(), String::new()));
    assert!(!recipes.has("early"));
}

#[test]
#[cfg_attr(not(all(has = "curl", has = "gzip")), ignore = "needs curl and gzip")]
fn a_changed_configuration_reaches_its_service_while_a_node_dies() {
    let mut recipes = Recipes::with_buckets();
    recipes.run("request.sh PUT settings/shop -d one");
    let _following = recipes.start(0, recipes.printed("follow.sh settings/shop"));
    let has = |recipes: &Recipes, value: &str| {
        eventually(SOON, "the new settings", || {
            holds(recipes.file("shop.conf") == value, || recipes.file("shop.conf"))
        });
    };
    has(&recipes, "one");
    recipes.run("request.sh PUT settings/shop -d two");
    has(&recipes, "two");
    recipes.cluster[0].kill();
    recipes.run("request.sh PUT settings/shop -d three");
    has(&recipes, "three");
}

/// Three clients append to the same value.
#[test]
#[cfg_attr(not(all(has = "curl", has = "gzip")), ignore = "needs curl and gzip")]
fn no_change_is_lost() {
    let recipes = Recipes::with_buckets();
    let line = "set -eu; for time in 1 2 3 4 5; do update.sh settings/list sh -c 'cat; echo $MACHINE'; done";
    let mut clients: Vec<Machine> = (0..3).map(|machine| recipes.start(machine, line)).collect();
    clients.iter_mut().for_each(|client| client.ends_with(0));
    let list = recipes.run("request.sh GET settings/list");
    let mut lines: Vec<&str> = list.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines.concat(), "000001111122222");

    recipes.run("request.sh PUT settings/shop -d theme=light");
    recipes.run(recipes.printed("update.sh settings/shop"));
    assert_eq!(recipes.run("request.sh GET settings/shop"), "theme=dark");
    // The command fails, so nothing is written.
    recipes.fails(1, "update.sh settings/shop false");
    recipes.fails(5, "request.sh GET settings/unknown");
}

#[test]
#[cfg_attr(not(all(has = "curl", has = "gzip")), ignore = "needs curl and gzip")]
fn a_cache_runs_a_command_once() {
    let recipes = Recipes::new();
    let command = "./cached.sh report sh -c 'echo run >> runs; date +%N'";
    let first = recipes.run(command);
    // The recipe reads one owner.
    for node in recipes.cluster.nodes() {
        eventually(SOON, "the value", || holds(node.local("cache", "report")["found"] == true, || node.name().into()));
    }
    assert_eq!((recipes.run(command), recipes.file("runs")), (first, "run\n".into()));

    let node = &recipes.cluster[0];
    node.object("PUT", "sessions", "ann").header("Rondo-Ttl", "60").body("state").send().expect(204);
    let expires = || {
        let answer = node.object("GET", "sessions", "ann").send().expect(200);
        (answer.text(), answer.header("Rondo-Expires").unwrap().to_owned())
    };
    let before = expires();
    recipes.run("./touch.sh ann");
    assert!(expires().0 == before.0 && expires().1 > before.1);
    let late = recipes.script("./touch.sh unknown").output().unwrap();
    assert!(!late.status.success());
}
