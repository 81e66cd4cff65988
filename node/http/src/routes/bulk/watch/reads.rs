//! Events for which their key is read: those with a value, because the logs have none, and those of an expiry or a kept
//! change, because the replica that reports it may have missed a later write.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_lines::Spelling;
use rondo_server::panics::contained;
use rondo_server::{WatchEvent, aside};
use rondo_storage::Key;
use rondo_storage::versions::document::LARGE_JSON_BYTES;
use rondo_storage::versions::{CausalContext, Conflict, Object, Sibling};
use tokio::task::JoinSet;

use super::text::{self, Extra};
use crate::admission::siblings::ExpectedSiblings;
use crate::admission::{Class, Permit, budget};
use crate::auth::access::Client;
use crate::problem::Problem;
use crate::request::params::RequestOptions;
use crate::request::path;
use crate::request::retry::retried;
use crate::routes::bulk::dump::{self, CONCURRENT_MAX};
use crate::state::HttpState;

/// Maximum number of keys of which a watcher remembers that it has sent a later state than that of their last event.
const AHEAD_MAX: usize = 1_024;

/// The keys of some events, each with its object and the room that this takes.
pub(super) type Objects = BTreeMap<String, Result<(Object, Permit), Problem>>;

/// What the key of an event has.
#[derive(Clone, Copy)]
enum Size {
    Bytes(usize),
    LargeSiblings(ExpectedSiblings),
}

impl Size {
    fn of(summary: &Object) -> Self {
        let bytes = summary.siblings.iter().map(Sibling::summarized_bytes).sum::<u64>() as usize;
        ExpectedSiblings::of_versions(summary.siblings.len(), bytes).map_or(Self::Bytes(bytes), Self::LargeSiblings)
    }

    /// Large siblings fill the window, because a request must not wait for the budget while it holds another part of it.
    fn part_of(self, window: usize) -> usize {
        if let Self::Bytes(bytes) = self { bytes } else { window }
    }

    async fn admit(self, state: &HttpState, client: &Client, patience: Duration) -> Result<Permit, Problem> {
        match self {
            Self::Bytes(bytes) => state.admit(Class::Response(bytes), client),
            Self::LargeSiblings(siblings) => {
                let memory = state.reservation(client);
                budget::reserve(&memory, siblings.memory_bytes(), patience).await?;
                Ok(Permit::Reserved(memory.into()))
            }
        }
    }
}

/// Reads the keys for one watcher.
pub(super) struct Reader {
    pub(super) state: Arc<HttpState>,
    pub(super) client: Client,
    pub(super) bucket: String,
    pub(super) options: RequestOptions,
    pub(super) request_id: String,
    /// Set if the events have values.
    pub(super) values: Option<Spelling>,
    /// The writes that the client has got before their events.
    pub(super) ahead: HashMap<String, CausalContext>,
    pub(super) is_of_group: bool,
    /// See [`Subscription::is_provisional`](rondo_server::Subscription::is_provisional).
    pub(super) is_provisional: bool,
}

impl Reader {
    /// Whether an event needs its key. A gap has none.
    pub(super) fn needs(&self, event: &WatchEvent) -> bool {
        !event.key.is_empty() && (self.values.is_some() || event.is_from_feed || event.expired_us.is_some())
    }

    /// Reads the keys of the first events, as many as a dump would at a time. Returns how many events these are.
    pub(super) async fn read(&self, events: &[Arc<WatchEvent>]) -> (usize, Objects) {
        let (mut sizes, mut count) = (BTreeMap::<&str, Size>::new(), 0);
        let window = self.state.shared.budget.window();
        for event in events {
            if self.needs(event) && !self.was_sent(event) {
                let size = Size::of(&event.object);
                let filled: usize = sizes.values().chain([&size]).map(|size| size.part_of(window)).sum();
                let is_full = sizes.len() >= CONCURRENT_MAX || filled > window;
                if is_full && !sizes.is_empty() {
                    break;
                }
                sizes.insert(&event.key, size);
            }
            count += 1;
        }
        let (mut reads, options) = (JoinSet::new(), self.present_options());
        for (name, size) in sizes {
            let reported = (options.is_settled || self.is_of_group).then(|| reported_of(name, &events[..count]));
            let (name, key) = (name.to_owned(), Key::new(&self.bucket, name).map_err(path::refused));
            let (state, client) = (self.state.clone(), self.client.clone());
            let read = async move {
                let room = retried(|| size.admit(&state, &client, options.timeout)).await?;
                Ok((dump::read(&state, &client, &key?, options, reported.as_ref(), None).await?, room))
            };
            let read = async { (name, contained("a watch", read).await.unwrap_or_else(|it| Err(it.into()))) };
            reads.spawn(rondo_host::task(read));
        }
        (count, reads.join_all().await.into_iter().collect())
    }

