//! One control message. It runs as a task of its own, so that its connection outlives a sender that has stopped waiting (P9).

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::NodeId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::pool::{ConnectionChoice, Pool};
use super::{Answer, Limits};
use crate::ROUTE_CONTROL;
use crate::connection::Connection;
use crate::connection::opening::{Opening, Steps, until};
use crate::error::PeerError;
use crate::handshake::Purpose;
use crate::options::{CONTROL_BYTES_MAX, LATE_MAX};

pub(super) struct Call {
    pub(super) pool: Arc<Pool>,
    pub(super) address: String,
    pub(super) expects: Option<NodeId>,
    pub(super) body: Bytes,
    pub(super) limits: Limits,
    /// `None` once the sender has its result.
    pub(super) sender: Option<oneshot::Sender<Result<Answer, PeerError>>>,
}

impl Call {
    pub(super) async fn run(mut self) {
        let result = self.send().await;
        self.report(result);
    }

    /// Only the first result reaches the sender.
    fn report(&mut self, result: Result<Answer, PeerError>) {
        if let Some(sender) = self.sender.take() {
            // The sender may have been cancelled.
            let _ = sender.send(result);
        }
    }

    fn is_awaited(&self) -> bool {
        self.sender.as_ref().is_some_and(|sender| !sender.is_closed())
    }

    async fn send(&mut self) -> Result<Answer, PeerError> {
        let steps = Steps::new(&self.pool.network, self.expects, self.limits.step);
        loop {
            match self.pool.turn(&self.address, self.expects, &steps).await.ok_or(PeerError::HandshakeTimedOut)? {
                ConnectionChoice::Reuse(connection) => match self.post(connection).await {
                    // The peer has closed the connection while it was idle.
                    Err(PeerError::NotSent) if self.is_awaited() => {}
                    answer => return answer,
                },
                ConnectionChoice::Dial => {
                    let opened = self.dial(&steps).await;
                    self.pool.on_dialled(&self.address, &steps, opened.as_ref().ok().map(|opened| opened.node));
                    return self.post(opened?).await;
                }
            }
        }
    }

    async fn dial(&mut self, steps: &Arc<Steps>) -> Result<Connection, PeerError> {
        let mut opening =
            Opening::new(&self.pool.network, &self.address, Purpose::Control, self.expects, steps.clone());
        if let Some(opened) = until(|| steps.due(), opening.result.as_mut()).await {
            return opened;
        }
        if self.pool.is_surplus(&self.address, steps) {
            return Err(PeerError::HandshakeTimedOut);
        }
        self.report(Err(PeerError::HandshakeTimedOut));
        opening.result.await
    }

    async fn post(&mut self, mut connection: Connection) -> Result<Answer, PeerError> {
        if !self.is_awaited() {
            // The sender may have been told that nothing was sent.
            self.pool.keep(&self.address, connection);
            return Err(PeerError::NotSent);
        }
        let node = connection.node;
        let sent = Instant::now();
        let body = self.exchange(&mut connection).await?;
        // An answer that comes too late must not clear the suspicion that its timeout has raised.
        if self.is_awaited() {
            self.pool.network.note_success(&self.address, node, self.expects);
        }
        self.pool.keep(&self.address, connection);
        Ok(Answer { node, body, round_trip: sent.elapsed() })
    }

    async fn exchange(&mut self, connection: &mut Connection) -> Result<Bytes, PeerError> {
        let peer = self.pool.network.health().entry(connection.node);
        let progress = connection.progress.clone();
        let sent = Instant::now();
        let after_silence = |limit| progress.last().max(sent) + limit + peer.round_trips.allowance();
        let mut posting = pin!(connection.post(ROUTE_CONTROL, self.body.clone(), CONTROL_BYTES_MAX));

        // The limit can be long. A sender that gives up earlier expects the connection to close, which ends the peer's work.
        let (silence, sender) = (self.limits.silence, self.sender.as_mut().ok_or(PeerError::NotSent)?);
        let in_time = tokio::select! {
            biased;
            answer = until(|| after_silence(silence), posting.as_mut()) => answer,
            () = sender.closed() => None,
        };
        if let Some(answer) = in_time {
            return answer;
        }

        self.report(Err(PeerError::TimedOut));
        until(|| after_silence(LATE_MAX), posting).await.unwrap_or(Err(PeerError::TimedOut))
    }
}
