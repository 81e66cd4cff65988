//! Reads the body of a request into memory for its handler, with one copy at most.
//!
//! A body arrives in *pieces*, the data frames that hyper passes on. Three limits keep a client from holding the node's
//! resources (Y3): the size of the body, the pause between two pieces, and a deadline for the whole upload.
//!
//! Say the longest pause is 10 s. The deadline is then 100 s after the start, and moves by 1 s for every 16 KiB that
//! arrive. A client that sends a byte every 9 s never pauses too long, but is cut off after about 100 s.
//!
//! Some routes take no body. For those, `refuse` reads just enough to tell whether the client has sent one anyway.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame};
use tokio::time::Instant;

use crate::admission::Permit;
use crate::connection::timer::client_timeout;
use crate::problem::{Kind, Problem};

/// Limits of a request body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BodyLimits {
    /// Largest body in bytes.
    pub(crate) bytes_max: usize,
    /// Longest pause between two pieces.
    pub(crate) stall: Duration,
}

/// A request's body, from a socket or from a line of a batch.
pub(crate) trait Upload: Body<Data = Bytes, Error: std::fmt::Display> + Unpin {}

impl<B: Body<Data = Bytes, Error: std::fmt::Display> + Unpin> Upload for B {}

/// An upload may take this many times the longest pause, plus the time that its bytes need at [`BYTES_PER_SECOND_MIN`].
/// Without this limit, a client that sends a byte now and then could hold its connection for days.
pub(crate) const PAUSES_MAX: u32 = 10;
pub(crate) const BYTES_PER_SECOND_MIN: u64 = 16 << 10;

/// How many bytes of an announced length are charged to the upload's permit in advance. The rest is charged as it
/// arrives, so that a client that announces much and sends little does not keep others out.
const ANNOUNCED_MAX: usize = 4 << 20;

/// The buffer for a body of unknown length grows by doubling up to this size, and then straight to the size limit.
/// Unused capacity takes no memory, whereas each buffer that is outgrown stays resident for a while.
const DOUBLING_MAX: usize = 1 << 20;

/// How many bytes are read from the body of a request that takes none. This is enough for a placeholder such as `null`.
const UNUSED_BYTES_MAX: usize = 16;

/// Reads the whole body. A single piece is returned without a copy. Several pieces are joined in one buffer.
///
/// The bytes are charged to `held`, the permit that counts them against the node's limit on uploads in flight.
pub(crate) async fn collect<B: Upload>(body: &mut B, limits: BodyLimits, held: &mut Permit) -> Result<Bytes, Problem> {
    // This is 0 if the client has not announced a length.
    let announced = body.size_hint().exact().unwrap_or(0);
    let announced = usize::try_from(announced).unwrap_or(usize::MAX);
    check_length(announced, limits.bytes_max)?;
    // `grow_to` raises the permit to this total, or returns a 429 if the node has no room for it.
    held.grow_to(announced.min(ANNOUNCED_MAX))?;

    // What has arrived so far:
    //
    // - no piece: `first` and `joined` are empty (`next_piece` never returns an empty piece);
    // - one piece: it is in `first`, not copied;
    // - several pieces: all are in `joined`, including a copy of `first`.
    let mut first = Bytes::new();
    let mut joined = BytesMut::new();
    let mut deadline = Instant::now() + limits.stall * PAUSES_MAX;

    while let Some(piece) = next_piece(body, &mut deadline, limits.stall).await? {
        // Each piece extends the deadline by the time that it would take at the slowest allowed rate.
        deadline += Duration::from_micros(piece.len() as u64 * 1_000_000 / BYTES_PER_SECOND_MIN);

        // `max` and not a sum, because `joined` is either empty or includes `first`.
        let received = first.len().max(joined.len()) + piece.len();
        check_length(received, limits.bytes_max)?;
        held.grow_to(received)?;

        // A large body of unknown length gets room for the largest allowed body, so that it outgrows no more buffers.
        if announced == 0 && received > DOUBLING_MAX {
            joined.reserve(limits.bytes_max - joined.len());
        }

        if !joined.is_empty() {
            joined.extend_from_slice(&piece);
        } else if first.is_empty() {
            first = piece;
        } else {
            // This is the second piece.
            joined.reserve(announced.max(received));
            joined.extend_from_slice(&first);
            joined.extend_from_slice(&piece);
        }
    }

    Ok(if joined.is_empty() { first } else { joined.freeze() })
}

