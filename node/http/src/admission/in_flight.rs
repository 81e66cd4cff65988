//! The fixed limits on what is in flight. They protect the memory.
//!
//! One access token cannot use up a limit: it may hold three times as much as is still free. Alone, it thus gets three
//! quarters, and two such tokens leave a seventh. (Choudhury and Hahne, *Dynamic queue length thresholds*, 1998.)

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rondo_coordinator::Now;
use rondo_server::{InFlight, RecentSize};
use rondo_text::{agreeing, counted};

use crate::admission::{LARGE_BYTES, Reason};
use crate::auth::access::Client;
use crate::problem::{Kind, Problem};

/// What the requests of all workers hold, and how much they may.
#[derive(Debug)]
pub(crate) struct Limits {
    pub(crate) in_flight: InFlight,
    requests_max: u64,
    /// For uploads, for reads and for responses, each. So clients that read slowly do not stop the writes of others.
    bytes_max: u64,
}

/// Maximum number of listings in flight. Their pages count in the memory budget.
const LISTINGS_MAX: u64 = 512;
/// A GET holds its value about this many times: once from each replica, and in the response.
const READ_COPIES: u64 = 4;
/// This many GETs fit into the limit, whatever the size of their values. An access token has its share of them.
const READS_MIN: u64 = 128;
/// An access token may hold this many times what is still free.
const SHARE_FACTOR: u64 = 3;

/// What has a limit.
#[derive(Clone, Copy, Debug)]
pub(super) enum Limited {
    Requests,
    Listings,
    UploadBytes,
    ReadBytes,
    ResponseBytes,
    /// Transactions that wait for a hot key may have half of the uploads and requests. The rest stays for other keys.
    QueuedBytes,
}

/// A part of a limit, until this is dropped.
#[derive(Debug)]
pub(crate) struct Held {
    node: Arc<Limits>,
    client: Client,
    what: Limited,
    amount: u64,
}

impl Limits {
    pub(crate) fn new(requests_max: u64, bytes_max: u64) -> Arc<Self> {
        Arc::new(Self { in_flight: InFlight::default(), requests_max, bytes_max })
    }

    pub(super) fn take(self: &Arc<Self>, what: Limited, amount: usize, client: &Client) -> Result<Held, Problem> {
        let mut held = Held { node: self.clone(), client: client.clone(), what, amount: 0 };
        held.grow_to(amount).map(|()| held)
    }

    /// The size at which an upload takes equal parts of the limits on bytes and on requests.
    pub(super) fn bytes_per_request(&self) -> usize {
        (self.bytes_max / self.requests_max) as usize
    }

    /// What a GET counts as. The size of its value is not known yet, so it counts like the client's recent ones.
    pub(super) fn expected_read(&self, client: &Client, now: Now) -> usize {
        (READ_COPIES * self.read_size(client).get(now)).min(self.bytes_max / READS_MIN) as usize
    }

    /// Notes the bytes that a GET has found.
    pub(crate) fn note_read(&self, bytes: usize, client: &Client, now: Now) {
        self.read_size(client).note(if bytes < LARGE_BYTES { 0 } else { bytes as u64 }, now);
    }

    fn read_size<'a>(&'a self, client: &'a Client) -> &'a RecentSize {
        &client.sender().map_or(&self.in_flight, |sender| &sender.in_flight).read_size
    }

    /// The size of the largest upload that leaves room for other access tokens.
    pub(crate) fn upload_bytes_max(&self, client: &Client) -> usize {
        let free = client.sender().map_or(0, |_| self.bytes_max / (SHARE_FACTOR + 1));
        (self.bytes_max - free) as usize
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
            Self::QueuedBytes => &of.queued_bytes,
        }
    }

    /// The limit, the name of what it counts in singular and plural, and the reason of its refusals.
    fn limit(self, node: &Limits) -> (u64, [&'static str; 2], Reason) {
        match self {
            Self::Requests => (node.requests_max, ["request", "requests"], Reason::Requests),
            Self::Listings => (LISTINGS_MAX, ["listing", "listings"], Reason::Listings),
            Self::UploadBytes => (node.bytes_max, ["byte of uploads", "bytes of uploads"], Reason::UploadBytes),
            Self::ReadBytes => {
                (node.bytes_max, ["expected byte of reads", "expected bytes of reads"], Reason::ReadBytes)
            }
            Self::ResponseBytes => (node.bytes_max, ["byte of responses", "bytes of responses"], Reason::ResponseBytes),
            Self::QueuedBytes => {
                let what = ["byte of queued transactions", "bytes of queued transactions"];
                (node.bytes_max / 2, what, Reason::QueuedTransactions)
            }
        }
    }
}

impl Held {
    /// Holds `amount` in total. Returns a 429 if the node, or the share of the access token, has no room for it. What is
    /// alone is admitted whatever its size.
    pub(super) fn grow_to(&mut self, amount: usize) -> Result<(), Problem> {
        let (amount, before) = (amount as u64, self.amount);
        if amount <= before {
            return Ok(());
        }
        self.amount = amount;
        let others = |of: &InFlight| self.what.counter(of).fetch_add(amount - before, Ordering::Relaxed) - before;
        let of_node = others(&self.node.in_flight);
        let of_token = self.client.sender().map_or(0, |sender| others(&sender.in_flight));
        let (max, [one, many], reason) = self.what.limit(&self.node);
        let free = max.checked_sub(of_node + amount);
        let (reason, detail) = if of_node > 0 && free.is_none() {
            let (held, are) = (counted(of_node, one, many), agreeing(of_node, "is", "are"));
            (reason, format!("{held} {are} in flight, and the limit is {max}"))
        } else if of_token > 0 && of_token + amount > free.unwrap_or(0).saturating_mul(SHARE_FACTOR) {
            let held = counted(of_token, one, many);
            (Reason::TokenShare, format!("the access token has {held} in flight, which is its share of {max}"))
        } else {
            return Ok(());
        };
        Err(Problem::new(Kind::Refused(reason), detail + "; the request was not started"))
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
    fn each_limit_refuses_one_too_many_until_another_ends_and_leaves_the_others_alone() {
        let limits = Limits::new(2, 3);
        let mut held = Vec::new();
        for (what, max, reason) in [
            (Limited::Requests, 2, Reason::Requests),
            (Limited::Listings, LISTINGS_MAX, Reason::Listings),
            (Limited::ResponseBytes, 3, Reason::ResponseBytes),
            (Limited::QueuedBytes, 1, Reason::QueuedTransactions),
            (Limited::UploadBytes, 3, Reason::UploadBytes),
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
            let read = |_| limits.take(Limited::ReadBytes, limits.expected_read(ANY, now), ANY).ok();
            (0..10_000).map_while(read).collect::<Vec<_>>().len() as u64
        };
        assert_eq!([256 << 10, 8 << 20, LARGE_BYTES - 1].map(admitted_after), [256, READS_MIN, 10_000]);
    }

    #[test]
    fn bytes_are_counted_once_and_given_back() {
        let limits = Limits::new(1, 10);
        let upload = |bytes| limits.take(Limited::UploadBytes, bytes, ANY);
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
