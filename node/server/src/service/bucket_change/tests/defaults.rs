//! Which buckets follow the defaults, and which replicas they have meanwhile.

use rondo_ring::{FirstN, ReplicaSlots, ReplicationFactor};

use super::*;
use crate::catalogue::buckets::read_entry;

fn n(n: u8) -> ReplicationFactor {
    ReplicationFactor::new(n).unwrap()
}

fn spread() -> Value {
    json!({"n": 6, "r": "local-quorum", "w": "local-quorum"})
}

impl Decided {
    fn set_defaults(&mut self, fields: &Value) {
        let changed =
            bootstrapped().with_entries(self).changed(fields.as_object().unwrap(), &ReplicaSlots::default()).unwrap();
        self.edit(|_, writes| writes.push(changed.entry()));
    }

    fn bucket(&self) -> Bucket {
        let defaults = bootstrapped().with_entries(self);
        self.value("b").map_or(Bucket::clone(defaults.bucket()), |text| read_entry(text, &defaults).unwrap())
    }

    /// Changes the bucket as a node does. What it answers must be what the entry then says.
    fn set(&mut self, fields: &Value, content: Content) -> Result<Bucket, BucketError> {
        let (of, change) = (self.bucket(), change(fields));
        let is_fenced = content == Content::Empty
            && change.precondition(&of, &bootstrapped().with_entries(self))? != Precondition::Nothing;
        let fence = is_fenced.then(|| self.edit(|entries, writes| change.fence(&of, 1, entries, writes)).unwrap());
        let found = Examination { bucket: of, fence: fence.flatten(), content };
        let step = self.edit(|entries, writes| change.finish(&found, entries, writes))?;
        assert_eq!(step, ChangeStep::Done(self.bucket()));
        Ok(self.bucket())
    }

    fn shown(&self) -> String {
        let Bucket { n, r, w, .. } = self.bucket();
        format!("{} {r} {w}", n.get())
    }
}

#[test]
fn a_bucket_follows_in_what_it_has_not_set() {
    for (fields, shown) in [
        (json!({"ttl": 60}), "6 local-quorum local-quorum"),
        (json!({"conflict": "merge"}), "6 local-quorum local-quorum"),
        (json!({"n": 3}), "3 local-quorum local-quorum"),
        (json!({"n": 5}), "5 local-quorum local-quorum"),
        (json!({"w": "quorum"}), "6 quorum quorum"),
        (json!({"w": "all"}), "6 quorum all"),
        (json!({"r": 2, "w": 2}), "3 2 2"),
        (json!({"mode": "linearizable"}), "3 quorum quorum"),
    ] {
        let mut entries = Decided::default();
        let first = entries.set(&fields, Content::Empty).unwrap().first_n();
        entries.set_defaults(&spread());
        assert_eq!((entries.shown(), entries.bucket().first_n()), (shown.into(), first), "{fields}");
        let is_left_behind = first == FirstN::Default(n(3)) && entries.bucket().n == n(3);
        assert_eq!(entries.bucket().state.resized_from.is_some(), is_left_behind, "{fields}");
    }
}

#[test]
fn an_entry_of_an_earlier_release_has_set_what_differs_from_its_defaults() {
    let (default, own) = (FirstN::Default(n(3)), |first| FirstN::Own(n(first)));
    for (entry, shown, first) in [
        (json!({"n": 3, "r": "quorum", "w": "quorum", "ttl": 60}), "6 local-quorum local-quorum", default),
        (json!({"n": 3, "r": "one", "w": "quorum"}), "6 one quorum", default),
        (json!({"n": 3, "r": 2, "w": 2}), "3 2 2", default),
        (json!({"n": 5, "r": "quorum", "w": "quorum"}), "5 local-quorum local-quorum", own(5)),
        (json!({"n": 5, "r": "quorum", "w": "quorum", "resized_from": 3}), "5 local-quorum local-quorum", default),
        (json!({"resized_from": 1}), "6 local-quorum local-quorum", own(1)),
        (json!({"n": 3, "mode": "linearizable"}), "3 quorum quorum", own(3)),
    ] {
        let mut entries = Decided([("b".into(), entry.to_string())].into());
        entries.set_defaults(&spread());
        assert_eq!((entries.shown(), entries.bucket().first_n()), (shown.into(), first), "{entry}");
    }
}

/// T9: nothing but a resize gives a bucket with data other replicas.
#[test]
fn the_first_n_of_a_bucket_with_data_never_changes() {
    let changes =
        [json!({"n": 3}), json!({"n": 6}), json!({"n": null}), json!({"w": 2}), json!({"ttl": 9}), Value::Null];
    let steps = changes.len() + 2;
    for (start, mut order) in changes.iter().flat_map(|start| (0..steps.pow(3)).map(move |order| (start, order))) {
        let mut entries = Decided::default();
        entries.set(start, Content::Empty).unwrap();
        let first = entries.bucket().first_n();
        for _ in 0..3 {
            match changes.get(order % steps) {
                Some(fields) => drop(entries.set(fields, Content::Unknown)),
                None => entries.set_defaults(&json!({"n": 3 + 3 * (order % 2)})),
            }
            let (bucket, default_n) = (entries.bucket(), bootstrapped().with_entries(&entries).bucket().n);
            let unnamed = if first == FirstN::Default(n(3)) { default_n } else { first.n() };
            assert_eq!(bucket.first_n(), first, "{:?}", entries.0);
            assert!(bucket.n == unnamed || bucket.state.resized_from.is_some(), "{:?}", entries.0);
            order /= steps;
        }
    }
}

#[test]
fn an_empty_bucket_parts_from_a_changed_default_at_once_and_can_follow_it_again() {
    let mut entries = Decided::default();
    entries.set_defaults(&spread());
    assert_eq!(entries.set(&json!({"n": 3, "w": 2}), Content::Empty).unwrap().first_n(), FirstN::Own(n(3)));
    assert!(matches!(entries.set(&json!({"n": null}), Content::Empty), Err(BucketError::Refused(_))));
    let following = entries.set(&json!({"n": null, "w": null}), Content::Empty).unwrap();
    assert_eq!((following.first_n(), following.state.resized_from), (FirstN::Default(n(3)), None));
    assert_eq!(entries.shown(), "6 local-quorum local-quorum");
    assert_eq!(entries.set(&json!({"mode": "linearizable"}), Content::Empty).unwrap().first_n(), FirstN::Own(n(6)));
}

#[test]
fn registers_wait_until_the_topology_names_their_bucket() {
    let mut entries = Decided::default();
    entries.set(&json!({"n": 3}), Content::Empty).unwrap();
    entries.set_defaults(&spread());
    let refused = entries.set(&json!({"mode": "linearizable"}), Content::Empty);
    assert!(matches!(refused, Err(BucketError::Resized { .. })), "{refused:?}");
}

#[test]
fn default_numbers_meet_in_a_bucket_with_another_n() {
    let mut entries = Decided::default();
    entries.set_defaults(&json!({"r": 1, "w": 3}));
    assert_eq!(entries.shown(), "3 1 3");
    for own in [2, 5] {
        entries.set(&json!({"n": own}), Content::Empty).unwrap();
        assert_eq!(entries.shown(), format!("{own} 1 all"));
    }
}

#[test]
fn defaults_that_the_voters_have_forgotten_are_proposed_again() {
    let mut entries = Decided::default();
    entries.set_defaults(&spread());
    let amended = crate::catalogue::amendments::between(&entries, &Decided::default());
    assert_eq!(amended, [bootstrapped().with_entries(&entries).entry()]);
}
