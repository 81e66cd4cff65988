//! Admission control: decides whether this node starts a request, or refuses it with a 429.
//!
//! A request above a limit is refused before any work is done, instead of waiting in a queue until its deadline
//! (`docs/internals/requests.md#overload`). The router calls [`HttpState::admit`] when a request arrives, and handlers call
//! it again before each costly step, such as reading a body. The caller names the step with a [`Class`], and gets
//! either a [`Permit`] to hold during the step, or a 429 with a [`Reason`].
//!
//! There are three kinds of limit:
//! - [`in_flight`] has fixed limits on concurrent requests and on their bytes.
//! - [`backlog`] refuses a request that would probably miss its timeout, given how fast the node is at present.
//! - A bucket or an access token can have a limit on its requests per second.
//!
//! For example, a GET holds a `Request` permit from its arrival, a `Download` and a `Read` permit while it waits for
//! the replicas, and a `Response` permit until its value has been sent.
//!
//! `admit_to` and `admit_to_key` are a separate check, which a handler makes once it knows the bucket. They return no
//! permit, and can also fail because the bucket serves no requests at all. A `Problem` is an error response.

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

use crate::admission::backlog::{Admitted, Backlog, RequestOutcome, RequestWork};
use crate::admission::in_flight::{HeldShare, LimitedResource};
use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use crate::request::path;
use crate::request::restoring;
use crate::state::HttpState;
pub(crate) use reason::Reason;

/// The smallest value that counts against a limit while it is read or sent. Smaller values take little memory, even
/// all together.
const LARGE_BYTES: usize = 64 << 10;

/// The kind of request or step to admit, which determines the limits that apply. Sizes are in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Class<'a> {
    /// Always admitted, so that health checks and operators get answers in an overload.
    Free,
    /// A request on objects, or one of the operations of a request on many.
    Request,
    /// A request that holds pages of keys.
    Listing,
    /// A request that counts against the rate limit of the client's access token.
    TokenRate,
    /// A request that counts against the rate limit of the bucket with this name.
    BucketRate(&'a str, &'a RateLimits),
    /// A body that is about to be read. Its permit begins at zero bytes, and is raised with [`Permit::grow_to`].
    Upload,
    /// The value that a GET is about to wait for. Its size is not known yet, and is estimated from the client's recent
    /// GETs. `Now` is the time at which the request began.
    Download(Now),
    /// Values that wait to be sent.
    Response(usize),
    /// A transaction with a body of this size that waits for another one on the same key.
    Queued(usize),
    /// A read that goes to the coordinator. `RequestWork` has its size and deadline. For this class and the following
    /// ones, the caller reports the result with [`Permit::complete`].
    Read(RequestWork),
    /// A write that goes to the coordinator.
    Write(RequestWork),
    /// A transaction that no longer waits for its keys.
    Transaction(RequestWork),
    /// The first page of a listing, with its expected size.
    Page(RequestWork),
}

/// An admitted request or step. It counts against its limit until the permit is dropped.
#[derive(Debug, Default)]
pub(crate) enum Permit {
    /// Counts against no limit.
    #[default]
    Free,
    /// A part of one fixed limit: one request, or a number of bytes.
    Held(HeldShare),
    /// A listing counts against the limits on both listings and requests.
    Listing { _listing: HeldShare, _request: HeldShare },
    /// A request that the coordinator is working on. Reads, writes, transactions and pages each have a backlog.
    InBacklog(Admitted),
    /// A part of the *memory budget*, the bytes that requests reserve before they handle large data. `admit` never
    /// returns this. Handlers wrap a reservation in it, so that they can `attach` it to a response.
    Reserved(Arc<Reservation>),
}

impl HttpState {
    /// Admits a request or a step of it, or returns a 429.
    pub(crate) fn admit(&self, class: Class<'_>, client: &Client) -> Result<Permit, Problem> {
        let limits = &self.shared.in_flight;
        let hold = |what, amount| limits.take(what, amount, client).map(Permit::Held);

        match class {
            Class::Free => Ok(Permit::Free),
            Class::Request => self.hold_request(client).map(Permit::Held),
            Class::Listing => {
                let listing = limits.take(LimitedResource::Listings, 1, client)?;
                let request = self.hold_request(client)?;
                Ok(Permit::Listing { _listing: listing, _request: request })
            }

            Class::TokenRate => {
                // `sender` is the state that the node keeps for the client's access token.
                if let Some(sender) = client.sender()
                    && let Err(wait) = sender.rate.admit(self.service().now())
                {
                    return Err(over_limit(Reason::TokenRate, "the access token", wait));
                }
                Ok(Permit::Free)
            }
            Class::BucketRate(name, rate) => match rate.admit(self.service().now()) {
                Err(wait) => Err(over_limit(Reason::BucketRate, &format!("the bucket {name}"), wait)),
                Ok(()) => Ok(Permit::Free),
            },

            Class::Upload => hold(LimitedResource::UploadBytes, 0),
            Class::Download(now) => match limits.expected_read(client, now) {
                // The client has read no large value recently.
                0 => Ok(Permit::Free),
                bytes => hold(LimitedResource::ReadBytes, bytes),
            },
            Class::Response(bytes) if bytes < LARGE_BYTES => Ok(Permit::Free),
            Class::Response(bytes) => hold(LimitedResource::ResponseBytes, bytes),
            Class::Queued(bytes) => {
                // Each transaction counts as at least the limit on bytes divided by the limit on requests: with 100 MB
                // and 1,000 requests, 100 kB. So this limit on bytes also limits the number of queued transactions.
                let counted_bytes = bytes.max(limits.bytes_per_request());
                hold(LimitedResource::QueuedBytes, counted_bytes)
            }

            Class::Read(work) => enter_backlog(&self.reads, work, client),
            Class::Write(work) => {
                // The 429 also tells the client that the write was not applied.
                enter_backlog(&self.shared.writes, work, client).map_err(|refused| refused.outcome(Outcome::NotApplied))
            }
            Class::Transaction(work) => enter_backlog(&self.shared.transactions, work, client),
            Class::Page(work) => enter_backlog(&self.shared.listings, work, client),
        }
    }

