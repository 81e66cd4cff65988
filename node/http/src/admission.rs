//! Admission control. A request above a limit is refused before any work, instead of waiting in a queue until its
//! deadline.
//!
//! One access token cannot use up a limit: it may hold three times as much as is still free. Alone, it thus gets three
//! quarters, and two such tokens leave a seventh. (Choudhury and Hahne, *Dynamic queue length thresholds*, 1998.)

pub(crate) mod backlog;
pub(crate) mod connection_limit;
pub(crate) mod connection_share;
pub(crate) mod refusal_pace;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use http::Response;
use http_body_util::{BodyExt, Collected, Full};
use hyper::body::Body;

use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use rondo_config::HttpLimits;
use rondo_coordinator::Now;
use rondo_server::{InFlight, RecentSize, memory};

#[derive(Clone, Debug)]
pub(crate) struct Admission(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    in_flight: InFlight,
    requests_max: u64,
    /// For uploads, for reads and for responses, each. So clients that read slowly do not stop the writes of others.
    bytes_max: u64,
}

/// Maximum number of listings in flight. Each holds pages of keys in memory.
const LISTINGS_MAX: u64 = 128;
/// Smallest response that is counted. All smaller ones together take little memory.
const LARGE_BYTES: usize = 64 << 10;
/// A GET holds its value about this many times: once from each owner, and in the response.
const READ_COPIES: u64 = 4;
/// This many GETs fit into the limit, whatever the size of their values. An access token has its share of them.
const READS_MIN: u64 = 128;
/// An access token may hold this many times what is still free.
const SHARE_FACTOR: u64 = 3;

/// What has a limit.
#[derive(Clone, Copy, Debug)]
enum Limited {
    Requests,
    Listings,
    UploadBytes,
    ReadBytes,
    ResponseBytes,
}

/// A part of a limit, until this is dropped.
#[derive(Debug)]
pub(crate) struct Held {
    node: Arc<Inner>,
    client: Client,
    what: Limited,
    amount: u64,
}

/// A listing in flight, until this is dropped.
#[derive(Debug)]
pub(crate) struct AdmittedListing {
    _request: Held,
    _listing: Held,
}

/// A value that is being sent.
struct Sending {
    value: Bytes,
    _held: Held,
}

impl AsRef<[u8]> for Sending {
    fn as_ref(&self) -> &[u8] {
        &self.value
    }
}

impl Admission {
    pub(crate) fn new(limits: &HttpLimits) -> Self {
        Self::bounded(limits.requests_in_flight, limits.body_bytes_in_flight)
    }

    fn bounded(requests_max: u64, bytes_max: u64) -> Self {
        Self(Arc::new(Inner { in_flight: InFlight::default(), requests_max, bytes_max }))
    }

    /// For bodies that are too small to be worth counting.
    pub(crate) fn unlimited() -> Held {
        Self::bounded(u64::MAX, u64::MAX).hold_upload(&Client::ANYONE)
    }

    /// Admits a request, or returns a 429 if too many are in flight.
    pub(crate) fn admit(&self, client: &Client) -> Result<Held, Problem> {
        if memory::is_scarce() {
            return Err(Problem::new(Kind::Busy, "this node's memory is nearly used up; nothing was begun"));
        }
        self.take(Limited::Requests, 1, client)
    }

    /// Admits a listing, which also counts as a request.
    pub(crate) fn admit_listing(&self, client: &Client) -> Result<AdmittedListing, Problem> {
        Ok(AdmittedListing { _listing: self.take(Limited::Listings, 1, client)?, _request: self.admit(client)? })
    }

    /// For the value that a GET waits for. Its size is not known yet, so it counts like the client's recent ones.
    pub(crate) fn hold_read(&self, client: &Client, now: Now) -> Result<Held, Problem> {
        let expected = (READ_COPIES * self.read_size(client).get(now)).min(self.0.bytes_max / READS_MIN);
        self.take(Limited::ReadBytes, expected as usize, client)
    }

