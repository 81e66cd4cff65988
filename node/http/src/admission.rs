//! Admission control: [`HttpState::admit`] gives a permit, or a 429 with a counted [`Reason`]. A request above a limit is
//! refused before any work, instead of waiting in a queue until its deadline (`docs/decisions/0050-overload.md`).

pub(crate) mod backlog;
pub(crate) mod budget;
pub(crate) mod catch_ups;
pub(crate) mod connection_limit;
pub(crate) mod connection_share;
pub(crate) mod in_flight;
mod reason;
pub(crate) mod refusal_pace;
pub(crate) mod siblings;
pub(crate) mod spare_room;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::{Failure, Now, Outcome};
use rondo_server::{RateLimits, Reservation, memory};
use rondo_storage::Key;

use crate::admission::backlog::{Admitted, Backlog, Ending, Work};
use crate::admission::in_flight::{Held, Limited};
use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use crate::request::path;
use crate::request::restoring;
use crate::state::HttpState;
pub(crate) use reason::Reason;

/// Smallest value that is counted while it is read or sent. All smaller ones together take little memory.
const LARGE_BYTES: usize = 64 << 10;

/// What a request, or a step of it, asks to be admitted as. Sizes are in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Class<'a> {
    /// Always admitted, so that probes and operators get answers in an overload.
    Free,
    /// A request on objects, or one of the operations of a request on many.
    Request,
    /// A request that holds pages of keys.
    Listing,
    /// One more request in this second, for the access token.
    TokenRate,
    /// The same for the bucket with this name and these limits.
    BucketRate(&'a str, &'a RateLimits),
    /// A body that is about to be read; see [`Permit::grow_to`].
    Upload,
    /// The value that a GET is about to wait for, at this time.
    Download(Now),
    /// Values that wait to be sent.
    Response(usize),
    /// A transaction with a body of this size that waits for another one on the same key.
    Queued(usize),
    /// A read that goes to the coordinator. This class and the following ones want [`Permit::complete`].
    Read(Work),
    /// A write that goes to the coordinator.
    Write(Work),
    /// A transaction that no longer waits for its keys.
    Transaction(Work),
    /// The first page of a listing, with its expected size.
    Page(Work),
}

/// What was admitted. It counts until this is dropped.
#[derive(Debug, Default)]
pub(crate) enum Permit {
    #[default]
    Free,
    Held(Held),
    Listing {
        _listing: Held,
        _request: Held,
    },
    InBacklog(Admitted),
    Reserved(Arc<Reservation>),
}

impl HttpState {
    /// Admits a request or a step of it, or returns a 429.
    pub(crate) fn admit(&self, class: Class<'_>, client: &Client) -> Result<Permit, Problem> {
        let (limits, now) = (&self.shared.in_flight, || self.service().now());
        let take = |what, amount| limits.take(what, amount, client);
        let request = || match memory::is_scarce() {
            true => Err(refused(Reason::Memory, "this node is low on memory")),
            false => take(Limited::Requests, 1),
        };
        match class {
            Class::Free => Ok(Permit::Free),
            Class::Request => request().map(Permit::Held),
            Class::Listing => Ok(Permit::Listing { _listing: take(Limited::Listings, 1)?, _request: request()? }),
            Class::TokenRate => match client.sender().map(|sender| sender.rate.admit(now())) {
                Some(Err(wait)) => Err(over_limit(Reason::TokenRate, "the access token", wait)),
                _ => Ok(Permit::Free),
            },
            Class::BucketRate(name, rate) => match rate.admit(now()) {
                Err(wait) => Err(over_limit(Reason::BucketRate, &format!("the bucket {name}"), wait)),
                Ok(()) => Ok(Permit::Free),
            },
            Class::Upload => take(Limited::UploadBytes, 0).map(Permit::Held),
            Class::Download(now) => match limits.expected_read(client, now) {
                0 => Ok(Permit::Free),
                bytes => take(Limited::ReadBytes, bytes).map(Permit::Held),
            },
            Class::Response(bytes) if bytes < LARGE_BYTES => Ok(Permit::Free),
            Class::Response(bytes) => take(Limited::ResponseBytes, bytes).map(Permit::Held),
            Class::Queued(bytes) => take(Limited::QueuedBytes, bytes.max(limits.bytes_per_request())).map(Permit::Held),
            Class::Read(work) => enter(&self.reads, work, client),
            Class::Write(work) => {
                enter(&self.shared.writes, work, client).map_err(|refused| refused.outcome(Outcome::NotApplied))
            }
            Class::Transaction(work) => enter(&self.shared.transactions, work, client),
            Class::Page(work) => enter(&self.shared.listings, work, client),
        }
    }

    /// Counts a request towards the limits of its bucket, and returns them. A bucket that is lost refuses it.
    pub(crate) fn admit_to(&self, bucket: &str, client: &Client) -> Result<Option<Arc<RateLimits>>, Problem> {
        self.admit_operation(bucket, None, client)
    }

    /// The same for a request on one key.
    pub(crate) fn admit_to_key(&self, key: &Key, client: &Client) -> Result<Option<Arc<RateLimits>>, Problem> {
        self.admit_operation(key.bucket(), Some(key), client)
    }

    fn admit_operation(
        &self,
        bucket: &str,
        key: Option<&Key>,
        client: &Client,
    ) -> Result<Option<Arc<RateLimits>>, Problem> {
        path::check_upgraded(self, bucket)?;
        restoring::check(self, bucket, client)?;
        if let Some(mistakes) = &client.mistakes {
            mistakes.refuse_if_strict(&self.service().bucket(bucket))?;
        }
        self.service().count_operation(bucket, key, client.token_name());
        let Some(rate) = self.service().buckets().rate_limits(bucket) else { return Ok(None) };
        self.admit(Class::BucketRate(bucket, &rate), &Client::ANYONE)?;
        Ok(Some(rate))
    }
}

impl Permit {
    /// Lets an upload have this size in total, or returns a 429.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<(), Problem> {
        if let Self::Held(held) = self { held.grow_to(bytes) } else { Ok(()) }
    }

    /// Notes how the coordinator has answered. The backlog learns from this how much the node gets done.
    pub(crate) fn complete<T>(self, answer: &Result<T, Failure>, now: Now) {
        if let Self::InBacklog(admitted) = self {
            admitted.end(Ending::of(answer), now);
        }
    }

    /// Keeps the permit until the value is sent.
    pub(crate) fn attach(self, value: Bytes) -> Bytes {
        if let Self::Free = self { value } else { Bytes::from_owner(Sending { value, _permit: self }) }
    }
}

struct Sending {
    value: Bytes,
    _permit: Permit,
}

impl AsRef<[u8]> for Sending {
    fn as_ref(&self) -> &[u8] {
        &self.value
    }
}

fn enter(backlog: &Arc<Backlog>, work: Work, client: &Client) -> Result<Permit, Problem> {
    match backlog.admit(work, client) {
        Some(admitted) => Ok(Permit::InBacklog(admitted)),
        None => Err(refused(Reason::Backlog, "too many requests are waiting for disks or other nodes")),
    }
}

/// The problem of a request above the rate of its bucket or token.
pub(crate) fn over_limit(reason: Reason, whose: &str, wait: Duration) -> Problem {
    refused(reason, &format!("{whose} has reached its limit on this node")).retry_after(wait)
}

fn refused(reason: Reason, why: &str) -> Problem {
    Problem::new(Kind::Refused(reason), format!("{why}; the request was not started"))
}
