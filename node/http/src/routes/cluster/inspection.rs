//! Counts the copies of a key that `/v1/local` and `/v1/replicas` show in the [memory budget](crate::admission::budget).

use std::time::Duration;

use rondo_server::{Budget, Reservation};

use crate::admission::budget::reserve;
use crate::auth::access::Client;
use crate::problem::Problem;
use crate::state::HttpState;

/// A copy exists as a member's reply, as a row, and as a part of the response.
pub(super) const FORMS: usize = 3;
/// How long a request waits for its memory.
const PATIENCE: Duration = Duration::from_secs(3);

/// Reads copies whose size is not known beforehand. If they are large, it drops them, waits for the memory, and reads them again.
/// `read` gets the size that there is memory for.
pub(super) async fn read_within_budget<Copies, Reading>(
    state: &HttpState,
    client: &Client,
    read: impl Fn(usize) -> Reading,
    size_of: impl Fn(&Copies) -> usize,
) -> Result<(Copies, Reservation), Problem>
where
    Reading: Future<Output = Result<Copies, Problem>>,
{
    let memory = state.reservation(client);
    let mut allowed_bytes = Budget::SMALL_BYTES;

    // Each further attempt is for a larger size, and rows have a limit.
    loop {
        let copies = read(allowed_bytes).await?;
        let bytes = size_of(&copies);
        if bytes <= allowed_bytes {
            return Ok((copies, memory));
        }

        drop(copies);
        allowed_bytes = bytes + bytes / 8;
        reserve(&memory, FORMS * allowed_bytes, PATIENCE).await?;
    }
}
