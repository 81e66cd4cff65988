//! Limits the memory that `/v1/local` and `/v1/replicas` use.
//!
//! These routes show the stored copies of a key, which can be large. Like other requests, they must reserve that memory
//! in the node's [memory budget](crate::admission::budget), but they learn the size only by reading the copies.

use std::time::Duration;

use rondo_server::{MemoryBudget, Reservation};

use crate::admission::budget::reserve;
use crate::auth::access::Client;
use crate::problem::Problem;
use crate::state::HttpState;

/// A copy is in memory up to three times: as a member's reply, as a row, and as a part of the response.
pub(super) const MEMORY_FACTOR: usize = 3;
/// How long a request waits for its memory.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Reads copies of unknown size, and returns them with the reservation for their memory.
///
/// The first attempt assumes that they are small. If they are not, it drops them, waits until their memory is reserved,
/// and reads them again. The argument of `read` is the number of bytes for which there is memory.
pub(super) async fn read_within_budget<Copies, ReadFuture>(
    state: &HttpState,
    client: &Client,
    read: impl Fn(usize) -> ReadFuture,
    size_of: impl Fn(&Copies) -> usize,
) -> Result<(Copies, Reservation), Problem>
where
    ReadFuture: Future<Output = Result<Copies, Problem>>,
{
    let memory = state.reservation(client);
    let mut allowed_bytes = MemoryBudget::SMALL_BYTES;

    // The loop ends, because each attempt allows more bytes than the last, and the size of a row is limited.
    loop {
        let copies = read(allowed_bytes).await?;
        let bytes = size_of(&copies);
        if bytes <= allowed_bytes {
            return Ok((copies, memory));
        }

        drop(copies);
        // The extra eighth lets the copies grow a little before they are read again.
        allowed_bytes = bytes + bytes / 8;
        reserve(&memory, MEMORY_FACTOR * allowed_bytes, RESERVE_TIMEOUT).await?;
    }
}
