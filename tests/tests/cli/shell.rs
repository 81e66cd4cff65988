//! A shell that has `rondo`, a cluster, and the scripts of config/scripts. The tests at the end run the curl recipes of
//! docs/app/recipes.md exactly as they are printed.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rondo_tests::{Cluster, Shared, binary, command, eventually, holds, workspace};
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

/// Longest wait for something that takes seconds, on a busy machine.
pub(super) const SOON: Duration = Duration::from_secs(60);

static CLUSTER: Shared = Shared::new();

/// A directory to work in, and three nodes with the buckets of the recipes.
pub(super) struct Shell {
    pub(super) cluster: Arc<Cluster>,
    directory: TempDir,
    page: String,
}

impl Shell {
    /// For a test that disturbs no node, and has keys of its own.
    pub(super) fn shared() -> Self {
        Self::at(CLUSTER.get(|| {
            let cluster = Self::alone().cluster.clone();
            Arc::into_inner(cluster).unwrap()
        }))
    }

    /// For a test that ends or pauses nodes.
    pub(super) fn alone() -> Self {
        let shell = Self::at(Arc::new(Cluster::start(3)));
        shell.run("buckets.sh");
        shell
    }

    /// Links each script into the directory.
    pub(super) fn at(cluster: Arc<Cluster>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let page = fs::read_to_string(workspace().join("docs/app/recipes.md")).unwrap();
        let scripts: Vec<_> = fs::read_dir(workspace().join("config/scripts")).unwrap().map(Result::unwrap).collect();
        assert_eq!(scripts.len(), 11, "a script without a test, or a test without a script");
        for script in scripts {
            let name = script.file_name().into_string().unwrap();
            assert!(page.contains(&format!("`{name}")), "the page does not name {name}");
            symlink(script.path(), directory.path().join(name)).unwrap();
        }
        Self { cluster, directory, page }
    }

    /// Returns a command line of the page.
    #[track_caller]
    pub(super) fn printed(&self, beginning: &str) -> &str {
        let lines = self.page.lines().filter_map(|line| line.strip_prefix("    "));
        let found: Vec<&str> = lines.filter(|line| line.starts_with(beginning)).collect();
        assert_eq!(found.len(), 1, "{beginning}: {found:?}");
        found[0]
    }

    /// Returns a curl line of the page, addressed to the machine's first node. It prints its status after its body.
    #[track_caller]
    fn curl(&self, beginning: &str) -> String {
        let line = self.printed(beginning);
        format!("R=${{RONDO_ENDPOINT%%,*}}/v1; {line} --no-progress-meter -w ' status %{{http_code}}\\n'")
    }

    /// A command line on one of several machines. Each machine asks another node first.
    fn on_machine(&self, machine: usize, line: &str) -> Command {
        let programs = [self.directory.path(), binary().parent().unwrap()].map(|path| path.display().to_string());
        let mut nodes: Vec<String> = self.cluster.nodes().iter().map(|node| node.url("")).collect();
        nodes.rotate_left(machine % self.cluster.nodes().len());
        let mut command = command(Path::new("sh"));
        command.args(["-c", line]).current_dir(self.directory.path()).env("MACHINE", machine.to_string());
        command.env("PATH", format!("{}:{}", programs.join(":"), std::env::var("PATH").unwrap()));
        command.env("RONDO_ENDPOINT", nodes.join(","));
        command
    }

    /// Starts a command line that runs beside the test, and writes to the files `output-N` and `errors-N`.
    pub(super) fn start(&self, machine: usize, line: &str) -> Machine {
        let file = |name| fs::File::create(self.path(&format!("{name}-{machine}"))).unwrap();
        let mut command = self.on_machine(machine, line);
        command.stdin(Stdio::piped()).stdout(file("output")).stderr(file("errors"));
        Machine(command.process_group(0).spawn().unwrap())
    }

    /// Returns the stdout of a command line that must succeed.
    #[track_caller]
    pub(super) fn run(&self, line: &str) -> String {
        String::from_utf8(self.ends_with(0, line).stdout).unwrap()
    }

    /// Returns the stderr of a command line that must fail with this exit code.
    #[track_caller]
    pub(super) fn fails(&self, code: i32, line: &str) -> String {
        String::from_utf8(self.ends_with(code, line).stderr).unwrap()
    }