    /// The options of the next reads. A watch can outlast any change of the properties.
    fn present_options(&self) -> RequestOptions {
        let bucket = self.state.service().bucket(&self.bucket);
        let options = RequestOptions { r: bucket.r, quorum: bucket.quorum, ..self.options };
        if bucket.keep_changes.is_some() && !self.is_provisional {
            RequestOptions { r: bucket.follower_quorum(), ..options }.for_follower(&bucket)
        } else if self.is_of_group {
            options.preferring_a_majority(&bucket)
        } else {
            options.with_a_majority(&bucket)
        }
    }

    /// The text of an event whose key was read. `None` if it would tell the client nothing.
    pub(super) async fn text(&mut self, event: &Arc<WatchEvent>, objects: &Objects) -> Option<Bytes> {
        if self.was_sent(event) {
            return None;
        }
        let read = objects.get(&event.key)?;
        let (object, extra) = match read {
            Ok((object, _)) => (object, self.values.map_or(Extra::Nothing, Extra::Values)),
            Err(problem) => (&event.object, Extra::Error(problem, &self.request_id)),
        };
        let conflict = self.state.service().bucket(&self.bucket).conflict;
        if event.expired_us.is_some_and(|at_us| !has_expired(&event.object, object, at_us, conflict)) {
            return None;
        }
        self.ahead.remove(&event.key);
        if event.expired_us.is_none() && !event.object.context.covers(&object.context) && self.ahead.len() < AHEAD_MAX {
            self.ahead.insert(event.key.clone(), object.context.clone());
        }
        if let Extra::Values(spelling) = extra
            && object.values_bytes() > LARGE_JSON_BYTES
        {
            let (state, bucket, event, object) =
                (self.state.clone(), self.bucket.clone(), event.clone(), object.clone());
            let bytes = object.values_bytes();
            let text = aside(bytes, move || text::change(&state, &bucket, &event, &object, &Extra::Values(spelling)));
            return Some(match read {
                // Otherwise each slow watcher would keep a copy of the siblings.
                Ok((_, Permit::Reserved(memory))) => Permit::Reserved(memory.clone()).attach(text.await),
                _ => text.await,
            });
        }
        Some(text::change(&self.state, &self.bucket, event, object, &extra))
    }

    /// Forgets the keys of these events unless further writes of them were sent.
    pub(super) fn note_passed(&mut self, events: &[Arc<WatchEvent>]) {
        for event in events {
            if self.ahead.get(&event.key).is_some_and(|sent| event.object.context.covers(sent)) {
                self.ahead.remove(&event.key);
            }
        }
    }

    pub(super) fn was_sent(&self, event: &WatchEvent) -> bool {
        event.expired_us.is_none() && self.ahead.get(&event.key).is_some_and(|sent| sent.covers(&event.object.context))
    }
}

/// The writes of a key that replicas have reported. A read must find them, because kept entries do not come again,
/// and a read within a group may lack a majority.
fn reported_of(key: &str, events: &[Arc<WatchEvent>]) -> CausalContext {
    let mut all = CausalContext::default();
    events.iter().filter(|event| event.key == key).for_each(|event| all.join(&event.object.context));
    all
}

/// Whether readers lose a value at this time, as one replica has `reported`.
fn has_expired(reported: &Object, read: &Object, at_us: u64, conflict: Conflict) -> bool {
    let was_shown = reported.etag(at_us.saturating_sub(1), conflict) != reported.etag(at_us, conflict);
    let is_still_there = read.siblings.iter().any(|sibling| sibling.metadata.expires_us == at_us);
    let was_reaped = !read.context.covers(&reported.context) && read.shown(at_us, conflict).next().is_none();
    was_shown && (is_still_there || was_reaped)
}

#[cfg(test)]
mod tests {
    use rondo_storage::versions::{ActorId, Dot, Metadata};

    use super::*;

    fn written(
        mut object: Object,
        seen: &CausalContext,
        counter: u64,
        value: Option<&'static str>,
        expires_us: u64,
    ) -> Object {
        let (dot, metadata) =
            (Dot { actor: ActorId(counter), counter }, Metadata { expires_us, ..Metadata::default() });
        object.update(seen, Sibling { dot, value: value.map(Bytes::from), metadata });
        object
    }

    #[test]
    fn a_replica_that_has_missed_a_write_reports_no_expiry() {
        let nothing = CausalContext::default();
        let old = written(Object::default(), &nothing, 1, Some("old"), 10);
        let later = |value, expires_us| written(old.clone(), &old.context, 2, value, expires_us);
        let beside = written(old.clone(), &nothing, 2, Some("sibling"), 0);
        let reads = [old.clone(), Object::default(), beside.clone(), later(Some("new"), 20), later(None, 0)];
        assert_eq!(
            reads.map(|read| has_expired(&old, &read, 10, Conflict::Siblings)),
            [true, true, true, false, false]
        );
        assert!(!has_expired(&beside, &beside, 10, Conflict::Lww), "no reader got the value");
    }
}
