//! The container engine, through its command line.

use std::ffi::OsStr;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde_json::Value;

/// Runs `docker` with these arguments. Returns its output, or the reason why it failed.
pub(crate) fn try_docker<S: AsRef<OsStr>>(arguments: impl IntoIterator<Item = S>) -> Result<String, String> {
    // The engines of Linux distributions come without the newer builder.
    let output = Command::new("docker").args(arguments).env("DOCKER_BUILDKIT", "0").output();
    output_of(output.unwrap_or_else(|why| panic!("docker cannot be run: {why}")))
}

/// Returns the output of a successful command, without the last line break.
pub(crate) fn output_of(output: Output) -> Result<String, String> {
    let stdout = String::from_utf8_lossy(&output.stdout).trim_end().to_string();
    let failed = || format!("{}: {stdout}\n{}", output.status, String::from_utf8_lossy(&output.stderr));
    if output.status.success() { Ok(stdout) } else { Err(failed()) }
}

/// Runs `docker` with these arguments. Panics if it fails.
#[track_caller]
pub(crate) fn docker<S: AsRef<OsStr> + std::fmt::Debug>(arguments: &[S]) -> String {
    try_docker(arguments).unwrap_or_else(|why| panic!("docker {arguments:?}: {why}"))
}

/// Returns the engine's description of a container.
#[track_caller]
pub(crate) fn inspect(container: &str) -> Value {
    let all: Value = serde_json::from_str(&docker(&["inspect", container])).unwrap();
    all[0].clone()
}

/// Returns the whole log of a container.
pub(crate) fn logs(container: &str) -> String {
    let output = Command::new("docker").args(["logs", container]).output().unwrap();
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

/// Returns a name that is unique in the engine, also among other runs of the tests.
pub(crate) fn fresh_name() -> String {
    static NAMES: AtomicU32 = AtomicU32::new(0);
    format!("rondo-test-{}-{}", std::process::id(), NAMES.fetch_add(1, Ordering::Relaxed))
}

/// Keeps other tests from creating a network. They could get a subnet that is free only for a moment.
pub(crate) fn choosing_a_subnet() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A container, volume or network that is removed at the end (Q4).
#[derive(Debug)]
pub(crate) struct Owned {
    kind: &'static str,
    name: String,
}

impl Owned {
    /// Creates a volume. The command `prepare` sets its replica and mode, as Kubernetes does for a pod's group.
    #[track_caller]
    pub(crate) fn volume(name: String, prepare: &str) -> Self {
        docker(&["volume", "create", &name]);
        let volume = Self { kind: "volume", name };
        volume.change(prepare);
        volume
    }

    /// Runs a shell command in the volume, as root.
    #[track_caller]
    pub(crate) fn change(&self, command: &str) {
        let mount = format!("{}:/volume:nocopy", self.name);
        let tools = super::image::tools();
        docker(&["run", "--rm", "--network", "none", "--volume", &mount, &tools, "/bin/sh", "-ec", command]);
    }

    /// Creates a network for one test. Returns it with the prefix of its addresses, such as `172.18.0.`. The engine
    /// chooses a free subnet. The network is then created again with that subnet, because only then may containers
    /// choose addresses.
    #[track_caller]
    pub(crate) fn network(name: String) -> (Self, String) {
        let _turn = choosing_a_subnet();
        docker(&["network", "create", &name]);
        let format = "{{(index .IPAM.Config 0).Subnet}}";
        let subnet = docker(&["network", "inspect", "--format", format, &name]);
        docker(&["network", "rm", &name]);
        docker(&["network", "create", "--subnet", &subnet, &name]);
        let base = subnet.split('/').next().unwrap();
        let prefix = base[..=base.rfind('.').unwrap()].to_string();
        (Self { kind: "network", name }, prefix)
    }

    pub(crate) fn container(name: String) -> Self {
        Self { kind: "container", name }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }
}

impl Drop for Owned {
    fn drop(&mut self) {
        let force: &[&str] = match self.kind {
            "container" => &["rm", "--force", "--volumes"],
            "volume" => &["rm", "--force"],
            _ => &["rm"],
        };
        let arguments = [self.kind].into_iter().chain(force.iter().copied()).chain([self.name.as_str()]);
        // The test may already be panicking, so this must not panic.
        if let Err(why) = try_docker(arguments) {
            eprintln!("left over: {} {}: {why}", self.kind, self.name);
        }
    }
}
