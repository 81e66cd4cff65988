//! Faults that only a proxy can time exactly. Each scenario has its own keys, so all run at once on one cluster.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rondo_client::Authorities;
use rondo_tests::{Cluster, Node, eventually, holds};
use serde_json::{Value, json};

use super::report::{FAILED, applies};
use super::{Library, rust};
use crate::client::proxy::{Sent, page, with_proxy};

/// Panics if the client fails. It can return a remark for the table.
type Scenario = fn(&Play<'_>) -> Option<String>;

const SCENARIOS: [(&str, Scenario); 11] = [
    ("lost answer, age of the retry", a_retry_has_the_key_and_an_age),
    ("lost answer, then a later write", a_retry_undoes_no_later_write),
    ("lost answer, then a refusal", a_refused_retry_is_in_doubt),
    ("lost answer, then a final refusal", a_final_rejection_ends_the_doubt),
    ("429 for a second", a_short_retry_after_is_awaited),
    ("429 for ten minutes", a_long_retry_after_ends_the_call),
    ("rotated token", a_call_takes_the_new_token),
    ("odd keys", odd_keys_are_exact),
    ("odd keys, normalised paths", odd_keys_are_exact_or_refused),
    ("resumed watch", |play| resumes(play, &play.token_file(), false)),
    ("resumed watch, rotated token", |play| resumes(play, &play.token_file(), true)),
];

const ODD_KEYS: [&str; 7] = [".", "..", "a//b", "/a/b", "x/../a/b", "a%2Fb", "--a b+é?#\\"];
const WATCHED_KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];
/// It is linearizable.
const BUCKET: &str = "counters";

/// One scenario with one client.
struct Play<'a> {
    cluster: &'a Cluster,
    client: &'a str,
    library: Library<'a>,
    /// The name of its key, or of its bucket.
    name: String,
    /// A watch of the bucket `resumed` after this id reports [`WATCHED_KEYS`].
    watch_id: &'a str,
}