    #[track_caller]
    fn ends_with(&self, code: i32, line: &str) -> Output {
        let output = self.on_machine(0, line).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        output
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn file(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Waits until a file contains a text, and returns all of it.
    #[track_caller]
    pub(super) fn shows(&self, name: &str, part: &str) -> String {
        eventually(SOON, &format!("{part:?} in {name}"), || {
            let text = self.file(name);
            holds(text.contains(part), || format!("{text:?}; errors: {}", self.file("errors-0"))).map(|()| text)
        })
    }
}

/// A command line with its process group, which ends with the test.
pub(super) struct Machine(std::process::Child);

impl Machine {
    pub(super) fn signal(&self, signal: Signal) {
        let _ = kill_process_group(Pid::from_child(&self.0), signal);
    }

    pub(super) fn types(&self, text: &str) {
        self.0.stdin.as_ref().unwrap().write_all(text.as_bytes()).unwrap();
    }

    #[track_caller]
    pub(super) fn ends_with(&mut self, code: i32) {
        let ended = eventually(2 * SOON, "the end of a script", || {
            self.0.try_wait().unwrap().ok_or_else(|| "it is still running".into())
        });
        assert_eq!(ended.code(), Some(code));
    }
}

/// Shows what the command lines have complained of, if the test fails.
impl Drop for Shell {
    fn drop(&mut self) {
        for machine in (0..4).filter(|_| std::thread::panicking()) {
            eprintln!("errors-{machine}: {}", self.file(&format!("errors-{machine}")));
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None)) {
            self.signal(Signal::KILL);
            let _ = self.0.wait();
        }
    }
}

#[test]
#[cfg_attr(not(has = "curl"), ignore = "needs curl")]
fn a_session_is_extended_by_each_visit_and_ends_with_the_logout() {
    let shell = Shell::shared();
    shell.run(shell.printed("rondo bucket set sessions"));
    let id = shell.run(&format!("{}; printf %s \"$ID\"", shell.printed("ID=")));
    assert_eq!(id.len(), 32, "{id}");
    let send = |method: &str| shell.run(&format!("ID={id}; {}", shell.curl(&format!("curl -X {method}"))));
    let expires = || {
        let answer = shell.cluster[1].object("GET", "sessions", &id).send().expect(200);
        answer.header("Rondo-Expires").unwrap().to_owned()
    };

    assert_eq!(send("PUT"), " status 204\n");
    let at_login = expires();
    shell.run(&format!("rondo renew sessions/{id} --ttl 10m"));
    assert!(expires() < at_login);
    assert_eq!(send("PATCH"), "{\"user\":\"ann\"} status 200\n");
    assert!(expires() >= at_login);

    assert_eq!(send("DELETE"), " status 204\n");
    assert!(send("PATCH").ends_with(" status 404\n"));
    shell.cluster[2].object("GET", "sessions", &id).send().expect(404);
}

#[test]
#[cfg_attr(not(has = "curl"), ignore = "needs curl")]
fn the_rate_limiter_admits_exactly_its_limit_through_all_nodes_at_once() {
    const MACHINES: usize = 6;
    let shell = Shell::shared();
    shell.run(shell.printed("rondo bucket set requests"));
    let request = shell.curl("curl -X POST \"$R/kv/requests");
    let expires = || {
        let answer = shell.cluster[1].object("GET", "requests", "ann").send().expect(200);
        answer.header("Rondo-Expires").unwrap().to_owned()
    };
    assert_eq!(shell.run(&request), "1\n status 200\n");
    let end_of_window = expires();

    let line = format!("set -eu; for time in $(seq 25); do {request}; done");
    let mut machines: Vec<Machine> = (0..MACHINES).map(|machine| shell.start(machine, &line)).collect();
    machines.iter_mut().for_each(|machine| machine.ends_with(0));
    let output: String = (0..MACHINES).map(|machine| shell.file(&format!("output-{machine}"))).collect();
    let count = |status: u16| output.matches(&format!(" status {status}\n")).count();
    assert_eq!((count(200), count(409)), (99, 51), "{output}");
    assert_eq!(expires(), end_of_window, "later requests do not extend the window");
    assert_eq!(shell.run(&request.replace("/ann?", "/bob?")), "1\n status 200\n");
}

#[test]
#[cfg_attr(not(has = "curl"), ignore = "needs curl")]
fn the_leaderboard_has_the_top_ten_and_a_rank() {
    let shell = Shell::shared();
    shell.run(shell.printed("rondo bucket set scores"));
    shell.run(shell.printed("rondo index add scores"));
    let score = shell.curl("curl -X POST \"$R/kv/scores");
    assert_eq!(shell.run(&score), "30\n status 200\n");
    // As text, 9 would rank above 108.
    for points in (9..=108).step_by(9) {
        shell.run(&score.replace("ann?add=30", &format!("p{points}?add={points}")));
    }
    // The command waits until the index is built.
    shell.run("rondo ls scores --index points");
    let results = |beginning: &str| -> Vec<serde_json::Value> {
        let output = shell.run(&shell.curl(beginning));
        let body = output.strip_suffix(" status 200\n").unwrap_or_else(|| panic!("{output}"));
        body.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    };

    let top = results("curl \"$R/kv/scores?index=points&reverse");
    let players: Vec<&str> = top.iter().filter_map(|line| line["key"].as_str()).collect();
    assert_eq!(players, ["p108", "p99", "p90", "p81", "p72", "p63", "p54", "p45", "p36", "ann"]);
    assert_eq!(top[9]["value"]["points"], 30);
    assert_eq!(results("curl \"$R/kv/scores?index=points&gt")[0]["count"], 9);
}
