//! Runs the commands of docs/guides/kubernetes.md in a real Kubernetes cluster of three machines, while clients write and read.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod autoscaling;
mod day_two;
mod disruptions;
mod regions;
mod slips;
mod tls;
mod way_back;

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use rondo_tests::{Load, LoadResult, TlsClient, binary, eventually, holds, workspace};
use tempfile::TempDir;

/// Longest wait for pods to come or go, or for a machine to be missed.
const SETTLED: Duration = Duration::from_secs(120);
/// Requests before and after each event.
const SOME: usize = 300;
/// Each client waits this long between two keys. Kubernetes itself needs much of a small machine.
const PAUSE: Duration = Duration::from_millis(400);

/// Longest time of a request, on a busy machine.
const LONGEST: Duration = Duration::from_secs(3);

const ROLLED_OUT: &str = "kubectl rollout status -n rondo statefulset/rondo --timeout 5m";
const RONDO: &str = "kubectl exec -i -n rondo rondo-0 -- rondo";

/// The cluster, and a folder for what the commands write.
struct Kubernetes {
    configuration: String,
    folder: TempDir,
}

impl Kubernetes {
    #[track_caller]
    fn start() -> Self {
        let mut cluster = Self { configuration: String::new(), folder: tempfile::tempdir().unwrap() };
        cluster.script(&["down"]);
        cluster.configuration = cluster.script(&["up", binary().to_str().unwrap()]).trim().into();
        cluster
    }

    #[track_caller]
    fn script(&self, arguments: &[&str]) -> String {
        run(Command::new(workspace().join("tests/k8s/cluster.sh")).args(arguments))
    }

    /// Runs commands of a shell in the folder, with `rondo` on the path, and returns what they print.
    #[track_caller]
    fn shell(&self, commands: &str) -> String {
        let tools = self.folder.path().join("bin");
        if !tools.exists() {
            fs::create_dir(&tools).unwrap();
            std::os::unix::fs::symlink(binary(), tools.join("rondo")).unwrap();
            std::os::unix::fs::symlink(workspace().join("config"), self.folder.path().join("config")).unwrap();
        }
        let path =
            std::env::join_paths([tools].into_iter().chain(std::env::split_paths(&std::env::var_os("PATH").unwrap())));
        let mut bash = Command::new("bash");
        bash.args(["-euo", "pipefail", "-c", commands]).current_dir(self.folder.path());
        run(bash.env("PATH", path.unwrap()).env("KUBECONFIG", &self.configuration))
    }

    /// Runs the commands under a heading of the page, as they are printed. There is no registry to push to.
    #[track_caller]
    fn section(&self, heading: &str) -> String {
        let page = fs::read_to_string(workspace().join("docs/guides/kubernetes.md")).unwrap();
        let (_, section) = page.split_once(&format!("\n## {heading}\n")).unwrap_or_else(|| panic!("no {heading}"));
        let lines = section.lines().take_while(|line| !line.starts_with('#'));
        let commands: Vec<&str> = lines.filter_map(|line| line.strip_prefix("    ")).collect();
        assert!(!commands.is_empty(), "{heading} has no commands");
        let commands = commands.into_iter().filter(|line| !line.contains("docker")).collect::<Vec<_>>().join("\n");
        eprintln!("$ {commands}");
        self.shell(&commands)
    }

    /// Sends requests to the service before, during and after `event`. None may fail.
    #[track_caller]
    fn under_load(&self, bucket: &str, event: impl FnOnce()) {
        self.with_load(bucket, |_| event());
    }

    /// Like [`under_load`](Self::under_load), for an event that sets the pace.
    #[track_caller]
    fn with_load(&self, bucket: &str, event: impl FnOnce(&Load)) {
        let (service, token) = (self.service(), self.admin_token());
        let client = self.tls_client(service);
        let load = Load::start_with_tls(client.clone(), bucket, 8, token.clone());
        load.set_pause(PAUSE);
        load.wait_for(SOME);
        event(&load);
        load.set_pause(PAUSE);
        load.wait_for(SOME);
        let seen = finish(bucket, load);
        assert!(seen.failures.is_empty(), "{bucket}: {} failed: {:#?}", seen.failures.len(), seen.failures);
        for key in &seen.written {
            let get = client.request("GET", &format!("/v1/kv/{bucket}/{key}")).token(&token);
            assert_eq!(&get.r(2).send().expect(200).text(), key);
        }
        assert!(seen.longest < LONGEST, "{bucket}: a request took {:?}", seen.longest);
    }

    #[track_caller]
    fn service(&self) -> SocketAddr {
        self.shell("kubectl get -n rondo service rondo -o jsonpath='{.spec.clusterIP}:7700'").parse().unwrap()
    }

    #[track_caller]
    fn admin_token(&self) -> String {
        self.shell("kubectl get secret -n rondo rondo -o jsonpath='{.data.admin-token}' | base64 -d")
    }

    #[track_caller]
    fn tls_client(&self, service: SocketAddr) -> TlsClient {
        let authority = self.shell(r"kubectl get secret -n rondo rondo-tls -o jsonpath='{.data.ca\.crt}' | base64 -d");
        TlsClient::new("rondo.rondo", service, authority.as_bytes())
    }

