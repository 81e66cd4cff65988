//! The check of [`Client::checking`](crate::Client::checking), which chooses the node before the request is sent.

use std::time::Instant;

use rondo_api::Ring;

use super::{Attempts, Way};
use crate::error::Reach;
use crate::hedging::Kind;
use crate::http::transport::Reading;
use crate::routing::is_cut_off;
use crate::{Request, Result};

impl Attempts {
    /// Turns to a node that answers and sees most members. One that does not see them has not failed, so it still gets the
    /// request if no other node is better.
    pub(super) async fn check(&mut self) -> Result<()> {
        let Some(silence) = self.patience.check_within else { return Ok(()) };
        let request = Request::get("/v1/partitions");

        while !self.nodes[self.current].is_checked {
            let is_cut_off = match self.race(&request, Kind::of(&request), silence, Reading::Whole).await {
                Ok((answer, _)) => answer.json().is_ok_and(|ring: Ring| is_cut_off(&ring)),
                // The only endpoint has responded. A node that has yet to join still serves some requests.
                Err(error) if error.0.answer.is_some() && !error.is_busy() && self.nodes.len() == 1 => false,
                Err(error) => return Err(error),
            };
            self.reach = Reach::Sent;

            let node = &mut self.nodes[self.current];
            node.is_checked = true;
            if let (Way::Endpoint(index), None, true) = (&node.way, node.ready_at, is_cut_off) {
                self.client.shared.failed.lock()[*index] = Some(Instant::now());
                self.turn();
            }
        }
        Ok(())
    }
}
