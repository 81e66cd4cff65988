//! The reference model judges what real processes answer to single requests and to batches.

use std::sync::{Mutex, mpsc};
use std::time::{Duration, Instant, UNIX_EPOCH};

use rondo_model::{Answer, Bucket, Call, Circumstances, Clients, HttpResponse, Kind, Workload, judge};
use rondo_tests::{Cluster, eventually, holds, request, ticks};
use serde_json::json;

use super::world::{BACK, fault_duration, seed};
use rondo_tests::network::start_cluster;

const NODES: [usize; 3] = [0, 1, 2];

/// The model's clients, with a thread for each.
struct Driver {
    clients: Mutex<Clients>,
    urls: Vec<String>,
    began: Instant,
}

impl Driver {
    /// Makes the next attempt of a client. Returns the pause after it, or `None` if the client has finished.
    fn attempt(&self, client: usize, nodes: &[usize]) -> Option<Duration> {
        let (node, sent) = self.clients.lock().unwrap().attempt(client, nodes, self.began.elapsed())?;
        let asked = request(sent.method, &format!("{}{}", self.urls[node], sent.target)).patience(Clients::SILENCE);
        let asked = sent.headers.iter().fold(asked, |asked, (name, value)| asked.header(name, value));
        let response = asked.body(sent.body).try_send().ok().map(|answer| {
            let headers = answer.header_names().map(|name| (name.into(), answer.header(name).unwrap().into()));
            HttpResponse { status: answer.status, headers: headers.collect(), body: answer.text() }
        });
        Some(self.clients.lock().unwrap().receive(client, response.as_ref(), self.began.elapsed()))
    }

    /// Runs the clients during the faults. They also stop if those panic.
    fn during(&self, faults: impl FnOnce()) {
        let count = self.clients.lock().unwrap().count();
        std::thread::scope(|scope| {
            let start = |client| {
                let (running, stopped) = mpsc::channel::<()>();
                scope.spawn(move || {
                    while let Some(pause) = self.attempt(client, &NODES) {
                        if stopped.recv_timeout(pause) == Err(mpsc::RecvTimeoutError::Disconnected) {
                            self.clients.lock().unwrap().stop();
                        }
                    }
                });
                running
            };
            let _running: Vec<_> = (0..count).map(start).collect();
            faults();
        });
    }

    fn written(&self, is_counted: impl Fn(&Call) -> bool) -> usize {
        let clients = self.clients.lock().unwrap();
        let calls = clients.histories().iter().flat_map(|history| &history.calls);
        calls.filter(|call| matches!(call.answer, Answer::Written(_)) && is_counted(call)).count()
    }

    /// Waits for the duration of a fault, and for some writes.
    fn under_load(&self) {
        let (began, before) = (Instant::now(), self.written(|_| true));
        eventually(BACK + fault_duration(), "acknowledged writes", || {
            let done = self.written(|_| true) - before;
            holds(began.elapsed() >= fault_duration() && done >= 100, || format!("{done} in {:?}", began.elapsed()))
        });
    }

    /// Reads each key at each node, once its replicas have had the time to become equal.
    fn survey(&self, cluster: &Cluster) {
        let mut keys = self.clients.lock().unwrap().histories().to_vec();
        ticks(300, Duration::from_millis(200)).any(|_| {
            keys.retain(|history| {
                let copies =
                    NODES.map(|node| cluster[node].local(&history.bucket.name(), &history.key)["versions"].take());
                copies.iter().any(|copy| *copy != copies[0])
            });
            keys.is_empty()
        });
        let readers = self.clients.lock().unwrap().survey(|_| NODES.into(), self.began.elapsed());
        readers.into_iter().for_each(|(client, node)| while self.attempt(client, &[node]).is_some() {});
    }
}

fn set_everywhere(cluster: &Cluster, bucket: Bucket, properties: &serde_json::Value) {
    let wanted = cluster[0].set_bucket(&bucket.name(), properties).expect(200).json();
    let shown = |node: usize| cluster[node].get(&format!("/v1/buckets/{}", bucket.name())).json();
    eventually(BACK, "the properties", || holds(NODES.iter().all(|&node| shown(node) == wanted), || bucket.name()));
}

#[test]
fn the_model_allows_every_answer_while_nodes_are_cut_off_and_killed() {
    let (mut cluster, network, _) = start_cluster(NODES.len(), &[]);
    Bucket::all().into_iter().for_each(|bucket| set_everywhere(&cluster, bucket, &bucket.properties()));
    let workload = Workload::new(Bucket::all(), (16, 6), Duration::from_millis(80));
    let workload = Workload { batches: 400, has_guards: true, pause_max: fault_duration(), ..workload };
    let (began, epoch) = (Instant::now(), UNIX_EPOCH.elapsed().unwrap());
    let urls = cluster.nodes().iter().map(|node| node.url("")).collect();
    let driver = Driver { clients: Mutex::new(Clients::new(workload, seed(), epoch)), urls, began };
    driver.during(|| {
        driver.under_load();
        network.isolate(0);
        driver.under_load();
        network.heal();
        cluster[1].kill();
        driver.under_load();
        cluster[1].start();
        cluster[1].wait_ready();
        cluster.settled(&NODES, "healthy");
    });
    // A bucket with `lww` has to show what it has only hidden.
    for bucket in Bucket::all().into_iter().filter(|bucket| bucket.kind == Kind::Lww) {
        set_everywhere(&cluster, bucket, &json!({ "conflict": "siblings" }));
    }
    driver.survey(&cluster);

    for is_batched in [false, true] {
        assert!(driver.written(|call| call.request.is_batched == is_batched && call.nodes.len() > 1) > 0);
    }
    let circumstances = Circumstances {
        clock_error: Duration::from_millis(100),
        losses: Vec::new(),
        lost_region: None,
        allows_stray_copies: true,
        allows_second_rounds: true,
        allows_renewed_fields: true,
    };
    let clients = driver.clients.into_inner().unwrap();
    let wrong = clients.histories().iter().filter_map(|it| Some(it.transcript(&judge(it, &circumstances).err()?)));
    let wrong: Vec<_> = wrong.collect();
    assert!(wrong.is_empty(), "{} of {} keys:\n{}", wrong.len(), clients.histories().len(), wrong.join("\n"));
}
