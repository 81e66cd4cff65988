//! Reads the body of a request or response between nodes, with limits on its size and on pauses in its arrival.
//!
//! The time limit applies to each pause and not to the whole body, so a slow link does not end a connection (P8).

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use tokio::time::timeout;

use super::error::PeerError;

/// Reads a body of at most `max` bytes. A body that arrives in one piece is returned without a copy. A longer one is
/// assembled in a single buffer of the announced length. Fails with `TimedOut` if nothing arrives for `pause_max`.
/// Calls `on_part` for each part after the first.
pub(super) async fn read(
    mut body: Incoming,
    max: usize,
    pause_max: Duration,
    mut on_part: impl FnMut(),
) -> Result<Bytes, PeerError> {
    if body.size_hint().lower() > max as u64 {
        return Err(PeerError::TooLarge(max));
    }

    let Some(first) = next_part(&mut body, pause_max).await? else { return Ok(Bytes::new()) };
    if first.len() > max {
        return Err(PeerError::TooLarge(max));
    }
    if body.is_end_stream() {
        return Ok(first);
    }

    let announced = first.len() + body.size_hint().lower() as usize;
    let mut whole = BytesMut::with_capacity(announced.min(max));
    whole.extend_from_slice(&first);

    while let Some(part) = next_part(&mut body, pause_max).await? {
        if whole.len() + part.len() > max {
            return Err(PeerError::TooLarge(max));
        }
        whole.extend_from_slice(&part);
        on_part();
    }
    Ok(whole.freeze())
}

/// Returns the next part of the data, or `None` at the end of the body. Skips other frames, such as trailers.
async fn next_part(body: &mut Incoming, pause_max: Duration) -> Result<Option<Bytes>, PeerError> {
    loop {
        let frame = timeout(pause_max, body.frame()).await.map_err(|_| PeerError::TimedOut)?;
        let Some(frame) = frame else { return Ok(None) };

        if let Ok(data) = frame?.into_data() {
            return Ok(Some(data));
        }
    }
}
