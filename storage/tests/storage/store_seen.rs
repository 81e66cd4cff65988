//! Disk reports between two nodes, and what they reveal after a disk was restored to an older state
//! (`docs/internals/versions.md#storage-instances`).

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

use std::sync::Arc;

use crate::store_support::*;
use rondo_ring::{NodeId, Token};
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::engine::{Durability, MemoryEngine};
use rondo_storage::store::{Change, DiskRecord, StartVerdict, Store, StoredKey, assess_start};

const THIS: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);

/// Sends a disk report from one node to the other. Returns false if it reveals that the receiver's disk is an older
/// copy.
fn message((from, name): (&Store, NodeId), (to, of): (&Store, NodeId)) -> bool {
    to.peer_disks().on_report(name, &from.peer_disks().report_for(of))
}

/// A node and a peer that have reported to each other all that they remember.
fn acquainted(machine: &Machine) -> (Store, Store) {
    let (store, peer) = (machine.start(StartVerdict::Confirmed), store_over(&Arc::new(MemoryEngine::new()), 99));
    store.peer_disks().note_all_reported(PEER).unwrap();
    peer.peer_disks().note_all_reported(THIS).unwrap();
    assert!(message((&store, THIS), (&peer, PEER)));
    (store, peer)
}

fn asked(peer: &Store) -> DiskRecord {
    peer.peer_disks().record_of(THIS, Token(0), 1 << 20).unwrap()
}

/// Restores the engine to `snapshot` while the rest of the directory stays as it is, like a restored volume.
fn restored(machine: &Machine, store: Store, snapshot: &MemoryEngine) -> Store {
    machine.crash(store, CrashLoss::Process);
    *machine.engine.lock() = Arc::new(snapshot.snapshot());
    // The current mark would reveal the restored engine. In a copy of the whole directory the mark is older too.
    std::fs::remove_file(machine.dir.path().join("data/mark")).unwrap();
    std::fs::copy(machine.dir.path().join("mark"), machine.dir.path().join("data/mark")).unwrap();
    machine.open()
}

fn snapshot(machine: &Machine) -> MemoryEngine {
    std::fs::copy(machine.dir.path().join("data/mark"), machine.dir.path().join("mark")).unwrap();
    machine.engine.lock().snapshot()
}

#[test]
fn an_acknowledgement_says_that_the_write_is_on_disk() {
    for between in [Durability::Fsync, Durability::Interval] {
        let machine = Machine::new();
        let (store, peer) = acquainted(&machine);
        write(&store, &key("a"), put("old"));
        let old = snapshot(&machine);
        write(&store, &key("b"), Change { durability: between, ..put("beside") });
        let newest = write(&peer, &key("a"), put("newest"));
        merge(&store, &key("a"), &newest.object);
        // The acknowledgement carries a disk report.
        assert!(message((&store, THIS), (&peer, PEER)));
        assert_eq!(asked(&peer).rows, []);

        let store = restored(&machine, store, &old);
        let verdict = assess_start(&store.directory().unwrap().starts(), [asked(&peer).reported]);
        assert!(matches!(verdict, StartVerdict::Stale { .. }), "{verdict:?}");
    }
}

/// Both nodes have acknowledged the write, and the client has its response. The peer does not know that the write is on
/// the coordinator's disk, because it was sent before that. It therefore keeps the write to give it back.
#[test]
fn a_coordinators_last_write_is_remembered_until_it_is_called_durable() {
    let machine = Machine::new();
    let (store, peer) = acquainted(&machine);
    write(&store, &key("a"), put("old"));
    let old = snapshot(&machine);
    let last = write(&store, &key("a"), put("last"));
    assert!(message((&store, THIS), (&peer, PEER)));
    peer.peer_disks().note_write(THIS, &key("a"));
    merge(&peer, &key("a"), &last.object);

    let remembered = asked(&peer);
    assert_eq!(remembered.rows, [(key("a").row().to_vec().into(), last.object.clone())]);
    // After another write, the next message reports the write as durable.
    write(&store, &key("b"), put("later"));
    assert!(message((&store, THIS), (&peer, PEER)));
    assert_eq!(asked(&peer).rows, []);
    let store = restored(&machine, store, &old);
    let verdict = assess_start(&store.directory().unwrap().starts(), [asked(&peer).reported]);
    assert!(matches!(verdict, StartVerdict::Stale { .. }), "{verdict:?}");
}

#[test]
fn a_plain_crash_is_no_older_copy() {
    for loss in [CrashLoss::Process, CrashLoss::Power] {
        let machine = Machine::new();
        let (store, peer) = acquainted(&machine);
        for n in 0..10 {
            let durability = if n % 3 == 0 { Durability::Fsync } else { Durability::Interval };
            write(&store, &key("a"), Change { durability, ..put("v") });
            assert!(message((&store, THIS), (&peer, PEER)));
        }
        machine.crash(store, loss);
        let store = machine.open();
        let verdict = assess_start(&store.directory().unwrap().starts(), [asked(&peer).reported]);
        assert_eq!(verdict, StartVerdict::Confirmed, "{loss:?}");
    }
}

/// No peer could be asked when the node started.
#[test]
fn an_older_copy_is_found_out_with_the_first_message_of_one_who_knows_better() {
    let machine = Machine::new();
    let (store, peer) = acquainted(&machine);
    write(&store, &key("a"), put("old"));
    let old = snapshot(&machine);
    write(&store, &key("a"), put("new"));
    assert!(message((&store, THIS), (&peer, PEER)));

    let store = restored(&machine, store, &old);
    store.begin(StartVerdict::Unconfirmed, q(8)).unwrap();
    (0..5).for_each(|_| drop(write(&store, &key("b"), put("its numbers are ahead again"))));
    assert!(matches!(store.stored(&key("a")), StoredKey::Found(_)));
    assert!(message((&store, THIS), (&peer, PEER)), "this report must not replace what the peer remembers");
    assert!(!message((&peer, PEER), (&store, THIS)));
    assert!(matches!(store.stored(&key("a")), StoredKey::Unknown(_)));
    assert!(message((&peer, PEER), (&store, THIS)), "the same loss is reported only once");

    // `note_all_reported` records the loss, so the next start still distrusts all partitions.
    store.peer_disks().note_all_reported(PEER).unwrap();
    machine.crash(store, CrashLoss::Process);
    let store = machine.start(StartVerdict::Confirmed);
    assert_eq!(store.recovery().untrusted().len(), 8);
}

#[test]
fn what_is_remembered_outlives_the_process() {
    let machine = Machine::new();
    let (store, peer) = acquainted(&machine);
    assert!(message((&peer, PEER), (&store, THIS)));
    write(&peer, &key("a"), put("1"));
    assert!(message((&peer, PEER), (&store, THIS)));
    let seen = store.peer_disks().last_reported(PEER);
    assert!(seen.is_some_and(|seen| seen.durable > 0));
    store.tick();
    machine.crash(store, CrashLoss::Power);
    assert_eq!(machine.open().peer_disks().last_reported(PEER), seen);
}
