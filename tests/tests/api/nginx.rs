//! The API and the command line behind nginx. `tests/console/of_proxy.py` does the same for the console.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use rondo_tests::{Child, Cluster, Output, client_builder, eventually, own_ip, request, rondo, workspace};
use serde_json::{Value, json};

const AT_THE_ROOT: &str = "location / { proxy_pass http://127.0.0.1:7700; }";
const UNDER_A_PATH: &str = "location /rondo/ { proxy_pass http://127.0.0.1:7700/; }";
const ODD_KEYS: [&str; 4] = ["a//b", "/a/b", "a/./b", "x/../a/b"];

/// nginx before one node.
struct Proxy {
    _nginx: Child,
    cluster: Cluster,
    endpoint: String,
}

impl Proxy {
    /// `server` has the lines of the `server` block. The others are those of Debian, with files in a temporary folder.
    fn start(server: &str, prefix: &str) -> Self {
        let cluster = Cluster::for_faults(1).env("RONDO_N", 1).start();
        let address = TcpListener::bind((own_ip(), 0)).unwrap().local_addr().unwrap();
        let server = server.replace("127.0.0.1:7700", &cluster[0].client_addr().to_string());
        let paths =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|of| format!("{of}_temp_path {of};")).concat();
        let settings = format!(
            "daemon off; master_process off; pid nginx.pid; events {{}}
             http {{ sendfile on; tcp_nopush on; gzip on; access_log off; {paths} server {{ listen {address}; {server} }} }}"
        );
        let (folder, mut command) = (cluster.directory(), Command::new("nginx"));
        std::fs::write(folder.join("nginx.conf"), settings).unwrap();
        command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(folder);
        let (log, endpoint) = (folder.join("nginx.log"), format!("http://{address}{prefix}"));
        let _nginx = Child::spawn(command, &log);
        let with_log = |why: String| why + &std::fs::read_to_string(&log).unwrap();
        let ask = || request("GET", &format!("{endpoint}/livez")).try_send().map_err(with_log);
        eventually(Duration::from_secs(30), "nginx", ask).expect(200);
        Self { _nginx, cluster, endpoint }
    }

    fn url(&self, path: &str) -> String {
        format!("{}{path}", self.endpoint)
    }

    fn run(&self, arguments: &[&str]) -> Output {
        rondo(arguments).env("RONDO_ENDPOINT", &self.endpoint).run()
    }

    fn check_everything(&self) {
        self.check_watches();
        self.check_weak_etags();
        self.check_large_documents();
        self.check_commands();
        let page = request("GET", &self.url("/")).header("Accept", "text/html").send().expect(200);
        assert!(page.text().contains("<title>Rondo"));
    }

    fn check_watches(&self) {
        let client = client_builder().build().unwrap();
        let stream = client.get(self.url("/v1/watch/b")).header("Accept-Encoding", "gzip").send().unwrap();
        let mut lines = BufReader::new(match stream.headers().get("Content-Encoding") {
            Some(_) => Box::new(flate2::read::GzDecoder::new(stream)) as Box<dyn std::io::Read>,
            None => Box::new(stream),
        })
        .lines()
        .map(Result::unwrap);
        let id = lines.next().unwrap().replace("id: ", "");
        self.run(&["put", "b/watched", "v"]).expect(0);
        assert!(lines.take(10).any(|line| line.contains("\"watched\"")));
        assert_eq!(self.run(&["watch", "b", "--after", &id, "--limit", "1"]).expect(0).text().trim(), "put\twatched");
    }

    fn check_weak_etags(&self) {
        let ask = |method| request(method, &self.url("/v1/kv/b/page")).header("Accept-Encoding", "gzip");
        let put = || ask("PUT").header("Content-Type", "text/html").body("<p>".repeat(100));
        let etag = || ask("GET").send().header("ETag").unwrap().to_owned();
        put().send().expect(204);
        let weak = etag();
        assert!(weak.starts_with("W/"), "{weak}");
        ask("GET").header("If-None-Match", &weak).send().expect(304);
        assert_eq!([(); 2].map(|()| put().header("If-Match", &weak).send().status), [204, 412]);
        let line = json!({"op": "delete", "bucket": "b", "key": "page", "if_match": etag()});
        assert_eq!(request("POST", &self.url("/v1/batch")).body(line.to_string()).send().json()["status"], 204);
    }

    /// The context of a document has a hash for each value and a note for each counter.
    fn check_large_documents(&self) {
        self.cluster[0].set_bucket("docs", &json!({"conflict": "merge"})).expect(200);
        for (values, counters, metadata) in [(256, 0, 1), (2_000, 0, 2_000), (64, 0, 2_950), (150, 100, 1)] {
            let ask = |method, query: &str| request(method, &self.url(&format!("/v1/kv/docs/{values}{query}")));
            let put = |document: &Value| {
                let with_metadata = ask("PUT", "?ttl=1h").header("Rondo-Meta-note", "m".repeat(metadata));
                with_metadata.header("Prefer", "return=representation").body(document.to_string())
            };
            put(&Value::from_iter((0..values).map(|name| (format!("f{name}"), 1)))).send().expect(200);
            for counter in 0..counters {
                ask("POST", &format!("?add=1000000&field=/n{counter}")).send().expect(200);
            }
            let read = ask("GET", "").send().expect(200);
            let mut document = read.json();
            document["f0"] = 2.into();
            put(&document).header("Rondo-Context", read.context()).send().expect(200);
            assert_eq!(ask("GET", "").send().json(), document);
        }
    }

    fn check_commands(&self) {
        let key = "dir/ü %41?#+&<>\"\\^`{|}[];";
        let file = |name| self.cluster.directory().join(name).to_str().unwrap().to_owned();
        self.run(&["put", &format!("c/{key}"), "v"]).expect(0);
        self.run(&["dump", "c", "--file", &file("dump")]).expect(0);
        self.run(&["backup", &file("backup")]).expect(0);
        for back in [["load", &file("dump")], ["restore", &file("backup")]] {
            ["b", "c"].iter().for_each(|bucket| drop(self.run(&["bucket", "drop", bucket, "--yes"]).expect(0)));
            self.run(&["get", &format!("c/{key}")]).expect(5);
            self.run(&back).expect(0);
            assert_eq!(self.cluster[0].object("GET", "c", key).send().text(), "v");
        }
        rondo(["status", "--endpoint", &format!(" {}/\r", self.endpoint.replace("http", "HTTP"))]).run().expect(0);
        assert!(self.run(&["ls", "c"]).expect(0).text().contains("dir/"));
        self.run(&["bench", "--bucket", "bench", "--requests", "20", "--keys", "5", "--mix", "put"]).expect(0);
        assert_ne!(self.cluster[0].get("/v1/kv/bench").json()["items"][0], Value::Null);
    }
}

