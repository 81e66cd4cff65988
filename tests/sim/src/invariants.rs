//! The invariants, one file each. Some are checked at every answer, others only at the end of the run.

pub mod acknowledged;
pub mod answers;
pub mod contexts;
pub mod convergence;
pub mod dots;
pub mod false_siblings;
pub mod hints;
pub mod listings;
pub mod moves;
pub mod overwrites;
pub mod ownership;
pub mod phantoms;
pub mod planned;
pub mod read_your_writes;
pub mod reaping;
pub mod resurrection;
pub mod successors;

use rondo_coordinator::Failure;
use rondo_storage::Key;
use rondo_storage::store::{Store, StoredKey};
use rondo_storage::versions::Object;

use crate::exclusions;
use crate::history::{Answer, At, ClientRequest, History, Op};

/// Checks an answer to a client.
pub fn on_answer(history: &mut History, op: &Op, answer: &Answer, at: At) {
    match (&op.request, answer) {
        (ClientRequest::Write(asked), Answer::Write(Err(failure))) => {
            phantoms::on_failed_write(history, asked, failure)
        }
        (ClientRequest::Read(asked), Answer::Read(Ok(read))) => {
            contexts::on_read(history, asked, &read.object, at);
            if !exclusions::SLOPPY_READ.applies_if(read.sloppy) {
                read_your_writes::on_read(history, asked, &read.object, at);
                resurrection::on_read(history, asked, &read.object, at);
            }
            on_object(history, &asked.key, &read.object, at);
        }
        (ClientRequest::List(asked), Answer::List(Ok(list))) => listings::on_list(history, asked, list, op.began..at),
        _ => {}
    }
}

/// Checks an object that a client reads, or the simulator at the end of the run.
pub fn on_object(history: &mut History, key: &Key, object: &Object, at: At) {
    phantoms::on_object(history, key, object, at);
    false_siblings::on_object(history, key, object, at);
    overwrites::on_object(history, key, object, at);
    resurrection::on_object(history, key, object, at);
}

/// Checks what each replica holds of a key at the end of the run. `held` has the replicas' indexes.
pub fn on_key_at_end(history: &mut History, key: &Key, held: &[(usize, StoredKey)], at: At) {
    let mut merged = Object::default();
    held.iter().filter_map(|(_, stored)| Store::decode(stored)).for_each(|object| merged.merge(object));
    convergence::in_the_end(history, key, held, at);
    acknowledged::in_the_end(history, key, &merged, at);
    resurrection::in_the_end(history, key, &merged, at);
    on_object(history, key, &merged, at);
}

/// Returns whether a failure means that no replica applied the write.
fn is_not_applied(failure: &Failure) -> bool {
    use rondo_coordinator::Outcome::Unknown;
    !matches!(failure, Failure::Unavailable { outcome: Unknown, .. } | Failure::TimedOut { outcome: Unknown, .. })
}

/// Returns a label as text.
pub(crate) fn name(label: &[u8]) -> String {
    String::from_utf8_lossy(label).into_owned()
}
