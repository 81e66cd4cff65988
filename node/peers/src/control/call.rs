//! Sends one control message: gets a connection from the pool, sends the request, and waits for the response.
//!
//! A [`ControlCall`] runs as a task of its own, so that it can outlive its caller's time limit. When the limit passes, the
//! caller gets an error, but the handshake or request continues, and its connection goes back to the pool. Otherwise
//! each timeout would cost a slow peer a new handshake, and make it slower still (P9).
//!
//! There are two limits. `limits.step` applies to each step of opening a connection (a *dial*): TCP, TLS and the two
//! requests of the handshake. `limits.silence` then applies to each time in which no byte of the message or its
//! response moves. Work that has missed its limit continues until the peer has been silent for `LATE_MAX` (10 s).
//!
//! For example, with a step limit of 1 s:
//!
//! 1. The peer does not respond to the handshake. After 1 s, the caller gets `HandshakeTimedOut`.
//! 2. After 3 s, the handshake completes. The message is not sent, because its caller was told that it was not.
//! 3. The connection goes into the pool, and the next message uses it at once.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::NodeId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::pool::{ConnectionChoice, Pool};
use super::{ControlResponse, TimeLimits};
use crate::ROUTE_CONTROL;
use crate::connection::Connection;
use crate::connection::opening::{ConnectAttempt, ConnectSteps, until};
use crate::error::PeerError;
use crate::handshake::ConnectionPurpose;
use crate::options::{CONTROL_BYTES_MAX, LATE_MAX};

pub(super) struct ControlCall {
    pub(super) pool: Arc<Pool>,
    pub(super) address: String,
    /// The node that must be at the address, or `None` if any node will do.
    pub(super) expects: Option<NodeId>,
    pub(super) body: Bytes,
    pub(super) limits: TimeLimits,
    /// Where the result goes. `None` once the caller has a result.
    pub(super) caller: Option<oneshot::Sender<Result<ControlResponse, PeerError>>>,
}

impl ControlCall {
    pub(super) async fn run(mut self) {
        let result = self.send().await;
        self.report(result);
    }

    /// Gives the caller a result, unless it already has one.
    fn report(&mut self, result: Result<ControlResponse, PeerError>) {
        if let Some(caller) = self.caller.take() {
            // The caller may have been cancelled.
            let _ = caller.send(result);
        }
    }

    /// Whether the caller is still waiting for a result.
    fn is_awaited(&self) -> bool {
        self.caller.as_ref().is_some_and(|caller| !caller.is_closed())
    }

    async fn send(&mut self) -> Result<ControlResponse, PeerError> {
        // Tracks the current step of a dial, and its deadline. The pool also identifies the dial by this value.
        let steps = ConnectSteps::new(&self.pool.network, self.expects, self.limits.step);

        loop {
            // The pool returns an idle connection, or allows a dial. If the peer is slow to complete earlier dials, it
            // waits first, and returns `None` once that has taken `limits.step`.
            let choice = self.pool.choose_connection(&self.address, self.expects, &steps).await;
            match choice.ok_or(PeerError::HandshakeTimedOut)? {
                ConnectionChoice::Reuse(connection) => match self.post(connection).await {
                    // The peer has closed the connection while it was idle, so try another one.
                    Err(PeerError::NotSent) if self.is_awaited() => {}
                    response => return response,
                },
                ConnectionChoice::Dial => {
                    let opened = self.dial(&steps).await;
                    let reached = opened.as_ref().ok().map(|connection| connection.node);
                    self.pool.on_dialled(&self.address, &steps, reached);

                    return self.post(opened?).await;
                }
            }
        }
    }

    /// Opens a new connection. If a step misses its limit, the caller gets an error, but the handshake usually
    /// continues.
    async fn dial(&mut self, steps: &Arc<ConnectSteps>) -> Result<Connection, PeerError> {
        let mut opening = ConnectAttempt::new(
            &self.pool.network,
            &self.address,
            ConnectionPurpose::Control,
            self.expects,
            steps.clone(),
        );
        // `until` is a timeout whose deadline can move, here with each completed step. After `None`, the work can still
        // be awaited.
        if let Some(opened) = until(|| steps.due(), opening.result.as_mut()).await {
            return opened;
        }

        // A peer that wakes up has to complete every late handshake, so only the oldest few to an address continue. Any
        // other is abandoned.
        if self.pool.is_beyond_late_limit(&self.address, steps) {
            return Err(PeerError::HandshakeTimedOut);
        }

        self.report(Err(PeerError::HandshakeTimedOut));
        opening.result.await
    }

    /// Sends the message if the caller still waits, and returns the connection to the pool unless it has failed.
    async fn post(&mut self, mut connection: Connection) -> Result<ControlResponse, PeerError> {
        if !self.is_awaited() {
            // The caller may have been told that nothing was sent, so the message must not be sent now.
            self.pool.keep(&self.address, connection);
            return Err(PeerError::NotSent);
        }

        let node = connection.node;
        let sent_at = Instant::now();
        let body = self.exchange(&mut connection).await?;

        // `note_success` marks the peer as healthy. A response that comes too late must not do that, or it would undo
        // the failure that its timeout has caused.
        if self.is_awaited() {
            self.pool.network.note_success(&self.address, node, self.expects);
        }

        self.pool.keep(&self.address, connection);
        Ok(ControlResponse { node, body, round_trip: sent_at.elapsed() })
    }

    /// Sends the request and waits for the response, even after the caller has been told of a timeout.
    async fn exchange(&mut self, connection: &mut Connection) -> Result<Bytes, PeerError> {
        let peer = self.pool.network.health().entry(connection.node);
        let progress = connection.progress.clone();
        let sent_at = Instant::now();

        // The allowance is extra time for a peer that is far away or behind a congested link.
        let deadline_after_silence = |limit| progress.last().max(sent_at) + limit + peer.round_trips.allowance();
        let mut posting = pin!(connection.post(ROUTE_CONTROL, self.body.clone(), CONTROL_BYTES_MAX));

        // First wait: until the response, the silence limit, or the cancellation of the caller. The limit can be much
        // longer than `LATE_MAX`, and a cancelled call should not keep its connection for that long.
        let silence = self.limits.silence;
        let caller = self.caller.as_mut().ok_or(PeerError::NotSent)?;
        let in_time = tokio::select! {
            biased;
            response = until(|| deadline_after_silence(silence), posting.as_mut()) => response,
            () = caller.closed() => None,
        };
        if let Some(response) = in_time {
            return response;
        }

        // Second wait: the caller gets its error now, but the connection can be reused if the response still arrives.
        // After a silence of `LATE_MAX` it is closed, which also ends the peer's work on the message.
        self.report(Err(PeerError::TimedOut));
        until(|| deadline_after_silence(LATE_MAX), posting).await.unwrap_or(Err(PeerError::TimedOut))
    }
}
