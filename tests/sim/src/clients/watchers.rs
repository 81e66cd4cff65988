//! Clients that watch a bucket. One whose node dies goes on at another node.

use std::sync::Arc;
use std::time::Duration;

use rondo_ring::KeyGroup;
use rondo_server::WatchEvent;
use rondo_storage::Key;
use rondo_storage::versions::Object;
use std::collections::BTreeMap;

use crate::exclusions;
use crate::history::{At, WriteRecord};
use crate::plan::groups::watched_prefix;
use crate::world::World;
use crate::world::machine::Machine;

/// Name of the invariant.
pub const NAME: &str = "a watcher learns of writes, and of nothing else";

/// A subscription at one process.
pub(crate) struct Watcher {
    machine: Arc<Machine>,
    bucket: &'static str,
    began: At,
    /// When it was last told that writes may be missing.
    gap: Option<At>,
    /// All that was reported of each key.
    seen: BTreeMap<Key, Object>,
}

impl World {
    /// Subscribes, whenever the bucket has no watcher while the clients are at work.
    pub(crate) fn watch(&mut self, bucket: &'static str) {
        if self.clients_are_stopped() {
            return;
        }
        self.after(Duration::from_secs(3), move |world| world.watch(bucket));
        let is_watched = self.watchers.iter().any(|watcher| watcher.bucket == bucket && watcher.machine.is_alive());
        let Some(node) = self.any_answering().filter(|_| !is_watched) else { return };
        let machine = self.process(node).machine.clone();
        self.ask(
            node,
            move |service| async move {
                match KeyGroup::of_prefix(bucket, watched_prefix(bucket)) {
                    Some(group) => service.watches().subscribe_to_group(bucket, group.token()).await,
                    None => service.watches().subscribe(bucket).await,
                }
            },
            move |world, subscribed| {
                let (Ok(mut subscription), index) = (subscribed, world.watchers.len()) else { return };
                let (began, seen) = (world.now, BTreeMap::new());
                world.watchers.push(Watcher { machine: machine.clone(), bucket, began, gap: None, seen });
                let here = machine.clone();
                let reading = async move {
                    while let Ok(event) = subscription.next().await {
                        here.emit(move |world| world.on_watch_event(index, &event));
                    }
                };
                machine.call(reading, |_, ()| ());
            },
        );
    }

    fn on_watch_event(&mut self, index: usize, event: &WatchEvent) {
        let watcher = &mut self.watchers[index];
        let Ok(key) = Key::new(watcher.bucket, &event.key) else {
            watcher.gap = Some(self.now);
            return self.history.count("gaps in watches");
        };
        self.history.count("events of watches");
        let of_key = self.history.key(&key);
        let is_written = |dot: &_| of_key.dots.get(dot).is_some_and(|label| !of_key.not_applied.contains(label));
        let strange = event.object.dots().find(|dot| !is_written(dot));
        if let Some(dot) = strange {
            self.history.violated(NAME, self.now, format!("{key:?}: no client has written {dot:?}"));
        }
        watcher.seen.entry(key).or_default().merge(event.object.clone());
    }

    /// Waits for the events of the last writes, and checks those of all.
    pub(crate) async fn judge_watchers(&mut self, last: At, patience: Duration) {
        let has_all =
            |world: &Self| world.is_answered() && world.unwatched().iter().all(|(_, write)| write.began < last);
        self.run_until(patience, has_all).await;
        let missed = self.unwatched().into_iter().filter(|(watcher, write)| {
            !exclusions::WATCH_GAP.applies_if(write.began < last && watcher.gap >= Some(write.began))
                && !self.history.may_be_lost(write)
        });
        let missed: Vec<_> = missed.map(|(_, write)| format!("no event for {write:?}")).collect();
        self.violated(NAME, missed);
    }

    /// The acknowledged writes during a watch that the watcher has not learnt of.
    fn unwatched(&self) -> Vec<(&Watcher, &WriteRecord)> {
        let mut missed = Vec::new();
        for watcher in self.watchers.iter().filter(|watcher| watcher.machine.is_alive()) {
            let is_watched =
                |key: &Key| key.bucket() == watcher.bucket && key.key().starts_with(watched_prefix(watcher.bucket));
            for (key, of_key) in self.history.keys.iter().filter(|(key, _)| is_watched(key)) {
                let seen = watcher.seen.get(key).cloned().unwrap_or_default();
                let writes = of_key.acknowledged.iter().filter(|write| write.write.began > watcher.began);
                let unknown = writes.filter(|write| !of_key.is_known(&seen, write.dot));
                missed.extend(unknown.map(|write| (watcher, &write.write)));
            }
        }
        missed
    }
}