    /// Notes the bytes that a GET has found.
    pub(crate) fn note_read(&self, bytes: u64, client: &Client, now: Now) {
        self.read_size(client).note(if bytes < LARGE_BYTES as u64 { 0 } else { bytes }, now);
    }

    fn read_size<'a>(&'a self, client: &'a Client) -> &'a RecentSize {
        &client.sender().map_or(&self.0.in_flight, |sender| &sender.in_flight).read_size
    }

    /// For the values that a response reads and sends one after the other.
    pub(crate) fn hold_response(&self, bytes: usize, client: &Client) -> Result<Held, Problem> {
        self.take(Limited::ResponseBytes, bytes, client)
    }

    /// Counts a large part of a response until it is sent. Returns a 429 if too many bytes are being sent.
    pub(crate) fn sending_part(&self, value: Bytes, client: &Client) -> Result<Bytes, Problem> {
        if value.len() < LARGE_BYTES {
            return Ok(value);
        }
        Ok(Bytes::from_owner(Sending { _held: self.hold_response(value.len(), client)?, value }))
    }

    /// Like [`sending_part`](Self::sending_part), for a whole response.
    pub(crate) async fn sending(
        &self,
        response: Response<Full<Bytes>>,
        client: &Client,
    ) -> Result<Response<Full<Bytes>>, Problem> {
        if (response.body().size_hint().lower() as usize) < LARGE_BYTES {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let Ok(value) = body.collect().await.map(Collected::to_bytes);
        Ok(Response::from_parts(head, Full::new(self.sending_part(value, client)?)))
    }

    /// The size of the largest upload that leaves room for other access tokens.
    pub(crate) fn upload_bytes_max(&self, client: &Client) -> usize {
        let free = client.sender().map_or(0, |_| self.0.bytes_max / (SHARE_FACTOR + 1));
        (self.0.bytes_max - free) as usize
    }

    /// For a new upload; see [`Held::grow_to`].
    pub(crate) fn hold_upload(&self, client: &Client) -> Held {
        self.nothing_of(Limited::UploadBytes, client)
    }

    /// Requests and uploaded bytes in flight.
    pub(crate) fn in_flight(&self) -> (u64, u64) {
        let InFlight { requests, upload_bytes, .. } = &self.0.in_flight;
        (requests.load(Ordering::Relaxed), upload_bytes.load(Ordering::Relaxed))
    }

    fn nothing_of(&self, what: Limited, client: &Client) -> Held {
        Held { node: self.0.clone(), client: client.clone(), what, amount: 0 }
    }

    fn take(&self, what: Limited, amount: usize, client: &Client) -> Result<Held, Problem> {
        let mut held = self.nothing_of(what, client);
        held.grow_to(amount).map(|()| held)
    }
}

impl Limited {
    fn counter(self, of: &InFlight) -> &AtomicU64 {
        match self {
            Self::Requests => &of.requests,
            Self::Listings => &of.listings,
            Self::UploadBytes => &of.upload_bytes,
            Self::ReadBytes => &of.read_bytes,
            Self::ResponseBytes => &of.response_bytes,
        }
    }

