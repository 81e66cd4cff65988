//! Checks a node before it gets a request, for a client from [`Client::checking`](crate::Client::checking).
//!
//! The check reads the node's view of the ring. That shows both that the node responds, and which members it sees.
//!
//! `Attempts` is the state of one request: `nodes` are the nodes that could serve it, and `current` is the next to try.

use std::time::Instant;

use rondo_api::Ring;

use super::{Attempts, Target};
use crate::error::Delivery;
use crate::hedging::RequestKind;
use crate::http::transport::BodyMode;
use crate::routing::is_cut_off;
use crate::{Request, Result};

impl Attempts {
    /// Moves to a node that responds and sees most members. A node that is cut off from them has not failed, so it
    /// still gets the request if no other node is better.
    pub(super) async fn check_node(&mut self) -> Result<()> {
        let Some(timeout) = self.settings.check_timeout else { return Ok(()) };
        let request = Request::get("/v1/partitions");

        while !self.nodes[self.current].is_checked {
            // `race` sends the check. If the node is slow, it also asks another, and the winner becomes `current`.
            let is_cut_off = match self.race(&request, RequestKind::of(&request), timeout, BodyMode::Whole).await {
                Ok((answer, _)) => answer.json().is_ok_and(|ring: Ring| is_cut_off(&ring)),
                // The only endpoint has responded with an error. It gets the request all the same, because a node that
                // has yet to join a cluster still serves some requests.
                Err(error) if error.0.answer.is_some() && !error.is_busy() && self.nodes.len() == 1 => false,
                Err(error) => return Err(error),
            };
            // A node was reached, so a later failure must not be reported as "unreachable".
            self.best_delivery = Delivery::Sent;

            let node = &mut self.nodes[self.current];
            node.is_checked = true;

            // Move on from an endpoint that is cut off, and make later requests try it last. But stay if it has already
            // failed in this request: such a node is tried only when all have failed, so no better one is left.
            if is_cut_off
                && !node.has_failed()
                && let Target::Endpoint(index) = node.target
            {
                self.client.shared.failed_at.lock()[index] = Some(Instant::now());
                self.move_to_next_node();
            }
        }

        Ok(())
    }
}
