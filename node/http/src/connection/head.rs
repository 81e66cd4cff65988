//! Checks the head of each HTTP/1 request (its request line and headers) before hyper sees it.
//!
//! hyper has two shortcomings here. It responds to a head that it cannot parse with a bare status, without a body. And
//! it accepts some heads that another server could read differently: for example, it ignores `Content-Length` beside a
//! `Transfer-Encoding`. The [`HeadScanner`] refuses both kinds of head, with a reason.
//!
//! The connection's guard passes every byte that it receives to the scanner. The scanner parses heads with hyper's own
//! parser, so that the two never disagree about where a head ends. It follows bodies (RFC 9112, sections 6 and 7) just
//! far enough to know where the next head begins. hyper cannot report that position, because it reads ahead.

mod response;

use std::mem::MaybeUninit;

use httparse::{Error, Header, Request, Status};
use memchr::memchr;

use crate::connection::target;
use rondo_config::HttpLimits;

/// The part of the stream that the next byte belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StreamState {
    /// A head, or the empty lines before one.
    Head,
    /// A body with this many bytes left.
    Body(u64),
    /// The size of a chunk, with the value of its digits so far. `None` before the first digit.
    ChunkSize(Option<u64>),
    /// The rest of the line with this chunk size.
    ChunkExtension(u64),
    /// A chunk with this many bytes left, its line end included.
    Chunk(u64),
    /// The part after the last chunk.
    Trailer(TrailerPosition),
    /// The stream is not valid HTTP. hyper will end the connection.
    Invalid,
}

/// Where the next byte of a trailer is. As in hyper, only CR LF ends a line. If a bare LF did, a client could make the
/// scanner see the end of the trailer before hyper does, and hide the next head in what the scanner takes for a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TrailerPosition {
    /// At the start of a line.
    LineStart,
    /// Inside a line.
    Line,
    /// After the CR of a line.
    LineEnd,
    /// After the CR of the empty line that ends the trailer.
    End,
}

/// Why a head is refused. The connection is closed after the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BadHead {
    PathTooLong,
    HeadTooLarge,
    TooManyFields,
    BothLengths,
    BadContentLength,
    BadTransferEncoding,
    BadRequestLine,
    BadTarget,
    BadField,
    FoldedField,
    ControlByte,
}

/// A refusal, and how much of the input precedes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HeadRefusal {
    /// Number of bytes before the refused head. They may be passed on to hyper.
    pub(crate) passed: usize,
    pub(crate) why: BadHead,
}

/// Scans the bytes that one connection receives.
pub(crate) struct HeadScanner {
    state: StreamState,
    /// The bytes of the current head so far. A head that arrives in one piece is parsed without being copied here.
    partial: Vec<u8>,
    head_bytes_max: usize,
    fields_max: usize,
}

/// Largest allowed value of `limits.header_fields`.
const FIELDS_MAX: usize = 100;

impl HeadScanner {
    pub(crate) fn new(limits: &HttpLimits) -> Self {
        Self {
            state: StreamState::Head,
            partial: Vec::new(),
            head_bytes_max: limits.head_bytes as usize,
            fields_max: FIELDS_MAX.min(limits.header_fields as usize),
        }
    }

    /// Whether a head has begun but not ended.
    pub(crate) fn is_in_head(&self) -> bool {
        self.state == StreamState::Head && !self.partial.is_empty()
    }

    /// Whether the next request has not begun yet.
    pub(crate) fn is_between(&self) -> bool {
        self.state == StreamState::Head && self.partial.is_empty()
    }

    /// Whether the stream turned out not to be valid HTTP.
    pub(crate) fn is_lost(&self) -> bool {
        self.state == StreamState::Invalid
    }

    /// Scans the next bytes. Must not be called again after a refusal.
    pub(crate) fn scan(&mut self, bytes: &[u8]) -> Result<(), HeadRefusal> {
        let mut at = 0;
        while at < bytes.len() {
            let rest = &bytes[at..];
            let (taken, next) = match self.state {
                StreamState::Head => self.take_head(rest).map_err(|why| HeadRefusal { passed: at, why })?,
                state => state.take_body(rest),
            };
            at += taken;
            self.state = next;
        }
        Ok(())
    }