/// Returns the next piece that is not empty, or `None` at the end of the body. Waits for at most `stall`, and not
/// beyond the `deadline` of the whole upload. Extends `deadline` if this node was paused meanwhile.
async fn next_piece<B: Upload>(
    body: &mut B,
    deadline: &mut Instant,
    stall: Duration,
) -> Result<Option<Bytes>, Problem> {
    // This is set when the first wait begins, so that empty frames do not restart the timeout.
    let mut wait_until = None;

    while !body.is_end_stream() {
        let frame = match frame_if_arrived(body).await {
            Poll::Ready(frame) => frame,
            Poll::Pending => {
                let until = *wait_until.get_or_insert_with(|| (*deadline).min(Instant::now() + stall));
                let time_left = until.saturating_duration_since(Instant::now());
                // `client_timeout` returns `None` on a timeout. If its timer fires late, because this node was paused,
                // it first gives the client some more time.
                Box::pin(client_timeout(time_left, body.frame())).await.ok_or_else(stalled)?
            }
        };
        let Some(frame) = frame else { return Ok(None) };
        let frame = frame.map_err(|error| incomplete(&error))?;

        // A frame without data has trailers, which are skipped.
        let Ok(piece) = frame.into_data() else { continue };
        if piece.is_empty() {
            continue;
        }

        // Normally `until` is still in the future, and `elapsed` is zero. Rarely, this node itself was paused beyond
        // `until`. The time since then does not count against the client.
        if let Some(until) = wait_until {
            *deadline += until.elapsed();
        }
        return Ok(Some(piece));
    }
    Ok(None)
}