    /// Counts one more request in flight, unless the node has too many or is low on memory.
    fn hold_request(&self, client: &Client) -> Result<HeldShare, Problem> {
        if memory::is_scarce() {
            return Err(refused(Reason::Memory, "this node is low on memory"));
        }
        self.shared.in_flight.take(LimitedResource::Requests, 1, client)
    }

    /// Checks that a bucket can serve a request, and counts the request against the bucket's rate limits. Returns
    /// those limits, if it has any. A bucket whose data is lost refuses the request.
    pub(crate) fn admit_to(&self, bucket: &str, client: &Client) -> Result<Option<Arc<RateLimits>>, Problem> {
        self.admit_operation(bucket, None, client)
    }

    /// Like [`Self::admit_to`], for a request on one key.
    pub(crate) fn admit_to_key(&self, key: &Key, client: &Client) -> Result<Option<Arc<RateLimits>>, Problem> {
        self.admit_operation(key.bucket(), Some(key), client)
    }

    fn admit_operation(
        &self,
        bucket: &str,
        key: Option<&Key>,
        client: &Client,
    ) -> Result<Option<Arc<RateLimits>>, Problem> {
        // A grouped bucket is refused while members of an earlier release may run.
        path::check_upgraded(self, bucket)?;
        // A bucket that has lost keys accepts only restores, and one that is being converted to another mode or N
        // accepts nothing.
        restoring::check(self, bucket, client)?;
        // A `strict` bucket refuses likely mistakes in a request's path or headers, such as a header that has no
        // effect.
        if let Some(mistakes) = &client.mistakes {
            mistakes.refuse_if_strict(&self.service().bucket(bucket))?;
        }

        // This feeds the lists of the busiest buckets, keys and tokens.
        self.service().count_operation(bucket, key, client.token_name());

        let Some(rate) = self.service().buckets().rate_limits(bucket) else { return Ok(None) };
        // A bucket's rate limit is the same for all clients, so `ANYONE` is only a placeholder.
        self.admit(Class::BucketRate(bucket, &rate), &Client::ANYONE)?;
        Ok(Some(rate))
    }
}

impl Permit {
    /// Raises an upload's permit to this total size, or returns a 429.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<(), Problem> {
        if let Self::Held(held) = self { held.grow_to(bytes) } else { Ok(()) }
    }

    /// Reports the coordinator's result, from which the backlog measures how fast the node is.
    pub(crate) fn complete<T>(self, result: &Result<T, Failure>, now: Now) {
        if let Self::InBacklog(admitted) = self {
            admitted.end(RequestOutcome::of(result), now);
        }
    }

    /// Ties the permit to a value, so that the permit is held until the value has been sent and dropped.
    pub(crate) fn attach(self, value: Bytes) -> Bytes {
        if let Self::Free = self { value } else { Bytes::from_owner(ValueWithPermit { value, _permit: self }) }
    }
}

/// A value in a response, with the permit that accounts for its memory.
struct ValueWithPermit {
    value: Bytes,
    _permit: Permit,
}

impl AsRef<[u8]> for ValueWithPermit {
    fn as_ref(&self) -> &[u8] {
        &self.value
    }
}

fn enter_backlog(backlog: &Arc<Backlog>, work: RequestWork, client: &Client) -> Result<Permit, Problem> {
    match backlog.admit(work, client) {
        Some(admitted) => Ok(Permit::InBacklog(admitted)),
        None => Err(refused(Reason::Backlog, "too many requests are waiting for disks or other nodes")),
    }
}

/// The 429 for a request that exceeds the rate limit of its bucket or access token. `whose` names that bucket or token.
pub(crate) fn over_limit(reason: Reason, whose: &str, wait: Duration) -> Problem {
    refused(reason, &format!("{whose} has reached its limit on this node")).retry_after(wait)
}

fn refused(reason: Reason, why: &str) -> Problem {
    Problem::new(Kind::Refused(reason), format!("{why}; the request was not started"))
}
