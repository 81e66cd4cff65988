//! X7: a page names the keys that have left it, or says that it cannot.

use std::sync::{OnceLock, Weak};
use std::time::Duration;

use rondo_storage::engine::Durability;
use rondo_storage::store::DepartedKeys;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn indexed(engine: Arc<dyn Engine>) -> (Arc<TestClock>, Store) {
    let clock = TestClock::at(NOW_US);
    let store = store_on(engine, clock.clone(), 1);
    want(&store);
    finish(&store);
    (clock, store)
}

fn looking_back(time: Duration) -> Search {
    Search { look_back: Some(time), ..Search::new(fields(), &[], &Range::Between(None, None)) }
}

fn departed(store: &Store, look_back: Duration) -> DepartedKeys {
    page(store, looking_back(look_back)).departed.unwrap()
}

/// Moves the key `0009` to the front as soon as the first entries of the index have been read.
struct Overtaking(MemoryEngine, OnceLock<Weak<Store>>);

impl Hooks for Overtaking {
    fn inner(&self) -> &dyn Engine {
        &self.0
    }

    fn on_scan(&self, _: Keyspace, _: Option<usize>) {
        if let Some(store) = self.1.get().and_then(Weak::upgrade) {
            set(&store, 9, "a");
        }
    }
}

#[test]
fn a_page_names_a_key_that_moves_to_its_beginning_while_it_is_read() {
    let engine = Arc::new(Overtaking(MemoryEngine::new(), OnceLock::new()));
    let store = Arc::new(indexed(hooked(engine.clone())).1);
    (0..10).for_each(|number| set(&store, number, "m"));

    engine.1.set(Arc::downgrade(&store)).unwrap();
    let page = page(&store, looking_back(Duration::ZERO));
    assert_eq!(page.rows.len(), 9);
    assert_eq!(page.departed.unwrap().positions, ["tm\u{0}0009"]);
}

#[test]
fn a_page_names_only_recent_positions_of_keys_that_are_still_in_the_index() {
    let (clock, store) = indexed(Arc::new(MemoryEngine::new()));
    (0..3).for_each(|number| set(&store, number, "b"));
    set(&store, 0, "c");

    clock.pass(10 * SECOND);
    set(&store, 1, "c");
    set(&store, 1, "d");
    set(&store, 2, "c");
    write(&store, &key("0002"), delete());

    clock.pass(SECOND);
    assert_eq!(departed(&store, Duration::ZERO), DepartedKeys::default());
    let expected = DepartedKeys { positions: vec!["tb\u{0}0001".into()], looked_back: 2 * SECOND };
    assert_eq!(departed(&store, 2 * SECOND), expected);
    assert_eq!(departed(&store, 60 * SECOND).looked_back, 11 * SECOND, "the index is no older");
}

#[test]
fn a_replica_cannot_look_back_beyond_a_copy_or_beyond_its_memory() {
    let (clock, store) = indexed(Arc::new(MemoryEngine::new()));
    let elsewhere = write(&store_over(&Arc::new(MemoryEngine::new()), 2), &key("copied"), put("{}"));

    clock.pass(10 * SECOND);
    store.merge_copy(&key("copied"), &elsewhere.object, Durability::Fsync, Box::new(Result::unwrap)).unwrap();
    clock.pass(10 * SECOND);
    assert_eq!(departed(&store, 60 * SECOND).looked_back, 10 * SECOND);

    // Each write leaves half a megabyte of old entries.
    let long = Vec::from_iter((0..ENTRIES_MAX - 1).map(|number| format!("{number:0500}")));
    for last in 0..40 {
        write(&store, &key("busy"), put(&json!({ "status": ([&long[..], &[last.to_string()]].concat()) }).to_string()));
    }
    clock.pass(SECOND);
    assert_eq!(departed(&store, 60 * SECOND).looked_back, SECOND);
}