/// Returns the next frame if it has arrived already, so that it needs no timer.
///
/// hyper passes a frame on only after it has been asked for one. So if the first poll finds nothing, this yields once
/// to let hyper run, and polls again.
async fn frame_if_arrived<B: Upload>(body: &mut B) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
    let mut has_yielded = false;
    poll_fn(|context| {
        let polled = Pin::new(&mut *body).poll_frame(context);
        if polled.is_ready() || has_yielded {
            return Poll::Ready(polled);
        }

        has_yielded = true;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

/// The error for a body that has timed out. `closing` makes the response close the connection.
fn stalled() -> Problem {
    let problem = Problem::new(Kind::BodyStalled, "the body stopped arriving; nothing was written");
    problem.outcome(rondo_coordinator::Outcome::NotApplied).closing()
}

fn incomplete(error: &impl std::fmt::Display) -> Problem {
    Problem::new(Kind::BadRequest, format!("the body is incomplete or malformed: {error}; nothing was written"))
        .closing()
}

/// Returns a 413 if a body is too long.
pub(crate) fn check_length(bytes: usize, bytes_max: usize) -> Result<(), Problem> {
    if bytes > bytes_max {
        return Err(Problem::new(Kind::ValueTooLarge, format!("the body exceeds the limit of {bytes_max} bytes")));
    }
    Ok(())
}

/// [`collect`] for small bodies, which do not count as uploads in flight.
pub(crate) async fn collect_small<B: Upload>(body: &mut B, limits: BodyLimits) -> Result<Bytes, Problem> {
    collect(body, limits, &mut Permit::Free).await
}

/// Reads the body of a request that takes none. Returns `Ok` if it is [empty or a placeholder](check_unused), and
/// otherwise the error with which to refuse the request.
pub(crate) async fn refuse<B: Upload>(body: &mut B, stall: Duration) -> Result<(), Problem> {
    match collect_small(body, BodyLimits { bytes_max: UNUSED_BYTES_MAX, stall }).await {
        Ok(bytes) => check_unused(&bytes),
        Err(problem) if problem.kind() == Kind::ValueTooLarge => Err(unexpected_body()),
        Err(problem) => Err(problem),
    }
}

/// Refuses a body that would be ignored. Some libraries send `{}` or `null` if their caller gives them no body.
fn check_unused(body: &[u8]) -> Result<(), Problem> {
    match body.trim_ascii() {
        b"" | b"{}" | b"null" => Ok(()),
        _ => Err(unexpected_body()),
    }
}

fn unexpected_body() -> Problem {
    Problem::new(Kind::BadRequest, "this request accepts only parameters and headers, not a body; nothing was done")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use hyper::body::{Frame, SizeHint};

    /// A body of these pieces, which then ends or hangs.
    struct Pieces {
        pieces: Vec<&'static [u8]>,
        declared: Option<u64>,
        hangs: bool,
    }

    impl Body for Pieces {
        type Data = Bytes;
        type Error = Infallible;

        fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
            if self.pieces.is_empty() {
                return if self.hangs { Poll::Pending } else { Poll::Ready(None) };
            }
            Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(self.pieces.remove(0))))))
        }

        fn size_hint(&self) -> SizeHint {
            self.declared.map_or_else(SizeHint::default, SizeHint::with_exact)
        }
    }

    async fn collected(pieces: Vec<&'static [u8]>, declared: Option<u64>, hangs: bool) -> Result<Bytes, Kind> {
        let limits = BodyLimits { bytes_max: 10, stall: Duration::from_millis(if hangs { 20 } else { 60_000 }) };
        let mut body = Pieces { pieces, declared, hangs };
        collect_small(&mut body, limits).await.map_err(|problem| problem.kind())
    }

    #[tokio::test]
    async fn one_piece_is_passed_on_without_a_copy() {
        static PIECE: &[u8] = b"0123456789";
        let whole = collected(vec![PIECE], Some(10), false).await.unwrap();
        assert_eq!(whole.as_ptr(), PIECE.as_ptr());
        assert_eq!(collected(vec![], Some(0), false).await.unwrap(), Bytes::new());
    }

    #[tokio::test]
    async fn several_pieces_come_out_in_order() {
        let whole = collected(vec![b"01", b"", b"234", b"5"], None, false).await.unwrap();
        assert_eq!(&whole[..], b"012345");
    }

    #[tokio::test]
    async fn the_limit_holds_for_declared_and_for_chunked_bodies() {
        assert_eq!(collected(vec![b"01234567890"], None, false).await, Err(Kind::ValueTooLarge));
        assert_eq!(collected(vec![b"0123456789", b"0"], None, true).await, Err(Kind::ValueTooLarge));
        assert_eq!(collected(vec![], Some(11), true).await, Err(Kind::ValueTooLarge), "before anything is read");
    }

    #[tokio::test]
    async fn a_stalled_body_is_cut() {
        assert_eq!(collected(vec![b"0"], Some(2), true).await, Err(Kind::BodyStalled));
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_the_node_does_not_use_up_the_time_of_an_upload() {
        use futures_util::FutureExt;
        let (sender, mut pieces) = tokio::sync::mpsc::unbounded_channel::<Result<Frame<Bytes>, Infallible>>();
        let mut body = http_body_util::StreamBody::new(futures_util::stream::poll_fn(move |cx| pieces.poll_recv(cx)));
        let limits = BodyLimits { bytes_max: 10, stall: Duration::from_secs(30) };
        let mut collecting = Box::pin(collect_small(&mut body, limits));
        for pause_s in [3_600, 20] {
            assert!(tokio::time::timeout(Duration::from_secs(1), &mut collecting).await.is_err());
            tokio::time::advance(Duration::from_secs(pause_s)).await;
            assert!(collecting.as_mut().now_or_never().is_none());
            sender.send(Ok(Frame::data(Bytes::from_static(b"x")))).unwrap();
        }
        drop(sender);
        assert_eq!(collecting.await.unwrap(), "xx");
    }

    /// Such a body never reaches the longest pause, and would hold the connection for weeks.
    #[tokio::test(start_paused = true)]
    async fn a_body_that_trickles_is_cut() {
        struct Trickle(tokio::time::Interval);
        impl Body for Trickle {
            type Data = Bytes;
            type Error = Infallible;

            fn poll_frame(
                mut self: Pin<&mut Self>,
                cx: &mut Context<'_>,
            ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
                std::task::ready!(self.0.poll_tick(cx));
                Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b"x")))))
            }
        }
        let limits = BodyLimits { bytes_max: 1 << 20, stall: Duration::from_millis(50) };
        let mut body = Trickle(tokio::time::interval(Duration::from_millis(5)));
        let cut = tokio::time::timeout(Duration::from_secs(20), collect_small(&mut body, limits)).await;
        assert_eq!(cut.unwrap().unwrap_err().kind(), Kind::BodyStalled);
    }
}