    /// Runs a command that must fail, and returns what it says.
    #[track_caller]
    fn refusal(&self, command: &str) -> String {
        self.shell(&format!("! {command} 2>&1"))
    }

    /// Installs or upgrades the chart with these values in addition.
    #[track_caller]
    fn set(&self, values: &str) {
        let helm = "helm upgrade --install rondo config/helm/rondo -n rondo --create-namespace --reuse-values";
        self.shell(&format!("{helm} --set image.repository=registry.example/rondo --set '{values}'"));
    }

    /// Waits until a command prints this.
    #[track_caller]
    fn shows(&self, command: &str, part: &str) {
        eventually(SETTLED, part, || {
            let shown = self.shell(&format!("sleep 1; {command} 2>&1 || true"));
            holds(shown.contains(part), || shown)
        });
    }

    /// Waits until this many nodes are members, and all are up.
    #[track_caller]
    fn members(&self, count: usize) {
        eventually(SETTLED, &format!("{count} members"), || {
            let members = self.shell("sleep 1; kubectl exec -n rondo rondo-0 -- rondo members 2>&1 || true");
            let up = members.lines().filter(|line| line.contains("  up  ")).count();
            holds(up == count && members.lines().count() == count + 1, || members)
        });
    }
}

impl Drop for Kubernetes {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let show = "kubectl get pods -A -o wide; kubectl get events -n rondo | tail -20; \
                        kubectl logs -n rondo -l app.kubernetes.io/name=rondo --tail 20 --prefix; \
                        kubectl logs -n rondo -l app.kubernetes.io/name=rondo --tail=-1 --prefix | grep 'slow request'";
            let shown = Command::new("bash").args(["-c", show]).env("KUBECONFIG", &self.configuration).output();
            shown.iter().for_each(|shown| eprintln!("{}", String::from_utf8_lossy(&shown.stdout)));
        }
        let script: PathBuf = workspace().join("tests/k8s/cluster.sh");
        drop(Command::new(script).arg("down").output());
    }
}

/// Stops a load, and prints its figures.
fn finish(case: &str, load: Load) -> LoadResult {
    let seen = load.stop();
    eprintln!(
        "{case}: {} of {} requests failed, the longest took {:?}",
        seen.failures.len(),
        seen.requests,
        seen.longest
    );
    seen
}

#[track_caller]
fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{command:?}: {}\n{stdout}\n{stderr}", output.status);
    stdout.into_owned()
}

#[test]
#[ignore = "needs root, docker and the programs of Kubernetes: make kubernetes"]
fn manual_the_commands_of_the_page_run_and_no_client_notices() {
    let kubernetes = Kubernetes::start();
    let installed = kubernetes.section("Installing");
    assert!(installed.contains("1024 fully replicated") && !installed.contains("insecure"), "{installed}");
    // The API server accepts the manifests without Helm as well.
    kubernetes.shell("kubectl apply -n default -k config/k8s --dry-run=server");

    kubernetes.under_load("upgrade", || drop(kubernetes.section("Upgrading")));
    kubernetes.under_load("up", || {
        kubernetes.section("Scaling");
        kubernetes.members(6);
    });
    kubernetes.under_load("down", || {
        kubernetes.shell("helm upgrade rondo config/helm/rondo -n rondo --reuse-values --set replicaCount=3");
        kubernetes.members(3);
    });
    kubernetes.under_load("drain", || drop(kubernetes.section("Draining a machine")));
    rotate(&kubernetes);
    lose_a_zone(&kubernetes);
}

/// Changes the secret in its three steps.
#[track_caller]
fn rotate(kubernetes: &Kubernetes) {
    let logged = || {
        let logs =
            "kubectl logs -n rondo -l app.kubernetes.io/name=rondo --tail=-1 | grep -c 'new cluster secret' || true";
        kubernetes.shell(logs).trim().parse::<usize>().unwrap()
    };
    kubernetes.under_load("rotate", || {
        for step in 1..=3 {
            kubernetes.section("Changing the secret");
            eventually(SETTLED, "the new secret in every pod", || holds(logged() == 3 * step, || logged().to_string()));
        }
    });
}

/// A zone ends without a word. Requests that were on their way to it may fail; afterwards none does.
#[track_caller]
fn lose_a_zone(kubernetes: &Kubernetes) {
    let zones = kubernetes.shell("kubectl exec -n rondo rondo-0 -- rondo members");
    assert!(["  z1  ", "  z2  ", "  z3  "].iter().all(|zone| zones.contains(zone)), "{zones}");
    kubernetes.script(&["lose", "m3"]);
    let ready = "kubectl get endpointslices -n rondo -l kubernetes.io/service-name=rondo \
                 -o jsonpath='{.items[*].endpoints[?(@.conditions.ready==true)].addresses[0]}'";
    eventually(SETTLED, "the service to leave out the lost pod", || {
        let ready = kubernetes.shell(ready);
        holds(ready.split_whitespace().count() == 2, || ready)
    });
    kubernetes.under_load("lost", || {
        kubernetes.section("Losing a machine or a zone");
        kubernetes.members(3);
    });
}