/// Returns the results of each scenario, in the order of the clients.
pub(super) fn run(cluster: &Cluster, clients: &[(&str, Library<'_>)]) -> Vec<(String, Vec<String>)> {
    let watch_id = &write_watched_keys(&cluster[0]);
    std::thread::scope(|scope| {
        let begin = |(row, (scenario, script)): (usize, (&str, Scenario))| {
            let plays = clients.iter().enumerate().map(|(column, &(client, library))| {
                let play = Play { cluster, client, library, name: format!("table-{row}-{column}"), watch_id };
                let thread = std::thread::Builder::new().name(format!("{scenario}: {client}"));
                applies(client, scenario).then(|| thread.spawn_scoped(scope, move || script(&play)).unwrap())
            });
            (scenario.to_owned(), Vec::from_iter(plays))
        };
        let rows = Vec::from_iter(SCENARIOS.into_iter().enumerate().map(begin));
        let result = |play: Option<std::thread::ScopedJoinHandle<'_, Option<String>>>| match play.map(|it| it.join()) {
            None => "n/a".into(),
            Some(Ok(remark)) => remark.unwrap_or_else(|| "ok".into()),
            Some(Err(_)) => FAILED.into(),
        };
        rows.into_iter().map(|(scenario, plays)| (scenario, plays.into_iter().map(result).collect())).collect()
    })
}

fn write_watched_keys(node: &Node) -> String {
    node.set_bucket("resumed", &json!({"keep_changes": "1d"})).expect(200);
    let id = node.get("/v1/kv/resumed?watch=true").expect(200).json()["watch_id"].as_str().unwrap().into();
    for key in WATCHED_KEYS {
        node.object("PUT", "resumed", key).w("all").body("1").send().expect(204);
    }
    id
}

impl Play<'_> {
    fn node(&self) -> &Node {
        &self.cluster[0]
    }

    fn line(&self, op: &str, more: Value) -> Value {
        let mut line = more;
        (line["op"], line["bucket"], line["key"]) = (op.into(), BUCKET.into(), self.name.clone().into());
        line
    }

    fn increment(&self) -> Value {
        self.line("add", json!({"add": 1, "field": "/n"}))
    }

    /// Makes a call without the client under test, and without the proxy.
    fn directly(&self, line: Value) -> Value {
        let result = rust::call(&self.node().url(""), Authorities::default(), &[line]).remove(0);
        assert!(result["error"].is_null(), "{result}");
        result
    }

    fn stored(&self) -> Value {
        self.directly(self.line("get", json!({})))["value"].take()
    }

    /// Makes a call through a proxy, which may be followed by `further` endpoints. Returns the result and the writes.
    fn through(&self, answer: impl Fn(&Sent) -> Vec<u8> + Sync, further: &str, line: Value) -> (Value, Vec<Sent>) {
        // A client that learns of the members could go around the proxy.
        let is_about_members = |sent: &Sent| ["/v1/partitions", "/v1/cluster"].iter().any(|it| sent.path() == *it);
        let answer = |sent: &Sent| if is_about_members(sent) { page("404 Not Found") } else { answer(sent) };
        let (mut results, mut sent) = with_proxy(answer, |url| (self.library)(&format!("{url}{further}"), &[line]));
        sent.retain(|sent| !sent.is_read());
        (results.remove(0), sent)
    }

    /// Makes a call whose first write meets `fault`. All other requests are passed on.
    fn with_fault(&self, fault: impl Fn(&Sent) -> Vec<u8> + Sync, further: &str, line: Value) -> (Value, Vec<Sent>) {
        let has_struck = AtomicBool::new(false);
        let answer = |sent: &Sent| match sent.is_read() || has_struck.swap(true, Ordering::Relaxed) {
            true => sent.forward(self.node()),
            false => fault(sent),
        };
        self.through(answer, further, line)
    }

    fn token_file(&self) -> TokenFile {
        let path = self.cluster.directory().join(format!("{}.token", self.name));
        std::fs::write(&path, "old\n").unwrap();
        TokenFile { path, is_rotated: OnceLock::new() }
    }
}

/// The nodes check no tokens, so the proxy does.
struct TokenFile {
    path: std::path::PathBuf,
    is_rotated: OnceLock<()>,
}

impl TokenFile {
    /// Replaces the file, and revokes the old token.
    fn rotate(&self) {
        self.is_rotated.get_or_init(|| {
            std::fs::write(self.path.with_extension("new"), "new\n").unwrap();
            std::fs::rename(self.path.with_extension("new"), &self.path).unwrap();
        });
    }

    fn refusal(&self, sent: &Sent) -> Option<Vec<u8>> {
        let valid = if self.is_rotated.get().is_some() { "Bearer new" } else { "Bearer old" };
        (sent.header("authorization") != Some(valid)).then(|| page("401 Unauthorized"))
    }
}

fn a_retry_has_the_key_and_an_age(play: &Play<'_>) -> Option<String> {
    let lose = |sent: &Sent| {
        sent.forward(play.node());
        Vec::new()
    };
    let (result, writes) = play.with_fault(lose, "", play.increment());
    assert_eq!((&result["value"], play.stored()), (&json!(1), json!({"n": 1})), "{result}");
    let [first, retry] = [0, 1].map(|it| ["idempotency-key", "idempotency-age"].map(|name| writes[it].header(name)));
    assert!(first[0].is_some() && first[0] == retry[0] && first[1].is_none() && retry[1].is_some(), "{writes:?}");
    None
}

