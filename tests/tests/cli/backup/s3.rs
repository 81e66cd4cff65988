//! Backups in SeaweedFS, an S3 server.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rondo_tests::{Child, Cluster, Output, Run, command, eventually, holds, own_ip, request, rondo};
use tempfile::TempDir;

use super::{args, backup_by, dump, fill, small};

const KEYS: (&str, &str) = ("the-access-key", "the-secret-key");
/// The parts of the server, in the order of their ports.
const SERVICES: [&str; 4] = ["s3", "filer", "master", "volume"];

/// A running server with the bucket `backups`. It checks signatures.
struct S3 {
    address: SocketAddr,
    /// The URL of the bucket in the file interface of the server.
    bucket: String,
    process: Child,
    _folder: TempDir,
}

impl S3 {
    fn start() -> Self {
        // A port looks free until its server has made its sockets. Two servers with the same sockets would mix their parts.
        static STARTING: Mutex<()> = Mutex::new(());
        let _turn = STARTING.lock().unwrap_or_else(PoisonError::into_inner);
        let folder = tempfile::tempdir().unwrap();
        let ip = own_ip();
        let ports = (10_000..20_000).step_by(SERVICES.len()).cycle().skip(std::process::id() as usize % 2_500);
        let port = ports.take(2_500).find(|port| !sockets(*port).any(|socket| socket.exists())).unwrap();
        let (address, bucket) = (SocketAddr::new(ip, port), format!("http://{ip}:{}/buckets/backups/", port + 1));
        let mut server = command(Path::new("weed"));
        server.args(["server", "-s3", "-dir=.", "-master.peers=none", "-master.telemetry=false"]);
        server.args(["-master.volumeSizeLimitMB=64", "-volume.max=32", "-volume.minFreeSpace=0"]);
        server.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]).arg(format!("-ip={ip}"));
        server.env("AWS_ACCESS_KEY_ID", KEYS.0).env("AWS_SECRET_ACCESS_KEY", KEYS.1).current_dir(&folder);
        server.args(SERVICES.iter().zip(port..).map(|(service, port)| format!("-{service}.port={port}")));
        server.env("NO_PROXY", "*");
        let process = Child::spawn(server, &folder.path().join("log"));
        let s3 = Self { address, bucket, process, _folder: folder };
        let answers = || request("GET", &format!("http://{address}/")).try_send();
        eventually(Duration::from_secs(120), "the S3 server", answers);
        request("POST", &s3.bucket).send().expect(201);
        // Without a volume, the first upload waits until the master has warmed up.
        let grow = format!("http://{ip}:{}/vol/grow?collection=backups&count=1", port + 2);
        eventually(Duration::from_secs(120), "a volume", || {
            request("GET", &grow).try_send().and_then(|answer| holds(answer.status == 200, || answer.text()))
        });
        s3
    }

    /// Runs a command that finds this server as it would find Amazon's.
    fn run(&self, command: &[&str], secret: &str) -> Output {
        let run: Run = rondo(command).env("AWS_ENDPOINT_URL", format!("http://{}", self.address));
        run.env("AWS_ACCESS_KEY_ID", KEYS.0).env("AWS_SECRET_ACCESS_KEY", secret).run()
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        self.process.kill();
        sockets(self.address.port()).for_each(|socket| drop(std::fs::remove_file(socket)));
    }
}

/// The files that a server with this first port creates outside of its folder. No option moves them.
fn sockets(port: u16) -> impl Iterator<Item = PathBuf> {
    SERVICES
        .iter()
        .zip(port + 10_000..)
        .map(|(service, port)| format!("/tmp/seaweedfs-{service}-grpc-{port}.sock").into())
}