#[test]
#[cfg_attr(not(has = "nginx"), ignore = "needs nginx")]
fn with_default_settings() {
    let mut proxy = Proxy::start(AT_THE_ROOT, "");
    proxy.check_everything();
    rondo(["get", "b/k", "--endpoint", &proxy.url("/wrong")]).run().expect(1).says(&["check its path"]);
    proxy.cluster[0].kill();
    proxy.run(&["get", "b/k"]).expect(7).says(&["502"]);
}

#[test]
#[cfg_attr(not(has = "nginx"), ignore = "needs nginx")]
fn under_a_path_with_everything_compressed() {
    let proxy = Proxy::start(&format!("gzip_types *; {UNDER_A_PATH}"), "/rondo");
    proxy.check_everything();
    for key in ODD_KEYS {
        proxy.run(&["put", &format!("b/{key}"), "v"]).expect(1).says(&["a proxy rewrote the path"]);
    }
    proxy.run(&["get", "b/a/b"]).expect(5);
    let load = rondo(["load", "-", "--bucket", "b", "--endpoint", &proxy.url("")]);
    load.stdin(r#"{"key":"a//b","value":1}"#).run().expect(0);
    assert_eq!(proxy.cluster[0].object("GET", "b", "a//b").send().text(), "1");
    rondo(["get", "b/k", "--endpoint", &proxy.url("-wrong")]).run().expect(1).says(&["check its path"]);
}

#[test]
#[cfg_attr(not(has = "nginx"), ignore = "needs nginx")]
fn the_documented_settings_lift_the_limits_of_nginx() {
    let page = std::fs::read_to_string(workspace().join("docs/guides/proxies.md")).unwrap();
    let proxy = Proxy::start(page.split("```").find_map(|block| block.strip_prefix("nginx")).unwrap(), "/rondo");
    proxy.check_everything();
    for key in ODD_KEYS {
        proxy.run(&["put", &format!("b/{key}"), key]).expect(0);
        assert_eq!(proxy.cluster[0].object("GET", "b", key).send().text(), key);
    }
    let (meta, value) = ("m".repeat(4_000), vec![7; 2 << 20]);
    let posted = request("POST", &proxy.url("/v1/kv/b")).header("Rondo-Meta-a_b", &meta).body(value.clone()).send();
    let read = request("GET", posted.expect(201).header("Location").unwrap()).send().expect(200);
    assert!(read.header("Rondo-Meta-a_b") == Some(&meta) && read.body == value);
}