    /// The limit, and the name of what it counts.
    fn limit(self, node: &Inner) -> (u64, &'static str) {
        match self {
            Self::Requests => (node.requests_max, "requests"),
            Self::Listings => (LISTINGS_MAX, "listings"),
            Self::UploadBytes => (node.bytes_max, "bytes of uploads"),
            Self::ReadBytes => (node.bytes_max, "expected bytes of reads"),
            Self::ResponseBytes => (node.bytes_max, "bytes of responses"),
        }
    }
}

impl Held {
    /// Holds `amount` in total. Returns a 429 if the node, or the share of the access token, has no room for it. What is
    /// alone is admitted whatever its size.
    pub(crate) fn grow_to(&mut self, amount: usize) -> Result<(), Problem> {
        let (amount, before) = (amount as u64, self.amount);
        if amount <= before {
            return Ok(());
        }
        self.amount = amount;
        let others = |of: &InFlight| self.what.counter(of).fetch_add(amount - before, Ordering::Relaxed) - before;
        let of_node = others(&self.node.in_flight);
        let of_token = self.client.sender().map_or(0, |sender| others(&sender.in_flight));
        let (max, name) = self.what.limit(&self.node);
        let free = max.checked_sub(of_node + amount);
        let detail = if of_node > 0 && free.is_none() {
            format!("{of_node} {name} are in flight, and the limit is {max}")
        } else if of_token > 0 && of_token + amount > free.unwrap_or(0).saturating_mul(SHARE_FACTOR) {
            format!("the access token has {of_token} {name} in flight, which is its share of {max}")
        } else {
            return Ok(());
        };
        Err(Problem::new(Kind::Busy, detail + "; nothing was begun"))
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.what.counter(&self.node.in_flight).fetch_sub(self.amount, Ordering::Relaxed);
        if let Some(sender) = self.client.sender() {
            self.what.counter(&sender.in_flight).fetch_sub(self.amount, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANY: &Client = &Client::ANYONE;

    #[test]
    fn one_request_too_many_is_turned_away_until_another_ends() {
        let admission = Admission::bounded(2, 0);
        let (first, _second) = (admission.admit(ANY).unwrap(), admission.admit(ANY).unwrap());
        assert_eq!(admission.admit(ANY).unwrap_err().kind(), Kind::Busy);
        assert_eq!(admission.in_flight().0, 2);
        drop(first);
        assert!(admission.admit(ANY).is_ok());
    }

    #[test]
    fn listings_have_a_bound_of_their_own() {
        let admission = Admission::bounded(1_000, 0);
        let all: Vec<_> = (0..LISTINGS_MAX).map(|_| admission.admit_listing(ANY).unwrap()).collect();
        assert_eq!(admission.admit_listing(ANY).unwrap_err().kind(), Kind::Busy);
        assert!(admission.admit(ANY).is_ok() && admission.in_flight().0 == LISTINGS_MAX);
        drop(all);
        assert!(admission.admit_listing(ANY).is_ok());
    }

    #[tokio::test]
    async fn large_responses_do_not_stop_uploads() {
        let admission = Admission::bounded(1, LARGE_BYTES as u64);
        let large = || Response::new(Full::new(Bytes::from(vec![0; LARGE_BYTES])));
        let sending = admission.sending(large(), ANY).await.unwrap();
        assert_eq!(admission.sending(large(), ANY).await.unwrap_err().kind(), Kind::Busy);
        assert!(
            admission.sending(Response::default(), ANY).await.is_ok() && admission.hold_upload(ANY).grow_to(9).is_ok()
        );
        drop(sending);
        assert!(admission.sending(large(), ANY).await.is_ok());
    }

    #[test]
    fn reads_count_like_the_recent_ones() {
        let (admission, now) = (Admission::bounded(1, 256 << 20), Now::ZERO);
        let admitted_after = |bytes| {
            (0..500).for_each(|_| admission.note_read(bytes, ANY, now));
            (0..10_000).map_while(|_| admission.hold_read(ANY, now).ok()).collect::<Vec<_>>().len() as u64
        };
        assert_eq!([256 << 10, 8 << 20, LARGE_BYTES as u64 - 1].map(admitted_after), [256, READS_MIN, 10_000]);
    }

    #[test]
    fn bytes_are_counted_once_and_given_back() {
        let admission = Admission::bounded(1, 10);
        let mut first = admission.hold_upload(ANY);
        first.grow_to(4).unwrap();
        first.grow_to(6).unwrap();
        first.grow_to(5).unwrap();
        assert_eq!(admission.in_flight().1, 6);
        let mut second = admission.hold_upload(ANY);
        assert_eq!(second.grow_to(5).unwrap_err().kind(), Kind::Busy);
        drop(second);
        assert_eq!(admission.in_flight().1, 6);
        drop(first);
        assert_eq!(admission.in_flight().1, 0);
        assert!(admission.hold_upload(ANY).grow_to(11).is_ok(), "a value that is alone");
    }
}
