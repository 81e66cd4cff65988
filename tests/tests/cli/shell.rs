//! A shell that has `rondo`, a cluster, and the scripts of docs/guides/recipes.md exactly as they are printed.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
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

    /// Writes each script to the file that its second line names.
    pub(super) fn at(cluster: Arc<Cluster>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let page = fs::read_to_string(workspace().join("docs/guides/recipes.md")).unwrap();
        let scripts: Vec<&str> = page.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
        assert_eq!(scripts.len(), 11, "a script without a test, or a test without a script");
        for script in scripts {
            let name = script.lines().nth(1).unwrap().trim_start_matches("# ").split([' ', ':']).next().unwrap();
            let path = directory.path().join(name);
            fs::write(&path, script).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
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
