//! The JSON of bucket properties, and their errors.

use super::*;
use serde_json::json;

fn fields(value: Value) -> Map<String, Value> {
    value.as_object().unwrap().clone()
}

#[test]
fn the_defaults_have_the_public_shape() {
    let shown = serde_json::to_value(Bucket::default()).unwrap();
    let public = json!({"n":3,"r":"quorum","w":"quorum","quorum":"strict","mode":"eventual","conflict":"siblings",
        "blind_put":"overwrite","durability":"fsync","ttl":null,"max_siblings":100});
    assert_eq!(shown, public);
    assert_eq!(serde_json::from_value::<Bucket>(public).unwrap(), Bucket::default());
    let mut names: Vec<_> = shown.as_object().unwrap().keys().map(String::as_str).collect();
    let mut known = Bucket::FIELDS.to_vec();
    let unshown = ["conditions", "lease_reads", "limits", "quota", "keep_changes", "indexes", "strict"];
    known.retain(|field| !unshown.contains(field));
    names.sort_unstable();
    known.sort_unstable();
    assert_eq!(names, known);
}

#[test]
fn any_of_the_fields_may_be_set() {
    let set = fields(json!({"n":5,"r":1,"w":"each-quorum","blind_put":"sibling","durability":"interval",
        "ttl":"15m","conditions":"regional","conflict":"lww","quorum":"sloppy","max_siblings":3,"limits":{"value_bytes":9}}));
    let bucket = Bucket::parse(&set).unwrap();
    let shown = serde_json::to_value(&bucket).unwrap();
    assert_eq!((&shown["ttl"], &shown["conflict"], &shown["quorum"]), (&json!(900), &json!("lww"), &json!("sloppy")));
    assert_eq!(bucket.changed(&fields(json!({"ttl":null}))).unwrap().ttl, None);
    assert_eq!(bucket.changed(&fields(json!({"ttl":60}))).unwrap().ttl, Ttl::new(60).ok());
    assert_eq!((bucket.n.get(), bucket.r, bucket.w), (5, ConsistencyLevel::Count(1), ConsistencyLevel::EachQuorum));
    assert_eq!((bucket.blind_put, bucket.durability), (BlindPut::Sibling, Durability::Interval));
    assert_eq!(bucket.changed(&fields(json!({"r":"all"}))).unwrap().n.get(), 5);
    assert_eq!(serde_json::from_value::<Bucket>(serde_json::to_value(&bucket).unwrap()).unwrap(), bucket);
}

#[test]
fn every_bad_field_is_named_with_what_is_allowed() {
    let bad = fields(json!({"n":10,"r":"each-quorum","w":0,"quorum":"loose","mode":"strong",
        "conflict":"last","blind_put":1,"durability":"none","ttl":"1y","max_siblings":0,"blindput":1,"zzzzzz":1}));
    let errors = Bucket::parse(&bad).unwrap_err();
    assert_eq!(errors.len(), bad.len());
    let allowed = |field: &str| errors.iter().find(|e| e.field == field).unwrap().allowed.clone();
    assert_eq!(allowed("n"), "1 to 9");
    assert_eq!(allowed("quorum"), "\"strict\", \"sloppy\"");
    assert_eq!(allowed("mode"), "\"eventual\", \"linearizable\"");
    assert!(allowed("ttl").contains("315360000") && allowed("ttl").contains("7d") && allowed("ttl").contains("null"));
    for ttl in [json!(0), json!(-1), json!(1.5), json!("0s"), json!(315_360_001), json!(true)] {
        assert!(Bucket::parse(&fields(json!({ "ttl": ttl }))).is_err(), "{ttl}");
    }
    assert!(allowed("blindput").contains("did you mean \"blind_put\"?"));
    assert!(!allowed("zzzzzz").contains("did you mean"));
    for (sent, meant) in [("W", Some("w")), ("TTL", Some("ttl")), ("Blind-Put", Some("blind_put")), ("x", None)] {
        let suggested = meant.map(|meant| format!("did you mean {meant:?}? ")).unwrap_or_default();
        let expected = format!("{suggested}The fields are {}", Bucket::FIELDS.join(", "));
        assert_eq!(describe_known_fields(sent), expected, "{sent}");
    }
    assert!(!allowed("r").contains("each-quorum"));
}

#[test]
fn a_guess_at_the_kind_gets_the_properties_that_choose_it() {
    for sent in ["kind", "Type", "consistency"] {
        let errors = Bucket::parse(&fields(json!({ sent: "merge" }))).unwrap_err();
        assert!(errors[0].allowed.contains("mode=linearizable or conflict=merge"), "{sent}");
    }
}

#[test]
fn a_whole_number_may_be_written_with_a_fraction() {
    let bucket = Bucket::parse(&fields(json!({"n":5.0,"w":4.0,"max_siblings":7.0,"ttl":60.0}))).unwrap();
    assert_eq!((bucket.n.get(), bucket.w, bucket.max_siblings), (5, ConsistencyLevel::Count(4), 7));
    assert_eq!(bucket.ttl, Ttl::new(60).ok());
    let errors = Bucket::parse(&fields(json!({"n":2.5,"r":-1.0,"max_siblings":1e30}))).unwrap_err();
    assert_eq!(errors.len(), 3);
}

#[test]
fn a_linearizable_bucket_has_no_quorums_and_no_siblings() {
    let set = fields(json!({"mode":"linearizable","n":5,"ttl":60}));
    let bucket = Bucket::parse(&fields(json!({"w":1,"conflict":"lww"}))).unwrap().changed(&set).unwrap();
    let shown = serde_json::to_value(&bucket).unwrap();
    assert_eq!(shown, json!({"n":5,"mode":"linearizable","durability":"fsync","ttl":60,"lease_reads":false}));
    assert_eq!(Bucket::parse(&fields(shown)).unwrap(), bucket);
    let bad = fields(json!({"r":1,"blind_put":"sibling","durability":"interval","n":3}));
    let errors = bucket.changed(&bad).unwrap_err();
    assert_eq!(errors.iter().map(|error| &*error.field).collect::<Vec<_>>(), ["n", "durability", "r", "blind_put"]);
    let leased = bucket.changed(&fields(json!({"lease_reads":true}))).unwrap();
    assert!(leased.lease_reads && Bucket::parse(&fields(json!({"lease_reads":true}))).is_err());
    let eventual = leased.changed(&fields(json!({"mode":"eventual","r":1,"n":3}))).unwrap();
    assert!(!eventual.lease_reads);
    assert_eq!(eventual.changed(&fields(json!({"mode":"linearizable"}))).unwrap().n, eventual.n);
    assert_eq!(eventual.changed(&fields(json!({"mode":"linearizable","n":5}))).unwrap().n, bucket.n);
}

#[test]
fn r_and_w_are_held_to_the_n_that_results() {
    let errors = Bucket::parse(&fields(json!({"n":2,"w":3}))).unwrap_err();
    assert_eq!((errors.len(), errors[0].field.as_str()), (1, "w"));
    let three = Bucket::parse(&fields(json!({"r":3}))).unwrap();
    let errors = three.changed(&fields(json!({"n":2}))).unwrap_err();
    assert_eq!((errors.len(), errors[0].field.as_str()), (1, "r"), "an old value can become invalid");
}
