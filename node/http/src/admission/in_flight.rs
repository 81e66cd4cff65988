//! Fixed limits on the requests and bytes in flight, which protect the node's memory.
//!
//! Admission control takes a part of a limit for a request ([`Limits::take`]), and the part is returned when its
//! [`HeldShare`] is dropped. Every amount is counted twice, in two sets of counters (`InFlight`): the node's, and that
//! of the client's access token. `Client::sender` returns the token's state, or `None` for a client without a token.
//!
//! One access token cannot use up a limit: it may hold at most three times the amount that remains free. With a limit
//! of 700, one token can thus hold 525 and leave 175 free, and two can hold 300 each and leave 100. (Choudhury and
//! Hahne, *Dynamic queue length thresholds*, 1998.)

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rondo_coordinator::Now;
use rondo_server::{InFlight, RecentSize};
use rondo_text::{agreeing, counted};

use crate::admission::{LARGE_BYTES, Reason};
use crate::auth::access::Client;
use crate::problem::{Kind, Problem};

/// What the requests of all workers hold, and how much they may hold.
#[derive(Debug)]
pub(crate) struct Limits {
    pub(crate) in_flight: InFlight,
    requests_max: u64,
    /// Applies separately to uploads, to reads and to responses, so that clients that read slowly do not stop the
    /// writes of others.
    bytes_max: u64,
}

/// Maximum number of listings in flight. The bytes of their pages are limited separately, by the node's memory budget.
const LISTINGS_MAX: u64 = 512;
/// A GET holds its value about this many times: once from each replica, and in the response.
const READ_COPIES: u64 = 4;
/// One GET counts as at most `bytes_max / READS_MIN`, so that at least this many fit into the limit.
const READS_MIN: u64 = 128;
/// An access token may hold this many times what is still free.
const SHARE_FACTOR: u64 = 3;

/// A quantity that has a limit.
#[derive(Clone, Copy, Debug)]
pub(super) enum LimitedResource {
    Requests,
    Listings,
    UploadBytes,
    ReadBytes,
    ResponseBytes,
    /// The bytes of transactions that wait for a hot key. The limit is half of `bytes_max`, so that room remains for
    /// other keys. The caller counts each transaction as at least `bytes_per_request`, so they also stay within half of
    /// `requests_max`.
    QueuedBytes,
}

/// One limit, and how to describe it in a 429.
struct Limit {
    max: u64,
    /// The name of what the limit counts, in singular and plural.
    unit: [&'static str; 2],
    reason: Reason,
}

/// A part of a limit, which is held until this is dropped.
#[derive(Debug)]
pub(crate) struct HeldShare {
    node: Arc<Limits>,
    client: Client,
    what: LimitedResource,
    amount: u64,
}

impl Limits {
    pub(crate) fn new(requests_max: u64, bytes_max: u64) -> Arc<Self> {
        Arc::new(Self { in_flight: InFlight::default(), requests_max, bytes_max })
    }

    /// Takes `amount` of a limit, or returns a 429.
    pub(super) fn take(
        self: &Arc<Self>,
        what: LimitedResource,
        amount: usize,
        client: &Client,
    ) -> Result<HeldShare, Problem> {
        let mut held = HeldShare { node: self.clone(), client: client.clone(), what, amount: 0 };
        held.grow_to(amount)?;
        Ok(held)
    }

    /// The limit on bytes divided by the limit on requests: the average size of a request if both limits are just
    /// reached.
    pub(super) fn bytes_per_request(&self) -> usize {
        (self.bytes_max / self.requests_max) as usize
    }

    /// The bytes to count for a GET. The size of its value is not known yet, so the client's recent GETs stand in.
    pub(super) fn expected_read(&self, client: &Client, now: Now) -> usize {
        let recent_bytes = self.read_size(client).get(now);
        let bytes_max_per_read = self.bytes_max / READS_MIN;
        (READ_COPIES * recent_bytes).min(bytes_max_per_read) as usize
    }

    /// Notes the bytes that a GET has found, for [`Self::expected_read`].
    pub(crate) fn note_read(&self, bytes: usize, client: &Client, now: Now) {
        // Small values take little memory even all together, so they count as nothing.
        let counted_bytes = if bytes < LARGE_BYTES { 0 } else { bytes as u64 };
        self.read_size(client).note(counted_bytes, now);
    }

    /// The size of recent GETs by the client's access token. Clients without a token share one record.
    fn read_size<'a>(&'a self, client: &'a Client) -> &'a RecentSize {
        match client.sender() {
            Some(sender) => &sender.in_flight.read_size,
            None => &self.in_flight.read_size,
        }
    }

    /// The size of the largest upload: three quarters of the limit with an access token, which leaves room for other
    /// tokens, and otherwise the whole limit.
    pub(crate) fn upload_bytes_max(&self, client: &Client) -> usize {
        let left_for_others = if client.sender().is_some() { self.bytes_max / (SHARE_FACTOR + 1) } else { 0 };
        (self.bytes_max - left_for_others) as usize
    }
}

impl LimitedResource {
    fn counter(self, of: &InFlight) -> &AtomicU64 {
        match self {
            Self::Requests => &of.requests,
            Self::Listings => &of.listings,
            Self::UploadBytes => &of.upload_bytes,
            Self::ReadBytes => &of.read_bytes,
            Self::ResponseBytes => &of.response_bytes,
            Self::QueuedBytes => &of.queued_bytes,
        }
    }