    /// Takes the next part of a head. Returns its length and the state after it.
    fn take_head(&mut self, rest: &[u8]) -> Result<(usize, StreamState), BadHead> {
        let earlier = self.partial.len();
        let incomplete = (rest.len(), StreamState::Head);

        // A new head begins. It is copied only if it is incomplete.
        if earlier == 0 {
            if let Some(parsed) = self.parse(rest)? {
                return Ok(parsed);
            }
            self.partial.extend_from_slice(rest);
            return Ok(incomplete);
        }

        // One byte beyond the limit is enough to show that the head is too large.
        let room = self.head_bytes_max + 1 - earlier;
        self.partial.extend_from_slice(&rest[..rest.len().min(room)]);
        if !self.is_parse_due(earlier) {
            return Ok(incomplete);
        }

        let Some((length, next)) = self.parse(&self.partial)? else { return Ok(incomplete) };
        self.partial = Vec::new();
        Ok((length - earlier, next))
    }

    /// Whether to parse a partial head again, now that it has grown from `earlier` bytes. If it were parsed for each
    /// piece, the time for a head in small pieces would grow with the square of its length.
    fn is_parse_due(&self, earlier: usize) -> bool {
        let length = self.partial.len();
        let is_over_limit = length > self.head_bytes_max;
        let has_doubled = length.next_power_of_two() > earlier.next_power_of_two();
        if is_over_limit || has_doubled {
            return true;
        }

        // An empty line ends the head. The line ends that form it may begin in the last two of the earlier bytes.
        let added = &self.partial[earlier.saturating_sub(2)..];
        let contains = |line_ends: &[u8]| added.windows(line_ends.len()).any(|bytes| bytes == line_ends);
        contains(b"\n\n") || contains(b"\n\r\n")
    }

    /// Parses the head at the start of `text`. Returns its length and the state after it, or `None` if it is
    /// incomplete.
    fn parse(&self, text: &[u8]) -> Result<Option<(usize, StreamState)>, BadHead> {
        let allowed = &text[..text.len().min(self.head_bytes_max)];
        let mut fields = [const { MaybeUninit::uninit() }; FIELDS_MAX];
        let mut request = Request::new(&mut []);

        match request.parse_with_uninit_headers(allowed, &mut fields[..self.fields_max]) {
            Ok(Status::Complete(length)) => {
                target::check(request.path.unwrap_or_default())?;
                Ok(Some((length, state_after(request.headers)?)))
            }
            Ok(Status::Partial) if allowed.len() == text.len() => Ok(None),
            // The head exceeds the limit. If the parser has not seen the version, the request line alone is too long.
            Ok(Status::Partial) if request.version.is_none() => Err(BadHead::PathTooLong),
            Ok(Status::Partial) => Err(BadHead::HeadTooLarge),
            Err(error) => Err(classify_error(error, allowed)),
        }
    }
}

impl StreamState {
    /// Takes the next part of a body, which must not be empty. Returns its length and the state after it.
    fn take_body(self, rest: &[u8]) -> (usize, Self) {
        let all = rest.len();
        match self {
            Self::Head | Self::Invalid => (all, self),

            Self::Body(left) if left <= all as u64 => (left as usize, Self::Head),
            Self::Body(left) => (all, Self::Body(left - all as u64)),

            Self::ChunkSize(size) => Self::take_size_digit(size, rest[0]),
            Self::ChunkExtension(size) => match memchr(b'\n', rest) {
                Some(line_end) => (line_end + 1, Self::after_size_line(size)),
                None => (all, self),
            },
            Self::Chunk(left) if left <= all as u64 => (left as usize, Self::ChunkSize(None)),
            Self::Chunk(left) => (all, Self::Chunk(left - all as u64)),

            Self::Trailer(position) => (1, position.after(rest[0])),
        }
    }

    /// Takes `byte` if it is another hexadecimal digit of a chunk size. Returns the bytes taken and the next state.
    fn take_size_digit(size_so_far: Option<u64>, byte: u8) -> (usize, Self) {
        let Some(digit) = char::from(byte).to_digit(16) else {
            // The size has ended. It needs at least one digit.
            return match size_so_far {
                Some(size) => (0, Self::ChunkExtension(size)),
                None => (0, Self::Invalid),
            };
        };

        match size_so_far.unwrap_or(0).checked_mul(16) {
            Some(shifted) => (1, Self::ChunkSize(Some(shifted + u64::from(digit)))),
            None => (1, Self::Invalid),
        }
    }