fn a_retry_undoes_no_later_write(play: &Play<'_>) -> Option<String> {
    let is_overtaken = AtomicBool::new(false);
    let overtake = |sent: &Sent| {
        sent.forward(play.node());
        play.directly(play.line("put", json!({"value": 2})));
        is_overtaken.store(true, Ordering::Relaxed);
        page("502 Bad Gateway")
    };
    // A hedged request would otherwise reach the second node before the later write, or even before the first attempt.
    let afterwards = |sent: &Sent| {
        let may_pass = || holds(sent.is_read() || is_overtaken.load(Ordering::Relaxed), String::new);
        eventually(Duration::from_secs(60), "the later write", may_pass);
        sent.forward(&play.cluster[1])
    };
    let create = play.line("put", json!({"value": 1, "if_none_match": "*"}));
    let ((result, _), _) = with_proxy(afterwards, |second| play.with_fault(overtake, &format!(",{second}"), create));
    assert_eq!((&result["error"], play.stored()), (&Value::Null, json!(2)));
    None
}

/// The first attempt reaches no node, which the client cannot know.
fn a_refused_retry_is_in_doubt(play: &Play<'_>) -> Option<String> {
    play.directly(play.line("put", json!({"value": 2})));
    let create = play.line("put", json!({"value": 1, "if_none_match": "*"}));
    let second_node = |sent: &Sent| sent.forward(&play.cluster[1]);
    let call = |second: &str| play.with_fault(|_| Vec::new(), &format!(",{second}"), create);
    let ((result, _), _) = with_proxy(second_node, call);
    assert_eq!((&result["error"]["outcome"], play.stored()), (&json!("unknown"), json!(2)), "{result}");
    None
}

/// A replaced ETag never returns, so the lost attempt cannot be applied later.
fn a_final_rejection_ends_the_doubt(play: &Play<'_>) -> Option<String> {
    let replaced = play.directly(play.line("put", json!({"value": 1})))["etag"].take();
    play.directly(play.line("put", json!({"value": 2})));

    let put = play.line("put", json!({"value": 3, "if_match": replaced}));
    let second_node = |sent: &Sent| sent.forward(&play.cluster[1]);
    let call = |second: &str| play.with_fault(|_| Vec::new(), &format!(",{second}"), put);
    let ((result, _), _) = with_proxy(second_node, call);

    assert_eq!((&result["status"], &result["error"]["outcome"]), (&json!(412), &json!("not-applied")), "{result}");
    None
}

fn a_short_retry_after_is_awaited(play: &Play<'_>) -> Option<String> {
    let refused_at = OnceLock::new();
    let answer = |sent: &Sent| match refused_at.set(Instant::now()) {
        Ok(()) => page("429 Too Many Requests\r\nretry-after: 1"),
        Err(now) if now < *refused_at.wait() + Duration::from_secs(1) => page("400 Too Early"),
        Err(_) => sent.forward(play.node()),
    };
    let (result, _) = play.through(answer, "", play.increment());
    assert_eq!(result["value"], 1, "{result}");
    None
}

fn a_long_retry_after_ends_the_call(play: &Play<'_>) -> Option<String> {
    let busy = |_: &Sent| page("429 Too Many Requests\r\nretry-after: 600");
    let (result, writes) = play.with_fault(busy, "", play.line("put", json!({"value": 1})));
    // An exit code does not tell this from a timeout.
    let outcome = if play.client == "command line" { "unknown" } else { "not-applied" };
    assert_eq!((&result["error"]["outcome"], writes.len()), (&json!(outcome), 1), "{result}");
    None
}

/// The old token is revoked while a request is on its way.
fn a_call_takes_the_new_token(play: &Play<'_>) -> Option<String> {
    let file = play.token_file();
    let answer = |sent: &Sent| {
        file.rotate();
        file.refusal(sent).unwrap_or_else(|| sent.forward(play.node()))
    };
    let mut line = play.increment();
    line["token_file"] = json!(file.path);
    let (result, _) = play.through(answer, "", line);
    assert_eq!(result["value"], 1, "{result}");
    None
}

fn odd_keys_are_exact(play: &Play<'_>) -> Option<String> {
    assert_eq!(refused_keys(play, |sent| sent.forward(play.node())), [""; 0]);
    None
}

