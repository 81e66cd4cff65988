//! The receipts that a write leaves in its row.

use std::num::NonZeroU32;

use rondo_storage_versions::row::{self, Merged, Row, Sender};
use rondo_storage_versions::{Object, Series, StableContext};

use crate::rows::{Instance, SECOND, change, id_of_key};

/// V5, V13. If an owner dropped a receipt that the coordinator keeps, their digests would differ. The next read of the key would
/// take a further round trip, and a repair.
#[test]
fn the_other_owners_store_the_row_of_a_numbered_write_as_it_was_sent() {
    let (instance, stable) = (Instance::new(1, 0), StableContext::default());
    let mut held = Object::default();
    // Series 1 goes on only after series 2 has made the row forget answered requests.
    for (place, name) in (1..).zip([1, 2, 2, 2, 2, 2, 2, 2, 2, 1, 2]) {
        let mut write = change(Some("value"));
        write.metadata.write_id = id_of_key(place.into());
        write.attempt.series = Some(Series { name, number: NonZeroU32::new(place).unwrap() });
        let sent = row::apply(held.clone(), &write, &instance.facts(SECOND + u64::from(place), &stable)).unwrap().row;
        let merged = row::merge(Row::Found(held), sent.clone(), Sender::Any, &stable, None).unwrap();
        assert!(matches!(merged, Merged::Replaced { is_as_sent: true, .. }), "write {place}: {merged:?}");
        held = sent;
    }
}
