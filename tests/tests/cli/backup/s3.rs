//! Backups in SeaweedFS, an S3 server.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use rondo_tests::{Child, Cluster, Output, Run, command, eventually, own_ip, request, rondo};
use tempfile::TempDir;

use super::{args, dump, fill};

const KEYS: (&str, &str) = ("the-access-key", "the-secret-key");

/// A running server with the bucket `backups`. It checks signatures.
struct S3 {
    address: SocketAddr,
    /// The URL of the bucket in the file interface of the server.
    bucket: String,
    _process: Child,
    _folder: TempDir,
}

impl S3 {
    fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let ip = own_ip();
        let (address, bucket) = (SocketAddr::new(ip, 8333), format!("http://{ip}:8888/buckets/backups/"));
        let mut server = command(Path::new("weed"));
        server.args(["server", "-s3", "-dir=.", "-master.peers=none", "-master.telemetry=false"]);
        server.args(["-master.volumeSizeLimitMB=64", "-volume.max=32", "-volume.minFreeSpace=0"]);
        server.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]).arg(format!("-ip={ip}"));
        server.env("AWS_ACCESS_KEY_ID", KEYS.0).env("AWS_SECRET_ACCESS_KEY", KEYS.1).current_dir(&folder);
        server.env("NO_PROXY", "*");
        let process = Child::spawn(server, &folder.path().join("log"));
        let answers = || request("GET", &format!("http://{address}/")).try_send();
        eventually(Duration::from_secs(120), "the S3 server", answers);
        request("POST", &bucket).send().expect(201);
        Self { address, bucket, _process: process, _folder: folder }
    }

    /// Runs a command that finds this server as it would find Amazon's.
    fn run(&self, command: &[&str], secret: &str) -> Output {
        let run: Run = rondo(command).env("AWS_ENDPOINT_URL", format!("http://{}", self.address));
        run.env("AWS_ACCESS_KEY_ID", KEYS.0).env("AWS_SECRET_ACCESS_KEY", secret).run()
    }
}

#[test]
#[cfg_attr(not(has = "weed"), ignore = "needs SeaweedFS")]
fn backups_in_an_s3_bucket_are_like_those_in_a_folder() {
    let (s3, cluster, other) = (S3::start(), Cluster::start(3), Cluster::start(1));
    let place = "s3://backups/of/rondo";
    let run = |command: &[&str]| s3.run(command, KEYS.1);
    // One partition is large enough for an upload in parts.
    let large = vec![b'x'; 4 << 20];
    for key in keys_of_one_partition(&cluster, 6) {
        cluster[0].object("PUT", "b", &key).body(large.clone()).send().expect(204);
    }
    fill(&cluster[0], "b", 500, 100);
    let endpoints = cluster.endpoints();
    run(&args(&["backup", place], &endpoints)).expect(0);
    cluster[0].object("DELETE", "b", "k00001").send().expect(204);
    run(&args(&["backup", place, "--since", "latest"], &endpoints)).expect(0);
    request("GET", &format!("{}of/rondo/", s3.bucket)).send().expect(200);
    run(&["backup", "verify", place]).expect(0);
    run(&args(&["restore", place], &other.endpoints())).expect(0);
    assert_eq!(dump(&other[0], "b"), dump(&cluster[0], "b"));

    let listed = run(&["backup", "ls", place, "--output", "json"]).expect(0).text();
    assert_eq!(listed.matches("\"whole\"").count(), 2, "{listed}");
    run(&args(&["backup", place, "--keep", "1"], &endpoints)).expect(0);
    let listed = run(&["backup", "ls", place, "--output", "json"]).expect(0).text();
    assert_eq!(listed.matches("\"whole\"").count(), 1, "{listed}");
    run(&["backup", "ls", "s3://backups/elsewhere"]).expect(5).says(&["there are no backups"]);
    s3.run(&["backup", "ls", place], "wrong").expect(1).says(&[place]);
}

fn keys_of_one_partition(cluster: &Cluster, count: usize) -> Vec<String> {
    let is_there = |key: &String| cluster[0].get(&format!("/v1/ring?bucket=b&key={key}")).json()["partition"] == 0;
    (0..).map(|number| format!("large{number}")).filter(is_there).take(count).collect()
}