fn odd_keys_are_exact_or_refused(play: &Play<'_>) -> Option<String> {
    let refused = refused_keys(play, |sent| sent.with_path(&normalised(sent.path())).forward(play.node()));
    (!refused.is_empty()).then(|| format!("ok, {} refused", refused.len()))
}

/// Reads, writes and deletes each odd key. A call may fail, but must never use `a/b` or another key instead.
fn refused_keys(play: &Play<'_>, answer: impl Fn(&Sent) -> Vec<u8> + Sync) -> Vec<&'static str> {
    let line = |op: &str, key: &str| json!({"op": op, "bucket": play.name, "key": key});
    let put = |key: &str, value: u8| json!({"op": "put", "bucket": play.name, "key": key, "value": value});
    let stored = |key: &str| play.directly(line("get", key))["value"].take();
    let call = |line: Value| Some(play.through(&answer, "", line).0).filter(|result| result["error"].is_null());
    play.directly(put("a/b", 0));
    let is_refused = |key: &&str| {
        play.directly(put(key, 1));
        let done = [
            call(line("get", key)).map(|result| assert_eq!(result["value"], 1, "{key}")),
            call(put(key, 2)).map(|_| assert_eq!(stored(key), 2, "{key}")),
            call(line("delete", key)).map(|_| assert_eq!(stored(key), Value::Null, "{key}")),
        ];
        done.contains(&None)
    };
    let refused = ODD_KEYS.into_iter().filter(is_refused).collect();
    assert_eq!(stored("a/b"), 0);
    refused
}

/// What nginx makes of a path if its `proxy_pass` has one.
fn normalised(path: &str) -> String {
    let decoded = path.replace("%2F", "/").replace("%2E", ".");
    let mut segments = Vec::new();
    for segment in decoded.split('/') {
        match segment {
            "" | "." => {}
            ".." => _ = segments.pop(),
            name => segments.push(name),
        }
    }
    let ends_in_folder = matches!(decoded.rsplit('/').next(), Some("" | "." | ".."));
    format!("/{}{}", segments.join("/"), if ends_in_folder { "/" } else { "" })
}

/// The first response breaks off in its third event. The watch must go on from the last complete one, at another node.
fn resumes(play: &Play<'_>, file: &TokenFile, rotates: bool) -> Option<String> {
    let first_response = OnceLock::new();
    let break_off = |sent: &Sent| {
        // In HTTP/1.0, the break looks like the end of the response.
        let sent = Sent { head: sent.head.replacen("HTTP/1.1", "HTTP/1.0", 1), body: Vec::new() };
        let text = String::from_utf8(sent.forward(play.node())).unwrap();
        let passed = &text[..text.match_indices("\ndata: ").nth(2).unwrap().0 + 12];
        let complete = passed.rsplit_once("\n\n").unwrap().0;
        let last = complete.lines().rev().find_map(|it| it.strip_prefix("resume: ").or(it.strip_prefix("id: ")));
        if rotates {
            file.rotate();
        }
        (Vec::from(passed), last.unwrap().to_owned())
    };
    let answer = |sent: &Sent| match (file.refusal(sent), first_response.get()) {
        (Some(refusal), _) => refusal,
        (None, _) if !sent.path().starts_with("/v1/watch/") => sent.forward(play.node()),
        (None, None) => first_response.get_or_init(|| break_off(sent)).0.clone(),
        (None, Some((_, place))) if sent.header("last-event-id") == Some(place) => sent.forward(&play.cluster[1]),
        (None, Some(_)) => page("400 Another Place"),
    };
    let line = json!({"op": "watch", "bucket": "resumed", "key": "", "after": play.watch_id, "token_file": file.path});
    let (result, _) = play.through(answer, "", line);
    let mut keys: Vec<String> = serde_json::from_value(result["value"].clone()).unwrap_or_else(|_| panic!("{result}"));
    keys.sort();
    keys.dedup();
    assert_eq!(keys, WATCHED_KEYS);
    None
}