    fn limit(self, node: &Limits) -> Limit {
        match self {
            Self::Requests => Limit { max: node.requests_max, unit: ["request", "requests"], reason: Reason::Requests },
            Self::Listings => Limit { max: LISTINGS_MAX, unit: ["listing", "listings"], reason: Reason::Listings },
            Self::UploadBytes => Limit {
                max: node.bytes_max,
                unit: ["byte of uploads", "bytes of uploads"],
                reason: Reason::UploadBytes,
            },
            Self::ReadBytes => Limit {
                max: node.bytes_max,
                unit: ["expected byte of reads", "expected bytes of reads"],
                reason: Reason::ReadBytes,
            },
            Self::ResponseBytes => Limit {
                max: node.bytes_max,
                unit: ["byte of responses", "bytes of responses"],
                reason: Reason::ResponseBytes,
            },
            Self::QueuedBytes => Limit {
                max: node.bytes_max / 2,
                unit: ["byte of queued transactions", "bytes of queued transactions"],
                reason: Reason::QueuedTransactions,
            },
        }
    }
}

impl HeldShare {
    /// Raises what is held to `amount` in total. Returns a 429 if the node, or the access token's share, has no room.
    /// A request that is the only one to use a limit is admitted whatever its size.
    pub(super) fn grow_to(&mut self, amount: usize) -> Result<(), Problem> {
        let amount = amount as u64;
        let before = self.amount;
        if amount <= before {
            return Ok(());
        }

        // The amount is counted before it is checked. Even after a refusal, only `drop` subtracts it.
        self.amount = amount;
        let added = amount - before;
        // `fetch_add` returns the old total. Without this request's earlier part, that is what other requests hold.
        let others_on_node = self.what.counter(&self.node.in_flight).fetch_add(added, Ordering::Relaxed) - before;
        let others_of_token = match self.client.sender() {
            Some(sender) => self.what.counter(&sender.in_flight).fetch_add(added, Ordering::Relaxed) - before,
            None => 0,
        };

        let Limit { max, unit: [one, many], reason } = self.what.limit(&self.node);
        let total = others_on_node + amount;
        if others_on_node > 0 && total > max {
            let held = counted(others_on_node, one, many);
            let are = agreeing(others_on_node, "is", "are");
            return Err(refusal(reason, format!("{held} {are} in flight, and the limit is {max}")));
        }

        // The token may hold three times what remains free. Its only request is exempt from this rule.
        let free = max.saturating_sub(total);
        if others_of_token > 0 && others_of_token + amount > free.saturating_mul(SHARE_FACTOR) {
            let held = counted(others_of_token, one, many);
            let detail = format!("the access token has {held} in flight, which is its share of {max}");
            return Err(refusal(Reason::TokenShare, detail));
        }

        Ok(())
    }
}

fn refusal(reason: Reason, detail: String) -> Problem {
    Problem::new(Kind::Refused(reason), detail + "; the request was not started")
}

impl Drop for HeldShare {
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
    fn each_limit_refuses_one_too_many_until_another_ends_and_leaves_the_others_alone() {
        let limits = Limits::new(2, 3);
        let mut held = Vec::new();
        for (what, max, reason) in [
            (LimitedResource::Requests, 2, Reason::Requests),
            (LimitedResource::Listings, LISTINGS_MAX, Reason::Listings),
            (LimitedResource::ResponseBytes, 3, Reason::ResponseBytes),
            (LimitedResource::QueuedBytes, 1, Reason::QueuedTransactions),
            (LimitedResource::UploadBytes, 3, Reason::UploadBytes),
        ] {
            held.extend((0..max).map(|_| limits.take(what, 1, ANY).unwrap()));
            assert_eq!(limits.take(what, 1, ANY).unwrap_err().kind(), Kind::Refused(reason));
            assert_eq!(what.counter(&limits.in_flight).load(Ordering::Relaxed), max);
            held.pop();
            held.push(limits.take(what, 1, ANY).unwrap());
        }
    }

    #[test]
    fn reads_count_like_the_recent_ones() {
        let (limits, now) = (Limits::new(1, 256 << 20), Now::ZERO);
        let admitted_after = |bytes| {
            (0..500).for_each(|_| limits.note_read(bytes, ANY, now));
            let read = |_| limits.take(LimitedResource::ReadBytes, limits.expected_read(ANY, now), ANY).ok();
            (0..10_000).map_while(read).collect::<Vec<_>>().len() as u64
        };
        assert_eq!([256 << 10, 8 << 20, LARGE_BYTES - 1].map(admitted_after), [256, READS_MIN, 10_000]);
    }

    #[test]
    fn bytes_are_counted_once_and_given_back() {
        let limits = Limits::new(1, 10);
        let upload = |bytes| limits.take(LimitedResource::UploadBytes, bytes, ANY);
        let in_flight = || limits.in_flight.upload_bytes.load(Ordering::Relaxed);
        let mut first = upload(4).unwrap();
        first.grow_to(6).unwrap();
        first.grow_to(5).unwrap();
        assert_eq!(upload(5).unwrap_err().kind(), Kind::Refused(Reason::UploadBytes));
        assert_eq!(in_flight(), 6);
        drop(first);
        assert_eq!(in_flight(), 0);
        assert!(upload(11).is_ok(), "a value that is alone");
    }
}