#[test]
#[cfg_attr(not(has = "weed"), ignore = "needs SeaweedFS")]
fn backups_in_an_s3_bucket_are_like_those_in_a_folder() {
    let (s3, place) = (S3::start(), "s3://backups/of/rondo");
    let node = small(1).env("RONDO_BACKUP_TARGET", place).env("AWS_ENDPOINT_URL", format!("http://{}", s3.address));
    let cluster = node.env("AWS_ACCESS_KEY_ID", KEYS.0).env("AWS_SECRET_ACCESS_KEY", KEYS.1).start();
    let other = small(1).start();
    let run = |command: &[&str]| s3.run(command, KEYS.1);
    // One partition is large enough for an upload in parts.
    let large = vec![b'x'; 3 << 20];
    let keys = keys_of_one_partition(&cluster, 3);
    for key in &keys {
        cluster[0].object("PUT", "large", key).body(large.clone()).send().expect(204);
    }
    fill(&cluster[0], "b", 20, 100);
    let endpoints = cluster.endpoints();
    backup_by(&cluster[0]);
    cluster[0].object("DELETE", "b", "k00001").send().expect(204);
    run(&args(&["backup", place, "--since", "latest"], &endpoints)).expect(0);
    request("GET", &format!("{}of/rondo/", s3.bucket)).send().expect(200);
    run(&["backup", "verify", place]).expect(0);
    run(&args(&["restore", place], &other.endpoints())).expect(0);
    assert_eq!(dump(&other[0], "b"), dump(&cluster[0], "b"));
    assert!(keys.iter().all(|key| other[0].object("GET", "large", key).send().expect(200).body == large));

    let listed = run(&["backup", "ls", place, "--output", "json"]).expect(0).text();
    assert_eq!(listed.matches("\"whole\"").count(), 2, "{listed}");
    run(&args(&["backup", place, "--keep", "1"], &endpoints)).expect(0);
    let listed = run(&["backup", "ls", place, "--output", "json"]).expect(0).text();
    assert_eq!(listed.matches("\"whole\"").count(), 1, "{listed}");
    run(&["backup", "ls", "s3://backups/elsewhere"]).expect(5).says(&["there are no backups"]);
    s3.run(&["backup", "ls", place], "wrong").expect(1).says(&[place]);
}

/// Passes connections on to a server. Returns its address, and all bytes that pass, in either direction.
fn tap(server: SocketAddr) -> (SocketAddr, Arc<Mutex<Vec<u8>>>) {
    let (listener, passed) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::<Mutex<Vec<u8>>>::default());
    let result = (listener.local_addr().unwrap(), passed.clone());
    let pass = move |from: &TcpStream, to: &TcpStream| {
        let (mut from, mut to, passed) = (from.try_clone().unwrap(), to.try_clone().unwrap(), passed.clone());
        to.set_nodelay(true).unwrap();
        std::thread::spawn(move || {
            let mut buffer = vec![0; 1 << 16];
            while let Ok(count @ 1..) = from.read(&mut buffer) {
                passed.lock().unwrap().extend_from_slice(&buffer[..count]);
                to.write_all(&buffer[..count])?;
            }
            to.shutdown(Shutdown::Write)
        });
    };
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(server).unwrap();
            pass(&client, &server);
            pass(&server, &client);
        }
    });
    result
}

/// Makes increments of a cluster with 20 MB, and a run without changes after each. None of those may move more than 5 %.
fn idle_runs(s3: &S3, partitions: u16, keep: &str, increments: usize) {
    let (cluster, place) =
        (Cluster::builder(1).env("RONDO_PARTITIONS", partitions).start(), format!("s3://backups/{partitions}"));
    fill(&cluster[0], "b", 2_000, 10_000);
    let (address, passed) = tap(s3.address);
    let scheduled = || {
        let run = rondo(args(&["backup", &place, "--since", "latest", "--keep", keep], &cluster.endpoints()));
        let run = run.env("AWS_ENDPOINT_URL", format!("http://{address}")).env("AWS_ACCESS_KEY_ID", KEYS.0);
        run.env("AWS_SECRET_ACCESS_KEY", KEYS.1).run().expect(0);
        std::mem::take(&mut *passed.lock().unwrap())
    };
    for changes in 0..increments {
        fill(&cluster[0], "changes", changes, 1);
        scheduled();
        let idle = scheduled();
        let requests = String::from_utf8_lossy(&idle).matches(" HTTP/1.1\r\n").count();
        eprintln!("{partitions} partitions, after {changes} increments: {} bytes in {requests} requests", idle.len());
        assert!(idle.len() <= 20_000_000 / 20 && requests <= 40);
    }
}

#[test]
#[cfg_attr(not(has = "weed"), ignore = "needs SeaweedFS")]
fn a_run_without_changes_moves_little_however_many_came_before() {
    let s3 = S3::start();
    idle_runs(&s3, 1_024, "3", 4);
    idle_runs(&s3, 16, "3", 2);
}

#[test]
#[ignore = "needs SeaweedFS, and takes minutes"]
fn manual_a_run_without_changes_moves_little_beside_the_48_backups_of_the_chart() {
    let s3 = S3::start();
    [1_024, 16].into_iter().for_each(|partitions| idle_runs(&s3, partitions, "48", 27));
}

fn keys_of_one_partition(cluster: &Cluster, count: usize) -> Vec<String> {
    let is_there = |key: &String| cluster[0].get(&format!("/v1/ring?bucket=large&key={key}")).json()["partition"] == 0;
    (0..).map(|number| format!("large{number}")).filter(is_there).take(count).collect()
}
