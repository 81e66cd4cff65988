//! Connections to several nodes, which concurrent requests share.

use std::time::Duration;

use parking_lot::Mutex;

use crate::client::{Answer, CallError, Connection, Endpoint, Request};

/// Keeps as many connections to each node as were in use at one time.
pub(crate) struct Pool<'a> {
    pub(crate) endpoints: &'a [Endpoint],
    idle: Vec<Mutex<Vec<Connection>>>,
}

impl<'a> Pool<'a> {
    pub(crate) fn new(endpoints: &'a [Endpoint]) -> Self {
        Self { endpoints, idle: endpoints.iter().map(|_| Mutex::default()).collect() }
    }

    /// Sends a request to the endpoint with this index.
    pub(crate) async fn send(&self, node: usize, request: &Request, patience: Duration) -> Result<Answer, CallError> {
        let mut connection =
            self.idle[node].lock().pop().unwrap_or_else(|| Connection::new(self.endpoints[node].clone()));
        let answer = connection.send(request, patience).await;
        self.idle[node].lock().push(connection);
        answer
    }
}