    /// The state after the line that announces a chunk of this size.
    fn after_size_line(size: u64) -> Self {
        // An empty chunk is the last one.
        if size == 0 {
            return Self::Trailer(TrailerPosition::LineStart);
        }

        // CR LF follows the data.
        match size.checked_add(2) {
            Some(with_line_end) => Self::Chunk(with_line_end),
            None => Self::Invalid,
        }
    }
}

impl TrailerPosition {
    fn after(self, byte: u8) -> StreamState {
        let next = match (self, byte) {
            (Self::End, b'\n') => return StreamState::Head,
            (Self::LineStart, b'\r') => Self::End,
            (Self::Line, b'\r') => Self::LineEnd,
            (Self::LineStart | Self::Line, _) => Self::Line,
            (Self::LineEnd, b'\n') => Self::LineStart,
            (Self::LineEnd | Self::End, _) => return StreamState::Invalid,
        };
        StreamState::Trailer(next)
    }
}

/// The state after a head with these fields, which say whether a body follows and how its end is found.
fn state_after(fields: &[Header<'_>]) -> Result<StreamState, BadHead> {
    let mut lengths = values_of(fields, "content-length");
    let mut codings = values_of(fields, "transfer-encoding");

    match (lengths.next(), codings.next()) {
        (None, None) => Ok(StreamState::Head),
        (Some(_), Some(_)) => Err(BadHead::BothLengths),
        (Some(length), None) => {
            let is_repeated = lengths.next().is_some();
            if is_repeated {
                return Err(BadHead::BadContentLength);
            }

            match parse_content_length(length) {
                None => Err(BadHead::BadContentLength),
                Some(0) => Ok(StreamState::Head),
                Some(bytes) => Ok(StreamState::Body(bytes)),
            }
        }
        (None, Some(coding)) => {
            let is_repeated = codings.next().is_some();
            if is_repeated || !coding.eq_ignore_ascii_case(b"chunked") {
                return Err(BadHead::BadTransferEncoding);
            }

            Ok(StreamState::ChunkSize(None))
        }
    }
}

/// The values of all fields with this name.
fn values_of<'a>(fields: &[Header<'a>], name: &'static str) -> impl Iterator<Item = &'a [u8]> {
    fields.iter().filter(move |field| field.name.eq_ignore_ascii_case(name)).map(|field| field.value)
}

/// Parses a `Content-Length`. Only digits are allowed: `+5`, `5, 5` and an empty value are refused.
fn parse_content_length(value: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(value).ok()?;
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}

