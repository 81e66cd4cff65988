//! A client that watches a bucket.

#![allow(clippy::unwrap_used, reason = "an answer of another form fails the test")]

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use serde_json::Value;

use crate::Node;

/// Longest wait for an event on a busy machine.
pub const SOON: Duration = Duration::from_secs(20);

/// An event of a watch.
#[derive(Clone, Debug)]
pub struct Event {
    /// The id from which a watch goes on after this event.
    pub id: String,
    /// The name of the event, such as `put`.
    pub kind: String,
    /// Its JSON.
    pub data: Value,
}

/// A client that watches a bucket at one node.
pub struct Watcher {
    /// The id that precedes all events.
    pub begun: String,
    /// The events that have arrived.
    pub events: Receiver<Event>,
}

impl Watcher {
    /// Returns when every later write will be reported.
    pub fn start(node: &Node, path: &str, after: Option<&str>) -> Self {
        Self::start_late(node, path, after, || {})
    }

    /// Reads no event until `before_reading` has returned.
    pub fn start_late(node: &Node, path: &str, after: Option<&str>, before_reading: impl FnOnce()) -> Self {
        let client = crate::client_builder().timeout(None).build().unwrap();
        let mut request = client.get(node.url(&format!("/v1/watch/{path}")));
        if let Some(after) = after {
            request = request.header("Last-Event-ID", after);
        }
        let response = request.send().unwrap();
        assert_eq!(
            (response.status().as_u16(), response.headers()["content-type"].to_str().unwrap()),
            (200, "text/event-stream")
        );
        let mut lines = BufReader::new(response).lines();
        let begun = lines.next().unwrap().unwrap().strip_prefix("id: ").unwrap().to_owned();
        assert_eq!(lines.next().unwrap().unwrap(), ": watching");
        before_reading();
        let (sender, events) = channel();
        std::thread::spawn(move || {
            let (mut id, mut kind) = (String::new(), String::new());
            // The stream ends with the node.
            for line in lines.map_while(Result::ok) {
                match line.split_once(": ") {
                    Some(("id", text)) => id = text.into(),
                    Some(("event", text)) => kind = text.into(),
                    Some(("data", text)) => {
                        let data = serde_json::from_str(text).unwrap();
                        // The test may be over.
                        let _ = sender.send(Event { id: id.clone(), kind: kind.clone(), data });
                    }
                    _ => {}
                }
            }
        });
        Self { begun, events }
    }

    /// Waits for the next event.
    #[track_caller]
    pub fn next(&self) -> Event {
        self.events.recv_timeout(SOON).expect("an event")
    }

    /// Receives events until each of these keys had one. Returns all.
    #[track_caller]
    pub fn until(&self, keys: impl IntoIterator<Item = String>) -> Vec<Event> {
        let (mut missing, mut seen): (BTreeSet<String>, _) = (keys.into_iter().collect(), Vec::new());
        while !missing.is_empty() {
            match self.events.recv_timeout(SOON) {
                Ok(event) => {
                    missing.remove(event.data["key"].as_str().unwrap_or_default());
                    seen.push(event);
                }
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => panic!("no event for {missing:?}"),
            }
        }
        seen
    }
}
