//! What the table of properties decides, for every property.

use serde_json::json;

use super::*;

fn fields(value: Value) -> Map<String, Value> {
    value.as_object().unwrap().clone()
}

fn kind_fields(kind: BucketKind) -> Map<String, Value> {
    fields(match kind {
        BucketKind::Siblings => json!({"conflict": "siblings"}),
        BucketKind::Lww => json!({"conflict": "lww"}),
        BucketKind::Merge => json!({"conflict": "merge"}),
        BucketKind::Linearizable => json!({"mode": "linearizable"}),
    })
}

/// A bucket of this kind in which no property has its default, as far as the kind allows.
fn unusual(kind: BucketKind) -> Bucket {
    let mut examples = fields(json!({
        "n": 9, "r": 1, "w": "all", "quorum": "sloppy", "mode": "eventual", "conflict": "lww", "blind_put": "sibling",
        "conditions": "regional", "durability": "interval", "ttl": 60, "max_siblings": 7, "lease_reads": true,
        "limits": {"value_bytes": 9}, "quota": 1000, "keep_changes": 30, "indexes": {"mail": ["/mail"]}, "strict": true,
    }));
    for property in Property::ALL {
        assert!(examples.contains_key(property.name), "add an example of {}", property.name);
        if !property.applies_to(kind) {
            examples.remove(property.name);
        }
    }
    if kind == BucketKind::Linearizable {
        examples.remove("durability");
    }

    examples.extend(kind_fields(kind));
    Bucket::parse(&examples).unwrap()
}

#[test]
fn a_bucket_shows_the_properties_of_its_kind_and_reads_them_back() {
    for &kind in ALL {
        let bucket = unusual(kind);
        assert_eq!(bucket.kind(), kind);

        let shown = fields(json!(bucket));
        for property in Property::ALL {
            assert_eq!(shown.contains_key(property.name), property.applies_to(kind), "{} in {kind:?}", property.name);
        }
        assert_eq!(Bucket::parse(&shown).unwrap(), bucket);
    }
}

#[test]
fn a_conversion_keeps_every_property_that_both_kinds_have() {
    for &from in ALL {
        for &to in ALL {
            let before = unusual(from);
            let after = before.converted(&kind_fields(to)).unwrap();
            assert_eq!(after.kind(), to);
            assert_eq!(after.n, before.n);

            let lost: &[&str] = match (before.is_linearizable(), after.is_linearizable()) {
                (false, true) => &["r", "w", "quorum", "blind_put", "conditions", "durability", "max_siblings"],
                (true, false) => &["lease_reads"],
                _ => &[],
            };
            assert_eq!(before.lost_by_conversion(&after), lost, "{from:?} to {to:?}");
        }
    }
}

#[test]
fn a_conversion_sets_only_the_kind_and_n() {
    let before = unusual(BucketKind::Linearizable);
    let after = before.converted(&fields(json!({"n": 5}))).unwrap();
    assert_eq!(after, Bucket { n: ReplicationFactor::new(5).unwrap(), ..before.clone() });

    let refused = |value| before.converted(&fields(value)).unwrap_err().remove(0);
    assert_eq!(refused(json!({"ttl": 5})).allowed, "only n, mode and conflict in a conversion");
    assert_eq!(refused(json!({"mode": "linearizable", "conflict": "merge"})).field, "conflict");
    assert!(refused(json!({"conflcit": "merge"})).allowed.starts_with("did you mean \"conflict\"?"));
}

#[test]
fn a_property_is_refused_until_every_member_knows_it() {
    let refused = |version| {
        let errors = unusual(BucketKind::Lww).refused_in(ClusterVersion(version), &Map::new());
        Vec::from_iter(errors.into_iter().map(|error| error.field))
    };
    assert_eq!(refused(7), ["n", "conditions", "quota", "keep_changes", "indexes", "strict"]);
    assert_eq!(refused(8), ["n", "quota", "strict"]);
    assert_eq!(refused(9), ["quota", "strict"]);
    assert!(refused(ClusterVersion::HIGHEST.0).is_empty());
    assert!(Bucket::default().refused_in(ClusterVersion::LOWEST, &Map::new()).is_empty());
}

#[test]
fn a_restore_of_registers_keeps_what_the_bucket_has_set() {
    let defaults = Bucket::default();
    let saved = unusual(BucketKind::Linearizable);
    let own = Bucket::parse(&fields(json!({"w": 1, "durability": "interval", "ttl": 5, "quota": 7}))).unwrap();
    assert_eq!(saved.restored_over(&own, &defaults), saved.changed(&fields(json!({"ttl": 5, "quota": 7}))).unwrap());

    let saved = Bucket::parse(&kind_fields(BucketKind::Linearizable)).unwrap();
    let own = unusual(BucketKind::Siblings);
    assert_eq!(saved.restored_over(&own, &defaults), own.converted(&kind_fields(BucketKind::Linearizable)).unwrap());
}