/// Finds the reason for a parser error. The parser does not say where the error is, so this searches the head for it.
fn classify_error(error: Error, text: &[u8]) -> BadHead {
    // The head's lines, without any empty lines before it or the bytes after it.
    let lines = text.split(|&byte| byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    let mut lines = lines.skip_while(|line| line.is_empty()).take_while(|line| !line.is_empty());
    let is_control = |byte: &u8| byte.is_ascii_control() && *byte != b'\t';

    match error {
        Error::TooManyHeaders => BadHead::TooManyFields,
        _ if lines.clone().any(|line| line.iter().any(is_control)) => BadHead::ControlByte,
        Error::HeaderName if lines.any(|line| matches!(line, [b' ' | b'\t', ..])) => BadHead::FoldedField,
        Error::HeaderName | Error::HeaderValue => BadHead::BadField,
        Error::Token if lines.next().is_some_and(|line| std::str::from_utf8(line).is_err()) => BadHead::BadTarget,
        _ => BadHead::BadRequestLine,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scanner() -> HeadScanner {
        HeadScanner::new(&HttpLimits::default())
    }

    /// Also checks that the result does not depend on how the input is split.
    fn verdict(bytes: &[u8]) -> Result<bool, BadHead> {
        let whole = {
            let mut scanner = scanner();
            scanner.scan(bytes).map(|()| scanner.is_between()).map_err(|stop| stop.why)
        };
        let mut scanner = scanner();
        let single = bytes.iter().try_for_each(|byte| scanner.scan(std::slice::from_ref(byte)));
        assert_eq!(single.map(|()| scanner.is_between()).map_err(|stop| stop.why), whole);
        whole
    }

    fn head(fields: &str) -> Vec<u8> {
        format!("PUT /v1/kv/b/k HTTP/1.1\r\nHost: x\r\n{fields}\r\n").into_bytes()
    }

    #[test]
    fn requests_are_followed_to_their_ends() {
        assert_eq!(verdict(&head("")), Ok(true));
        assert_eq!(verdict(&[head("Content-Length: 3\r\n"), b"abc".to_vec()].concat()), Ok(true));
        assert_eq!(verdict(&[head("Content-Length: 3\r\n"), b"ab".to_vec()].concat()), Ok(false));
        let chunked = head("Transfer-Encoding: Chunked\r\n");
        assert_eq!(verdict(&[chunked.clone(), b"3;x=y\r\nabc\r\n0\r\nTrailer: 1\r\n\r\n".to_vec()].concat()), Ok(true));
        assert_eq!(verdict(&[chunked, b"3\r\nabc\r\n0\r\n".to_vec()].concat()), Ok(false));
        assert_eq!(verdict(b"\r\nGET / HTTP/1.1\nHost: x\n\n"), Ok(true));
    }

    #[test]
    fn a_body_that_looks_like_a_head_is_a_body() {
        let inner = [head("Content-Length: 1\r\nTransfer-Encoding: chunked\r\n"), vec![b'\n'; 200]].concat();
        let outer = head(&format!("Content-Length: {}\r\n", inner.len()));
        assert_eq!(verdict(&[outer, inner.clone()].concat()), Ok(true));
        let size = format!("{:x}\r\n", inner.len()).into_bytes();
        let chunks = [head("Transfer-Encoding: chunked\r\n"), size, inner, b"\r\n0\r\n\r\n".to_vec()].concat();
        assert_eq!(verdict(&chunks), Ok(true));
    }

    #[test]
    fn two_lengths_are_refused_in_either_order() {
        let both = "Content-Length: 3\r\nTransfer-Encoding: chunked\r\n";
        let other = "Transfer-Encoding: chunked\r\nContent-Length: 3\r\n";
        assert_eq!(verdict(&head(both)), Err(BadHead::BothLengths));
        assert_eq!(verdict(&head(other)), Err(BadHead::BothLengths));
    }

    #[test]
    fn odd_lengths_and_encodings_are_refused() {
        for value in ["", "+3", "3, 3", "-1", "0x3", "99999999999999999999"] {
            let fields = format!("Content-Length: {value}\r\n");
            assert_eq!(verdict(&head(&fields)), Err(BadHead::BadContentLength), "{value}");
        }
        assert_eq!(verdict(&head("Content-Length: 3\r\ncontent-length: 3\r\n")), Err(BadHead::BadContentLength));
        let padded = [head(&format!("Content-Length: {}3\r\n", " ".repeat(100))), b"abc".to_vec()].concat();
        assert_eq!(verdict(&padded), Ok(true), "white space around a value has no meaning");
        for value in ["gzip, chunked", "identity", "chunked, chunked", ""] {
            let fields = format!("Transfer-Encoding: {value}\r\n");
            assert_eq!(verdict(&head(&fields)), Err(BadHead::BadTransferEncoding), "{value}");
        }
    }

    #[test]
    fn the_limits_are_exact() {
        let fields = |count: usize| "A: b\r\n".repeat(count);
        assert_eq!(verdict(&head(&fields(99))), Ok(true));
        assert_eq!(verdict(&head(&fields(100))), Err(BadHead::TooManyFields));
        let filled = |bytes: usize| head(&format!("A: {}\r\n", "x".repeat(bytes - head("A: \r\n").len())));
        assert_eq!(verdict(&filled(16 << 10)), Ok(true));
        assert_eq!(verdict(&filled((16 << 10) + 1)), Err(BadHead::HeadTooLarge));
        assert_eq!(verdict(&vec![b'x'; (16 << 10) + 1]), Err(BadHead::PathTooLong));
        assert_eq!(verdict(&vec![b'\n'; (16 << 10) + 1]), Err(BadHead::PathTooLong));
    }

    #[test]
    fn what_came_before_the_refused_head_may_pass() {
        let first = head("");
        let both = [first.clone(), head("Content-Length: +\r\n")].concat();
        let stop = scanner().scan(&both).unwrap_err();
        assert!(stop.passed >= first.len() && stop.why == BadHead::BadContentLength);
    }

    #[test]
    fn a_second_request_is_measured_from_its_own_start() {
        let mut scanner = scanner();
        for _ in 0..100 {
            scanner.scan(&head(&"A: b\r\n".repeat(90))).unwrap();
        }
        assert!(scanner.is_between() && !scanner.is_in_head() && !scanner.is_lost());
        scanner.scan(b"GET").unwrap();
        assert!(scanner.is_in_head());
    }

    #[test]
    fn lines_that_are_none_of_http_are_refused() {
        for line in [
            "GET /",
            "GET  / HTTP/1.1",
            "GET / HTTP/1.1 ",
            "GET / HTTP/2.0",
            "GET / http/1.1",
            " GET / HTTP/1.1",
            "G(T / HTTP/1.1",
            "GET /a b HTTP/1.1",
            "PRI * HTTP/2.0",
            "GET /HTTP/1.1",
            "GET  HTTP/1.1",
            "GET",
        ] {
            assert_eq!(
                verdict(format!("{line}\r\nHost: x\r\n\r\n").as_bytes()),
                Err(BadHead::BadRequestLine),
                "{line}"
            );
        }
        for target in [&b"/\xff"[..], b"/\xc3", b"/k?\xc3", b"/\xc3?x", b"/\xed\xa0\x80", b"http://\xff/", b"/k#rest"] {
            let line = [b"GET ", target, b" HTTP/1.1\r\nHost: x\r\n\r\n"].concat();
            assert_eq!(verdict(&line), Err(BadHead::BadTarget), "{}", String::from_utf8_lossy(&line));
        }
        let long = format!("GET /{} HTTP/1.0\r\nHost: x\r\n\r\n", "x".repeat(1_000));
        assert_eq!(verdict(long.as_bytes()), Ok(true));
        assert_eq!(verdict(long.replace("/1.0", "/3.0").as_bytes()), Err(BadHead::BadRequestLine));
    }

    #[test]
    fn fields_that_others_could_read_differently_are_refused() {
        for (field, why) in [
            ("Name : v", BadHead::BadField),
            ("Na me: v", BadHead::BadField),
            (": v", BadHead::BadField),
            ("no colon", BadHead::BadField),
            ("colonless", BadHead::BadField),
            (" folded: v", BadHead::FoldedField),
            ("\tfolded", BadHead::FoldedField),
            ("A: b\0c", BadHead::ControlByte),
            ("A: b\rContent-Length: 3", BadHead::ControlByte),
            ("A: b\x7f", BadHead::ControlByte),
            ("A: b\r", BadHead::ControlByte),
        ] {
            assert_eq!(verdict(&head(&format!("{field}\r\n"))), Err(why), "{field:?}");
        }
        assert_eq!(verdict(b"GET /\x01 HTTP/1.1\r\nHost: x\r\n\r\n"), Err(BadHead::ControlByte));
        assert_eq!(verdict(&head(&format!("{}: v\r\nA:\tb\tc\r\n", "long-".repeat(40)))), Ok(true));
    }

    #[test]
    fn a_line_feed_alone_ends_no_trailer() {
        let chunked = [head("Transfer-Encoding: chunked\r\n"), b"0\r\n\nA: b\r\n".to_vec()].concat();
        assert_eq!(verdict(&chunked), Ok(false));
        assert_eq!(verdict(&[chunked, b"\r\n".to_vec()].concat()), Ok(true));
    }

    #[test]
    fn a_bad_chunk_size_is_left_to_hyper() {
        let mut scanner = scanner();
        scanner.scan(&[head("Transfer-Encoding: chunked\r\n"), b"zz\r\n".to_vec()].concat()).unwrap();
        assert!(scanner.is_lost());
    }

    #[test]
    fn a_head_in_many_pieces_is_held_until_it_ends_and_no_longer() {
        let mut scanner = scanner();
        let long = head(&format!("A: {}\r\n", "x".repeat(10_000)));
        for piece in long.chunks(100) {
            scanner.scan(piece).unwrap();
            assert!(scanner.partial.len() <= long.len());
        }
        assert!(scanner.is_between() && scanner.partial.capacity() == 0);
    }

    #[test]
    fn the_time_for_a_head_in_many_pieces_is_linear() {
        let mut scanner = scanner();
        let parses = (1..16_000).filter(|&length| {
            scanner.partial.push(b'x');
            scanner.is_parse_due(length - 1)
        });
        assert!(parses.count() < 16);
    }
}
