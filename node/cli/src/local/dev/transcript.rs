//! Sends the requests of the demo, and prints them as curl commands that the user can repeat, with their responses.

use std::time::{Duration, Instant};

use http::Method;
use rondo_client::{Answer, Client, Endpoint, Request};
use serde_json::Value;

use super::cluster::LocalCluster;
use crate::connection::client::connect;
use crate::terminal::failure::Failure;
use crate::terminal::output::{print, shell_word};

/// The server's own deadline is 5 s for a key, but longer for a change of the bucket defaults.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);

/// The response headers that are printed. They are never truncated, because later commands need them.
const SHOWN_HEADERS: [&str; 6] =
    ["Rondo-Acks", "Rondo-Siblings", "ETag", "Rondo-Context", "Rondo-Deleted", "Retry-After"];

/// The number of lines that are printed of a value.
const BODY_LINES_MAX: usize = 3;

/// The number of characters that are printed of each line of a body.
const LINE_CHARS_MAX: usize = 96;

/// A client for each node. The methods select a node by its index in [`LocalCluster::nodes`].
pub(super) struct Curl {
    connections: Vec<Connection>,
}

struct Connection {
    endpoint: Endpoint,
    client: Client,
}

/// A response and the time that it took.
pub(super) struct TimedResponse {
    pub(super) response: Answer,
    pub(super) took: Duration,
}

impl Curl {
    pub(super) fn new(cluster: &LocalCluster) -> Result<Self, Failure> {
        let mut connections = Vec::new();
        for node in &cluster.nodes {
            let client = connect(std::slice::from_ref(&node.endpoint))?.with_attempt_timeout(RESPONSE_TIMEOUT);
            connections.push(Connection { endpoint: node.endpoint.clone(), client });
        }
        Ok(Self { connections })
    }

    /// Sends a request without printing anything. The response may have any status.
    pub(super) async fn send(&mut self, node: usize, request: &Request) -> Result<TimedResponse, Failure> {
        let Connection { endpoint, client } = &self.connections[node];

        let started = Instant::now();
        match client.send_once(request).await {
            Ok(response) => Ok(TimedResponse { response, took: started.elapsed() }),
            Err(error) => Err(Failure::Failed(format!("{error}: {}", curl_line(endpoint, request)))),
        }
    }

    /// Sends a request, and prints it and the response. Fails unless the response has this status.
    pub(super) async fn show(&mut self, node: usize, request: &Request, status: u16) -> Result<Answer, Failure> {
        let line = curl_line(&self.connections[node].endpoint, request);
        print(&format!("  $ {line}"))?;

        let TimedResponse { response, took } = self.send(node, request).await?;
        print(&summarize(&response, took))?;

        expect_status(&response, status, &line)?;
        Ok(response)
    }

    /// Sends a request without printing anything. Fails unless the response has this status.
    pub(super) async fn check(
        &mut self,
        node: usize,
        request: &Request,
        status: u16,
    ) -> Result<TimedResponse, Failure> {
        let timed = self.send(node, request).await?;

        let line = curl_line(&self.connections[node].endpoint, request);
        expect_status(&timed.response, status, &line)?;
        Ok(timed)
    }
}

/// Fails unless the response has this status. `line` is the curl command, for the error message.
fn expect_status(response: &Answer, status: u16, line: &str) -> Result<(), Failure> {
    if response.status.as_u16() != status {
        return Err(Failure::Failed(format!("expected {status}, got {}: {line}", response.error())));
    }
    Ok(())
}

/// Returns the request as a curl command.
pub(super) fn curl_line(endpoint: &Endpoint, request: &Request) -> String {
    let mut words = vec!["curl -i".to_string()];

    for (name, value) in &request.headers {
        let header = format!("{name}: {value}");
        words.push(format!("-H {}", shell_word(&header)));
    }
    if request.method != Method::GET {
        words.push(format!("-X {}", request.method));
    }
    if !request.body.is_empty() {
        let body = String::from_utf8_lossy(&request.body);
        words.push(format!("--data-binary {}", shell_word(&body)));
    }

    let url = format!("{endpoint}{}", request.path);
    words.push(shell_word(&url));
    words.join(" ")
}

/// Returns a response in a few lines: its status and latency, the interesting headers, and the start of the body.
fn summarize(response: &Answer, took: Duration) -> String {
    let is_error = response.status.is_client_error() || response.status.is_server_error();
    let mut text = if is_error { format!("    {}", response.error()) } else { format!("    {}", response.status) };
    text.push_str(&format!("  ({:.1} ms)", 1e3 * took.as_secs_f64()));

    let mut headers = Vec::new();
    for name in SHOWN_HEADERS {
        if let Some(value) = response.header(name) {
            headers.push(format!("{name}: {value}"));
        }
    }
    if !headers.is_empty() {
        text.push_str(&format!("\n    {}", headers.join("   ")));
    }

    for line in body_lines(response) {
        text.push_str(&format!("\n    {}", truncate(&line)));
    }
    text
}

