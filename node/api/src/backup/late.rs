//! The response to a request for a page or a survey that takes long. It has the status 202.

/// The end of a late response. Any number of [`WORKING`](Self::WORKING) bytes precede it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Late<'a> {
    /// What a 200 would have had as its body.
    Done(&'a [u8]),
    /// The problem, as JSON.
    Failed(&'a [u8]),
}

impl<'a> Late<'a> {
    /// The `Prefer` header of a client that reads late responses (RFC 7240, section 4.1).
    pub const PREFERENCE: &'static str = "respond-async";
    /// Says that the node is still at work.
    pub const WORKING: u8 = 0;
    /// Precedes the result.
    pub const DONE: u8 = 1;
    /// Precedes the problem.
    pub const FAILED: u8 = 2;

    /// Reads a whole body. `None` if it has no end.
    pub fn read(body: &'a [u8]) -> Option<Self> {
        let end = body.iter().position(|&byte| byte != Self::WORKING)?;
        let rest = &body[end + 1..];

        match body[end] {
            Self::DONE => Some(Self::Done(rest)),
            Self::FAILED => Some(Self::Failed(rest)),
            _ => None,
        }
    }
}
