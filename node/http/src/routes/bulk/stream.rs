//! A response body that is produced while it is being sent.
//!
//! A handler calls [`lines`], [`array()`] or [`events`], and gets a response and a [`BodySender`]. It returns the
//! response at once, and [spawns](spawn) a task that sends the body in chunks, called *pieces*. The channel between
//! them holds one piece, so a slow client slows the task down instead of filling the node's memory.
//!
//! The status is 200 before the work is done. A later failure is therefore reported in a [last line](push_error).
//!
//! A piece can hold several lines, or a part of one. For a JSON array, the task still sends lines, and the pieces are
//! converted on their way out:
//!
//! ```text
//! the task sends:        A\nB\n     C\n
//! the client gets:   [   A,\nB      ,\nC    ]\n
//! ```

use std::future::ready;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};
use http_body_util::{BodyExt, Either};
use hyper::body::Frame;
use rondo_server::panics::contained;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};

use crate::problem::Problem;
use crate::router::{Body, boxed};

/// The media type of newline-delimited JSON.
pub(crate) const NDJSON: &str = "application/x-ndjson";

/// Takes the pieces of the body. A send waits until the client has taken the previous piece. It fails once the client
/// is gone.
pub(crate) type BodySender = mpsc::Sender<Bytes>;

/// Why a response ends before it is complete.
pub(crate) enum StopReason {
    Failed(Problem),
    /// The client has disconnected.
    Gone,
}

/// The receiving end of a [`BodySender`], from which hyper takes the pieces.
struct StreamBody(mpsc::Receiver<Bytes>);

impl hyper::body::Body for StreamBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let received = std::task::ready!(self.0.poll_recv(cx));
        Poll::Ready(received.map(|piece| Ok(Frame::data(piece))))
    }
}

/// A 200 response with newline-delimited JSON. The body ends when the sender is dropped.
pub(crate) fn lines() -> (BodySender, Response<Body>) {
    begin(NDJSON)
}

/// Like [`lines`], but the client gets the lines as the items of a JSON array.
pub(crate) fn array() -> (BodySender, Response<Body>) {
    let (pieces, response) = begin("application/json");
    (pieces, response.map(lines_to_array))
}

/// Converts a body of newline-delimited JSON to a JSON array, piece by piece.
fn lines_to_array(lines: Body) -> Body {
    // A newline at the end of a piece is held back, because it needs a comma only if another piece follows.
    let mut separator: &[u8] = b"";
    let items = lines.into_data_stream().map_ok(move |piece| {
        let before = Bytes::from_static(separator);
        separator = if piece.ends_with(b"\n") { b",\n" } else { b"" };
        stream::iter([Ok(before), Ok(with_commas(piece))])
    });

    let opening = stream::iter([Ok(Bytes::from_static(b"["))]);
    let closing = stream::iter([Ok(Bytes::from_static(b"]\n"))]);
    let array = opening.chain(items.try_flatten()).chain(closing);

    let frames = array.try_filter(|piece| ready(!piece.is_empty())).map_ok(Frame::data);
    Either::Right(boxed(http_body_util::StreamBody::new(frames)))
}

/// Puts commas between the lines of a piece, and drops its last newline.
fn with_commas(piece: Bytes) -> Bytes {
    // A piece without a newline needs no change, and must not be copied. Dropping the original can be the signal that
    // it has been sent, as in `send_line_and_wait`. With a copy, that signal would come too early.
    if !piece.contains(&b'\n') {
        return piece;
    }

    let text = piece.strip_suffix(b"\n").unwrap_or(&piece);
    let lines: Vec<&[u8]> = text.split(|&byte| byte == b'\n').collect();
    lines.join(&b",\n"[..]).into()
}

/// Sends one line that ends in a newline, and returns once the line has left this node's memory.
///
/// A dump uses this for a large line, which it counts towards the node's memory budget until then. An ordinary send
/// returns as soon as the piece is in the channel.
pub(crate) async fn send_line_and_wait(pieces: &BodySender, mut line: Vec<u8>) -> Result<(), StopReason> {
    // The newline is a piece of its own, so that `with_commas` need not copy the line.
    let newline = line.split_off(line.len().saturating_sub(1));

    let (on_drop, dropped) = oneshot::channel();
    let line = Bytes::from_owner(WatchedLine { line, _on_drop: on_drop });
    for piece in [line, newline.into()] {
        pieces.send(piece).await.map_err(|_| StopReason::Gone)?;
    }

    // Nothing is ever sent on this channel. It closes when the line is dropped.
    drop(dropped.await);
    Ok(())
}

/// A line that wakes [`send_line_and_wait`] when it is dropped.
struct WatchedLine {
    line: Vec<u8>,
    _on_drop: oneshot::Sender<()>,
}

impl AsRef<[u8]> for WatchedLine {
    fn as_ref(&self) -> &[u8] {
        &self.line
    }
}

/// Runs the task that sends lines to `pieces`. If it panics, the response ends with an error instead of looking
/// complete.
pub(crate) fn spawn(pieces: BodySender, request_id: &str, task: impl Future<Output = ()> + Send + 'static) {
    let id = request_id.to_owned();
    rondo_host::spawn(async move {
        if let Err(panicked) = contained(&id, task).await {
            let mut line = Vec::new();
            push_error(&mut line, &panicked.into(), &id);

            // An error means that the client is gone.
            drop(pieces.send(line.into()).await);
        }
    });
}

/// A 200 response with server-sent events. The body ends when the sender is dropped.
pub(crate) fn events() -> (BodySender, Response<Body>) {
    begin("text/event-stream")
}

/// A 200 response of any media type. The body ends when the sender is dropped.
pub(crate) fn begin(content_type: &'static str) -> (BodySender, Response<Body>) {
    let (pieces, receiver) = mpsc::channel(1);
    let body = StreamBody(receiver).boxed_unsync();

    let mut response = Response::new(Either::Right(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));

    // Otherwise nginx holds the pieces back until its buffer is full.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    (pieces, response)
}

/// Appends a line of JSON.
pub(crate) fn push_line(out: &mut Vec<u8>, line: &impl Serialize) {
    serde_json::to_writer(&mut *out, line).expect("texts and numbers are always JSON");
    out.push(b'\n');
}

/// Appends the last line of a response that failed after it had begun.
pub(crate) fn push_error(out: &mut Vec<u8>, problem: &Problem, request_id: &str) {
    out.extend_from_slice(br#"{"error":"#);
    out.extend_from_slice(&problem.json(request_id));
    out.extend_from_slice(b"}\n");
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;

    #[tokio::test]
    async fn a_panic_is_the_last_line() {
        let (pieces, response) = lines();
        spawn(pieces, "id-1", async { panic!("on purpose") });
        let body = response.into_body().collect().await.unwrap().to_bytes();
        let line: serde_json::Value = serde_json::from_slice(&body).unwrap();
        assert_eq!((&line["error"]["status"], &line["error"]["request_id"]), (&500.into(), &"id-1".into()));
    }
}
