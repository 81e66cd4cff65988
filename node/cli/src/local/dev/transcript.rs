//! Shows requests as curl commands, with their responses.

use std::time::{Duration, Instant};

use http::Method;
use rondo_client::{Answer, Client, Endpoint, Request};
use serde_json::Value;

use super::local::LocalCluster;
use crate::connection::client::connect;
use crate::terminal::failure::Failure;
use crate::terminal::output::{print, shell_word};

/// Time limit for a response. The server's own deadline is 5 s for a key, but longer for a change of the defaults.
const PATIENCE: Duration = Duration::from_secs(40);
/// Response headers that are shown.
const SHOWN: [&str; 6] = ["Rondo-Acks", "Rondo-Siblings", "ETag", "Rondo-Context", "Rondo-Deleted", "Retry-After"];
/// Longer lines of a value are cut. Headers stay whole, because later commands need them.
const TEXT_CHARS_MAX: usize = 96;

/// A connection to each node.
pub(super) struct Curl {
    connections: Vec<(Endpoint, Client)>,
}

/// A response and the time it took.
pub(super) struct Timed {
    pub(super) answer: Answer,
    pub(super) took: Duration,
}

impl Curl {
    pub(super) fn new(cluster: &LocalCluster) -> Result<Self, Failure> {
        let to =
            |node: &Endpoint| Ok((node.clone(), connect(std::slice::from_ref(node))?.with_attempt_timeout(PATIENCE)));
        Ok(Self { connections: cluster.nodes.iter().map(|node| to(&node.endpoint)).collect::<Result<_, Failure>>()? })
    }

    /// Sends a request without printing anything.
    pub(super) async fn quietly(&mut self, node: usize, request: &Request) -> Result<Timed, Failure> {
        let started = Instant::now();
        let (endpoint, client) = &self.connections[node];
        let answer = client.send_once(request).await;
        let line = || curl_line(endpoint, request);
        let answer = answer.map_err(|error| Failure::Failed(format!("{error}: {}", line())))?;
        Ok(Timed { answer, took: started.elapsed() })
    }

    /// Sends a request, and prints it and the response. Fails if the response has another status than `status`.
    pub(super) async fn show(&mut self, node: usize, request: &Request, status: u16) -> Result<Answer, Failure> {
        let line = curl_line(&self.connections[node].0, request);
        print(&format!("  $ {line}"))?;
        let Timed { answer, took } = self.quietly(node, request).await?;
        print(&in_short(&answer, took))?;
        expect(&answer, status, &line)?;
        Ok(answer)
    }

    /// Does the same as `show`, but prints nothing.
    pub(super) async fn check(&mut self, node: usize, request: &Request, status: u16) -> Result<Timed, Failure> {
        let timed = self.quietly(node, request).await?;
        expect(&timed.answer, status, &curl_line(&self.connections[node].0, request))?;
        Ok(timed)
    }
}

fn expect(answer: &Answer, status: u16, line: &str) -> Result<(), Failure> {
    if answer.status.as_u16() == status {
        return Ok(());
    }
    Err(Failure::Failed(format!("expected {status}, got {}: {line}", answer.error())))
}

/// Returns the request as a curl command.
pub(super) fn curl_line(endpoint: &Endpoint, request: &Request) -> String {
    let mut words = vec!["curl -i".to_string()];
    let header = |name: &str, value: &str| format!("-H {}", shell_word(&format!("{name}: {value}")));
    words.extend(request.headers.iter().map(|(name, value)| header(name, value)));
    if request.method != Method::GET {
        words.push(format!("-X {}", request.method));
    }
    if !request.body.is_empty() {
        words.push(format!("--data-binary {}", shell_word(&String::from_utf8_lossy(&request.body))));
    }
    words.push(shell_word(&format!("{endpoint}{}", request.path)));
    words.join(" ")
}

fn cut(line: &str) -> String {
    let short: String = line.chars().take(TEXT_CHARS_MAX).collect();
    if short.len() < line.len() { format!("{short}…") } else { short }
}

fn in_short(answer: &Answer, took: Duration) -> String {
    let mut text = if answer.status.is_client_error() || answer.status.is_server_error() {
        format!("    {}", answer.error())
    } else {
        format!("    {}", answer.status)
    };
    text.push_str(&format!("  ({:.1} ms)", 1e3 * took.as_secs_f64()));
    let headers = SHOWN.iter().filter_map(|name| Some(format!("{name}: {}", answer.header(name)?)));
    let headers: Vec<String> = headers.collect();
    if !headers.is_empty() {
        text.push_str(&format!("\n    {}", headers.join("   ")));
    }
    for line in body_lines(answer) {
        text.push_str(&format!("\n    {}", cut(&line)));
    }
    text
}

/// Returns the first lines of the value, or one line for each version.
fn body_lines(answer: &Answer) -> Vec<String> {
    let body = serde_json::from_slice::<Value>(&answer.body).unwrap_or_default();
    let several = [("siblings", "sibling"), ("versions", "version")];
    for (list, name) in several {
        if let Some(versions) = body.get(list).and_then(Value::as_array).filter(|list| !list.is_empty()) {
            return versions.iter().map(|version| format!("{name} {}", version_in_short(version))).collect();
        }
    }
    if answer.status.is_success() {
        String::from_utf8_lossy(&answer.body).lines().take(3).map(String::from).collect()
    } else {
        Vec::new()
    }
}

fn version_in_short(version: &Value) -> String {
    let etag = version["etag"].as_str().unwrap_or_default();
    let text = version["text"].as_str().map_or_else(|| version["value"].to_string(), String::from);
    format!("{etag}: {text}")
}

/// Returns commands that the user can try next. They work with any number of nodes.
pub(super) fn to_try(cluster: &LocalCluster) -> String {
    let first = &cluster.nodes[0].endpoint;
    let last = &cluster.nodes[cluster.nodes.len() - 1].endpoint;
    let text = |request: Request| request.header("Content-Type", "text/plain");
    let put = text(Request::object(Method::PUT, "fruit", "apple")).header("Rondo-W", "quorum").body("red");
    let mut lines = vec![
        curl_line(first, &put),
        curl_line(last, &Request::object(Method::GET, "fruit", "apple").header("Rondo-R", "quorum")),
        curl_line(first, &Request::object(Method::DELETE, "fruit", "apple")),
        curl_line(first, &Request::get("/v1/cluster")),
        format!("rondo status --endpoint {first}"),
        format!("rondo dev add --base-port {}", cluster.base_port),
    ];
    if cluster.regions.is_some() {
        lines.push(format!("rondo spread --wait --endpoint {first}"));
    }
    if let Some(second) = cluster.nodes.get(1).filter(|_| cluster.network.is_some()) {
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
        let text = to_try(&cluster);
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
        assert_eq!(in_short(&answer, Duration::from_micros(1_500)), expected);
        assert!(expect(&answer, 409, "").is_ok() && expect(&answer, 200, "").is_err());
    }
}
