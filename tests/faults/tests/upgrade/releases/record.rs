//! Records the fixtures of a release from its binary. `docs/internals/formats.md` has the command.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Output};

use age::secrecy::ExposeSecret;
use flate2::Compression;
use flate2::write::GzEncoder;
use rondo_tests::{Cluster, command, copy_directory, eventually, holds, workspace};
use serde_json::Value;
use tempfile::TempDir;

use super::fixture::{files_in, folder, now_s, replace_in_records};
use super::{chart, interface, interrupted, sample, version_7, version_8, version_9};

#[test]
#[ignore = "writes the fixtures of the commit RONDO_RELEASE, whose binary is RONDO_RELEASE_BINARY"]
fn manual_record_a_release() {
    let given = |name| std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set"));
    let (release, binary) = (given("RONDO_RELEASE"), workspace().join(given("RONDO_RELEASE_BINARY")));
    assert!(!folder(&release).exists(), "{release} is recorded, and what a release wrote never changes");
    let git = |name: &str| Command::new("git").args(["show", "-s", name]).output().unwrap();
    assert!(git(&release).status.success(), "{release} is no commit or tag");
    let of_chart = |name: &str| String::from_utf8(git(&format!("{release}:{}/{name}", chart::CHART)).stdout).unwrap();

    let made = TempDir::new().unwrap();
    let offered = &interface::record(&binary) | &chart::facts(of_chart);
    fs::write(made.path().join("values.yaml"), of_chart("values.yaml")).unwrap();
    fs::write(made.path().join("interface.txt"), offered.iter().flat_map(|it| [it, "\n"]).collect::<String>()).unwrap();
    fs::write(made.path().join("rondo.toml"), configuration(&binary)).unwrap();
    for ending in ["clean", "killed"] {
        let dir = TempDir::new().unwrap();
        // Only one ending has regions, so that both forms of the topology are recorded.
        let has_regions = ending == "killed" && offered.contains("command rondo regions");
        let mut cluster = sample::cluster_of(&binary, dir.path(), has_regions.then_some(version_8::REGIONS));
        if ending == "killed" {
            replace_a_disk(&mut cluster);
        }
        let has_copies = ending == "clean" && offered.contains("command rondo backup");
        let mut seen = if has_copies {
            write_with_copies(&cluster, &binary, dir.path())
        } else {
            sample::write(&cluster, &binary)
        };
        sample::end(&mut cluster, &seen, ending);
        if ending == "killed" && version_9::is_in(&seen) {
            interrupted::write(&mut cluster, &mut seen);
        }
        seen["ended_s"] = now_s().into();
        fs::write(dir.path().join("seen.json"), seen.to_string()).unwrap();
        cluster.nodes().iter().for_each(|node| copy_directory(node.data_dir(), &dir.path().join(node.name())));
        // The nodes have noted where the backups went.
        replace_in_records(dir.path(), dir.path().to_str().unwrap(), "/srv");
        pack(dir.path(), &made.path().join(format!("{ending}.tar.gz")));
    }
    copy_directory(made.path(), &folder(&release));
}

/// Runs a command of any release in `dir`.
pub(super) fn try_run(binary: &Path, dir: &Path, endpoint: &str, line: &str) -> Output {
    let endpoint = (!endpoint.is_empty()).then_some(("RONDO_ENDPOINT", endpoint));
    command(binary).args(line.split_whitespace()).envs(endpoint).current_dir(dir).output().unwrap()
}

/// Returns the output of a command that must succeed.
pub(super) fn run(binary: &Path, dir: &Path, endpoint: &str, line: &str) -> String {
    let output = try_run(binary, dir, endpoint, line);
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Every setting that has a default, with that value.
fn configuration(binary: &Path) -> String {
    let settings = interface::settings(binary).into_iter().filter(|(_, value)| !value.is_null());
    settings.map(|(key, value)| format!("{key} = {value}\n")).collect()
}

/// A node that has taken the place of a lost one has other files than a founder.
fn replace_a_disk(cluster: &mut Cluster) {
    cluster[1].kill();
    fs::remove_dir_all(cluster[1].data_dir()).unwrap();
    cluster[1].restart();
    eventually(sample::PATIENCE, "the end of the replacement", || {
        holds(cluster.nodes().iter().all(|node| node.get("/v1/cluster").json()["moving"] != true), String::new)
    });
    cluster.settled(&[0, 1, 2], "healthy");
}

/// Writes the sample, a full backup, those that build on it, an encrypted one, and a dump of each bucket.
fn write_with_copies(cluster: &Cluster, binary: &Path, dir: &Path) -> Value {
    let (seen, rondo) = (sample::write(cluster, binary), |line: &str| run(binary, dir, &cluster.endpoints(), line));
    rondo("backup backups");
    rondo("put odd/later increment --w all");
    rondo("backup backups --since latest");
    if version_8::is_in(&seen) {
        // From format 3 on, a backup has no index for a partition in which nothing has changed.
        rondo("backup backups --since latest");
    }
    if version_7::is_in(&seen) {
        #[expect(deprecated, reason = "backups use X25519 keys")]
        let identity = age::x25519::Identity::generate();
        fs::write(dir.join("backup.key"), identity.to_string().expose_secret()).unwrap();
        rondo(&format!("backup encrypted --encrypt-to {}", identity.to_public()));
    }
    fs::create_dir(dir.join("dumps")).unwrap();
    for bucket in seen["properties"].as_object().unwrap().keys().map(String::as_str).chain(["plain", "odd"]) {
        rondo(&format!("dump {bucket} --file dumps/{bucket}"));
    }
    seen
}

/// Writes an archive without replicas and times. The files must name no directory of this machine.
fn pack(dir: &Path, archive: &Path) {
    for file in files_in(dir) {
        let text = String::from_utf8_lossy(&fs::read(&file).unwrap()).into_owned();
        for local in [std::env::temp_dir(), workspace()] {
            assert!(!text.contains(local.to_str().unwrap()), "{file:?} names {local:?}: {text}");
        }
    }
    let mut builder = tar::Builder::new(GzEncoder::new(File::create(archive).unwrap(), Compression::best()));
    builder.mode(tar::HeaderMode::Deterministic);
    builder.sparse(false);
    builder.append_dir_all(".", dir).unwrap();
    builder.into_inner().unwrap().finish().unwrap();
}