/// Returns one line for each version if the body lists versions, and otherwise the first lines of the value.
fn body_lines(response: &Answer) -> Vec<String> {
    let body = serde_json::from_slice::<Value>(&response.body).unwrap_or_default();

    // A conflict lists `siblings`, and `/v1/local` lists `versions`.
    for (field, name) in [("siblings", "sibling"), ("versions", "version")] {
        if let Some(versions) = body[field].as_array()
            && !versions.is_empty()
        {
            return versions.iter().map(|version| format!("{name} {}", summarize_version(version))).collect();
        }
    }

    // The status line already shows the error.
    if !response.status.is_success() {
        return Vec::new();
    }

    let value = String::from_utf8_lossy(&response.body);
    value.lines().take(BODY_LINES_MAX).map(String::from).collect()
}

fn summarize_version(version: &Value) -> String {
    let etag = version["etag"].as_str().unwrap_or_default();
    let text = match version["text"].as_str() {
        Some(text) => text.to_string(),
        None => version["value"].to_string(),
    };
    format!("{etag}: {text}")
}

fn truncate(line: &str) -> String {
    let short: String = line.chars().take(LINE_CHARS_MAX).collect();
    if short.len() < line.len() { format!("{short}…") } else { short }
}

/// Returns commands that the user can try once the cluster runs. They work with any number of nodes.
pub(super) fn commands_to_try(cluster: &LocalCluster) -> String {
    let first = &cluster.nodes[0].endpoint;
    let last = &cluster.nodes[cluster.nodes.len() - 1].endpoint;

    let apple = |method| Request::object(method, "fruit", "apple");
    let put = apple(Method::PUT).header("Content-Type", "text/plain").header("Rondo-W", "quorum").body("red");
    let get = apple(Method::GET).header("Rondo-R", "quorum");
    let mut lines = vec![
        curl_line(first, &put),
        curl_line(last, &get),
        curl_line(first, &apple(Method::DELETE)),
        curl_line(first, &Request::get("/v1/cluster")),
        format!("rondo status --endpoint {first}"),
        format!("rondo dev add --base-port {}", cluster.base_port),
    ];

    if cluster.regions.is_some() {
        lines.push(format!("rondo spread --wait --endpoint {first}"));
    }

    // A cut needs the relay, and a second node.
    if cluster.network.is_some()
        && let Some(second) = cluster.nodes.get(1)
    {
        let name = second.region.as_ref().unwrap_or(&second.name);
        lines.push(format!("rondo dev cut {name} --base-port {}", cluster.base_port));
        lines.push(format!("rondo dev heal --base-port {}", cluster.base_port));
    }

    format!("\nTry these in another terminal (Ctrl-C here stops the nodes):\n  {}", lines.join("\n  "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    use crate::local::dev::ports::Ports;

    #[test]
    fn a_request_is_a_command_that_can_be_typed() {
        let endpoint: Endpoint = "127.0.0.1:7700".parse().unwrap();
        let put = Request::object(Method::PUT, "fruit", "a b").header("Rondo-W", "2").body("it's red");
        let expected =
            r"curl -i -H 'Rondo-W: 2' -X PUT --data-binary 'it'\''s red' http://127.0.0.1:7700/v1/kv/fruit/a%20b";
        assert_eq!(curl_line(&endpoint, &put), expected);
        let get = Request::get("/v1/ring?bucket=b&key=k");
        assert_eq!(curl_line(&endpoint, &get), "curl -i 'http://127.0.0.1:7700/v1/ring?bucket=b&key=k'");
        let delete = Request::object(Method::DELETE, "b", "k");
        assert_eq!(curl_line(&endpoint, &delete), "curl -i -X DELETE http://127.0.0.1:7700/v1/kv/b/k");
    }

    #[test]
    fn what_to_try_works_with_a_single_node() {
        let ports = [Ports::of_node(7700, 1).unwrap()];
        let mut cluster = LocalCluster::new(Path::new("/d"), Path::new("/d/cluster-secret"), 7700);
        cluster.extend(&ports).unwrap();
        let text = commands_to_try(&cluster);
        assert!(text.contains("'Rondo-W: quorum'") && text.contains("'Rondo-R: quorum'"), "{text}");
        assert!(!text.contains("Rondo-W: 2") && !text.contains("Rondo-R: 2"), "{text}");
    }

    #[test]
    fn an_answer_is_a_few_lines() {
        let mut headers = http::HeaderMap::new();
        headers.insert("rondo-acks", "2/3".parse().unwrap());
        headers.insert("rondo-context", "x".repeat(99).parse().unwrap());
        let body =
            r#"{"title":"Siblings","context":"c","siblings":[{"etag":"e1","text":"a"},{"etag":"e2","value":[1]}]}"#;
        let answer = Answer { status: http::StatusCode::CONFLICT, headers, body: body.into() };
        let expected = format!(
            "    409 Siblings  (1.5 ms)\n    Rondo-Acks: 2/3   Rondo-Context: {}\n    sibling e1: a\n    sibling e2: [1]",
            "x".repeat(99)
        );
        assert_eq!(summarize(&answer, Duration::from_micros(1_500)), expected);
        assert!(expect_status(&answer, 409, "").is_ok() && expect_status(&answer, 200, "").is_err());
    }
}
