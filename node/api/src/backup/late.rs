//! The body of a *late response*, which a node sends with the status 202 if a backup request takes long.
//!
//! The node sends a [`WORKING`](Late::WORKING) byte every few seconds to show that it is still working. The status has
//! already been sent, so a further byte says whether the result or an error follows.

/// The end of a late response. Any number of [`WORKING`](Self::WORKING) bytes precede it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Late<'a> {
    /// The body that a response with the status 200 would have had.
    Done(&'a [u8]),

    /// The body that an error response would have had: a `Problem` as JSON.
    Failed(&'a [u8]),
}

impl<'a> Late<'a> {
    /// The value of the `Prefer` header with which a client accepts late responses (RFC 7240, section 4.1).
    pub const PREFERENCE: &'static str = "respond-async";

    /// Says that the node is still working on the request.
    pub const WORKING: u8 = 0;

    /// Precedes the result.
    pub const DONE: u8 = 1;

    /// Precedes the problem.
    pub const FAILED: u8 = 2;

    /// Reads a whole body. Returns `None` unless `DONE` or `FAILED` follows the `WORKING` bytes.
    pub fn read(body: &'a [u8]) -> Option<Self> {
        let outcome_at = body.iter().position(|&byte| byte != Self::WORKING)?;
        let rest = &body[outcome_at + 1..];

        match body[outcome_at] {
            Self::DONE => Some(Self::Done(rest)),
            Self::FAILED => Some(Self::Failed(rest)),
            _ => None,
        }
    }
}
