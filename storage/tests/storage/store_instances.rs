//! Contexts after hundreds of unclean stops. Each stop adds an instance to the context of every key that is written
//! again, and a client's token cannot hold them all (`docs/internals/versions.md#dotted-version-vectors`).

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

use std::sync::Arc;

use crate::store_support::*;
use rondo_storage::engine::MemoryEngine;
use rondo_storage::store::{Change, Store, StoreError};
use rondo_storage::versions::{CausalContext, ContextTokens};

/// The number of unclean stops of three nodes that are killed once a day for a hundred days.
const LIVES: u64 = 300;

/// The context that a client returns after it got this one as a token.
fn through_a_client(context: &CausalContext) -> CausalContext {
    let tokens = ContextTokens::new(b"a secret", 42);
    tokens.open(&key("a"), &tokens.seal(&key("a"), context)).unwrap()
}

/// After each stop a client that never reads makes one write, with the context of its previous write.
fn live(engine: &Arc<MemoryEngine>, mut seen: CausalContext) -> Store {
    for life in 1..=LIVES {
        let store = store_over(engine, 1_000 + life);
        seen = write(&store, &key("a"), after(&through_a_client(&seen), &life.to_string())).context;
    }
    store_over(engine, 9_999)
}

#[test]
fn a_client_that_has_read_all_versions_replaces_them_all() {
    let engine = Arc::new(MemoryEngine::new());
    write(&store_over(&engine, 1), &key("a"), sibling("old"));
    let store = live(&engine, CausalContext::default());
    let held = object(&store, &key("a"));
    assert_eq!((values_of(&held), held.context.actor_count() as u64), (vec!["300".into(), "old".into()], LIVES + 1));

    let one_too_many = Change { siblings_max: 1, ..sibling("x") };
    let StoreError::TooManySiblings { context: reported, .. } = refused(&store, &key("a"), one_too_many) else {
        panic!("another sibling was not refused");
    };
    for seen in [held.seen().into_owned(), reported] {
        let copy = store_over(&Arc::default(), 5);
        merge(&copy, &key("a"), &held.encode());
        assert_eq!(write(&copy, &key("a"), after(&through_a_client(&seen), "resolved")).siblings, 1);
    }
}

/// The token no longer covers an old version, which a replica that was absent still has.
#[test]
fn what_a_token_leaves_out_is_a_sibling_until_replicas_have_merged() {
    let (engine, away) = (Arc::new(MemoryEngine::new()), store_over(&Arc::default(), 7));
    let old = write(&store_over(&engine, 1), &key("a"), put("old"));
    merge(&away, &key("a"), &old.object);
    let store = live(&engine, old.context);
    assert_eq!(values(&store, &key("a")), ["300"]);
    let seen = through_a_client(&object(&store, &key("a")).seen());
    let written = write(&away, &key("a"), after(&seen, "new"));
    assert_eq!(values(&away, &key("a")), ["new", "old"]);
    merge(&store, &key("a"), &written.object);
    assert_eq!(values(&store, &key("a")), ["new"]);
    merge(&away, &key("a"), &object(&store, &key("a")).encode());
    assert_eq!(values(&away, &key("a")), ["new"]);
}
