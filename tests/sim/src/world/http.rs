//! Sends HTTP requests to the handlers of a node, through a pipe in memory.

use std::fmt::Display;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use rondo_http::{Http, Log, SharedHttpState};
use rondo_metrics::Metrics;
use rondo_model::{HttpRequest, HttpResponse};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::world::World;
use crate::world::process::DEFAULTS;

/// A request without options. Its body is JSON, or empty.
pub(crate) fn request(method: &'static str, target: impl Into<String>, body: impl Display) -> HttpRequest {
    let body = body.to_string();
    let headers = Vec::from_iter((!body.is_empty()).then(|| ("Content-Type", "application/json".into())));
    HttpRequest { method, target: target.into(), headers, body }
}

impl World {
    /// Lets time pass until the response is there. `None` if the process has ended.
    pub(crate) async fn call(&mut self, node: usize, request: HttpRequest) -> Option<HttpResponse> {
        self.call_all(node, [request]).await.pop().flatten()
    }

    /// The same for several requests at once.
    pub(crate) async fn call_all(
        &mut self,
        node: usize,
        requests: impl IntoIterator<Item = HttpRequest>,
    ) -> Vec<Option<HttpResponse>> {
        let ((sender, received), mut responses) = (mpsc::channel(), Vec::new());
        for (index, request) in requests.into_iter().enumerate() {
            responses.push(None);
            if self.nodes[node].process.is_some() {
                let sender = sender.clone();
                self.send_http(node, request, move |_, response| drop(sender.send((index, response))));
            }
        }
        drop(sender);
        loop {
            match received.try_recv() {
                Ok((index, response)) => responses[index] = Some(response),
                Err(mpsc::TryRecvError::Empty) => self.run_for(Duration::from_millis(20)).await,
                Err(mpsc::TryRecvError::Disconnected) => return responses,
            }
        }
    }

    /// `then` gets the response, unless the process dies first.
    pub(crate) fn send_http(
        &self,
        node: usize,
        request: HttpRequest,
        then: impl FnOnce(&mut Self, HttpResponse) + Send + 'static,
    ) {
        let http = self.process(node).http.clone();
        let budget_bytes = self.setup.transactions.as_ref().and_then(|plan| plan.budget_bytes);
        let shared = move || {
            let mut settings = DEFAULTS.clone();
            settings.limits.body_bytes_in_flight = budget_bytes.unwrap_or(settings.limits.body_bytes_in_flight);
            SharedHttpState::new(&settings, Log::new("off", |_| (), Vec::new), Arc::new(Metrics::new()))
        };
        self.ask(
            node,
            move |service| exchange(http.get_or_init(|| Http::new(service, shared())).clone(), request),
            move |world, response| {
                // The date comes from the real clock.
                let headers = Vec::from_iter(response.headers.iter().filter(|(name, _)| *name != "date"));
                world.trace.content((response.status, headers, &response.body));

                then(world, response);
            },
        );
    }
}

async fn exchange(http: Arc<Http>, HttpRequest { method, target, headers, body }: HttpRequest) -> HttpResponse {
    let headers = Vec::from_iter(headers.iter().map(|(name, value)| format!("{name}: {value}\r\n"))).concat();
    let head = format!("{method} {target} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n{headers}");
    let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
    let ((mut client, server), mut response) = (tokio::io::duplex(usize::MAX), String::new());
    client.write_all(request.as_bytes()).await.expect("the pipe has no limit");
    rondo_http::serve_simulated(server, http).await;
    client.read_to_string(&mut response).await.expect("the values are text");
    parse(&response).expect("the node answers in HTTP")
}

fn parse(response: &str) -> Option<HttpResponse> {
    let (head, body) = response.split_once("\r\n\r\n")?;
    let headers = head.lines().filter_map(|line| line.split_once(": ")).map(|(name, it)| (name.into(), it.into()));
    let is_chunked = head.to_ascii_lowercase().contains("transfer-encoding: chunked");
    let body = if is_chunked { joined(body)? } else { body.into() };
    Some(HttpResponse { status: head.split(' ').nth(1)?.parse().ok()?, headers: headers.collect(), body })
}

/// The chunks of a body as one text.
fn joined(mut chunks: &str) -> Option<String> {
    let mut body = String::new();
    loop {
        let (size, rest) = chunks.split_once("\r\n")?;
        let (chunk, rest) = rest.split_at_checked(usize::from_str_radix(size, 16).ok()?)?;
        if chunk.is_empty() {
            return Some(body);
        }
        body += chunk;
        chunks = rest.strip_prefix("\r\n")?;
    }
}
