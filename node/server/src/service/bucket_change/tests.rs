//! The rules of changes, on entries in memory.

use rondo_coordinator::Mode;
use rondo_gossip::catalogue::{Entries, Writes};
use rondo_storage::versions::Generation;
use serde_json::json;

use super::*;
use crate::catalogue::defaults::Defaults;

mod defaults;

#[derive(Default)]
struct Decided(BTreeMap<String, String>);

impl Entries for Decided {
    fn value(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    fn values(&self) -> Box<dyn Iterator<Item = (&str, &str)> + '_> {
        Box::new(self.0.iter().map(|(name, value)| (name.as_str(), value.as_str())))
    }

    fn are_decided(&self) -> bool {
        true
    }
}

impl Decided {
    fn edit<T>(&mut self, edit: impl FnOnce(&dyn Entries, &mut Writes) -> T) -> T {
        let mut writes = Writes::new();
        let result = edit(self, &mut writes);
        for (name, value) in writes {
            self.0.remove(&name);
            self.0.extend(value.map(|value| (name, value)));
        }
        result
    }

    fn fence(&mut self, id: u64) -> Option<u64> {
        self.edit(|entries, writes| change(&Value::Null).fence(bootstrapped().bucket(), id, entries, writes)).unwrap()
    }

    fn finish(&mut self, fields: &Value, fence: Option<u64>, content: Content) -> Result<ChangeStep, BucketError> {
        let found = Examination { bucket: Bucket::clone(bootstrapped().bucket()), fence, content };
        self.edit(|entries, writes| change(fields).finish(&found, entries, writes))
    }
}

fn bootstrapped() -> Arc<Defaults> {
    Arc::new(Defaults::bootstrapped(Bucket::default()))
}

fn change(fields: &Value) -> Change {
    Change {
        name: "b".into(),
        request: fields.as_object().cloned().into(),
        defaults: bootstrapped(),
        resized: None,
        now_us: 0,
        last_loss: 0,
    }
}

#[test]
fn a_reset_and_a_refused_change_leave_no_entry() {
    let mut entries = Decided::default();
    entries.finish(&json!({"ttl": 60}), None, Content::Unknown).unwrap();
    entries.finish(&Value::Null, None, Content::Unknown).unwrap();
    assert_eq!(entries.count(), 0);
    for content in [Content::Key("k".into()), Content::Unknown] {
        let fence = entries.fence(1);
        entries.finish(&json!({"mode": "linearizable"}), fence, content).unwrap_err();
        assert_eq!(entries.count(), 0);
    }
}

#[test]
fn a_bucket_counts_as_empty_only_while_the_same_fence_holds() {
    for fields in [json!({"mode": "linearizable"}), json!({"n": 1})] {
        let mut entries = Decided::default();
        let lifted = entries.fence(1);
        entries.edit(|entries, writes| change(&fields).lift(lifted, entries, writes));
        entries.fence(2);
        for fence in [None, lifted] {
            assert!(matches!(entries.finish(&fields, fence, Content::Empty), Ok(ChangeStep::ExamineAgain(_))));
        }
    }
}

#[test]
fn concurrent_changes_of_the_mode_begin_one_generation() {
    let mut entries = Decided::default();
    let fences = [entries.fence(1), entries.fence(2)];
    entries.finish(&json!({"ttl": 60}), None, Content::Unknown).unwrap();
    for (fence, content) in fences.into_iter().zip([Content::Empty, Content::Key("written since".into())]) {
        let Ok(ChangeStep::Done(bucket)) = entries.finish(&json!({"mode": "linearizable"}), fence, content) else {
            panic!()
        };
        assert_eq!(
            (bucket.mode, bucket.state.generation, bucket.state.fence),
            (Mode::Linearizable, Generation(5), None)
        );
        assert!(bucket.ttl.is_some());
    }
}

#[test]
fn changes_of_single_indexes_that_began_with_the_same_bucket_all_survive() {
    let mut entries = Decided::default();
    let mut finish = |request| {
        let found = Examination { bucket: Bucket::default(), fence: None, content: Content::Unknown };
        entries.edit(|entries, writes| Change { request, ..change(&Value::Null) }.finish(&found, entries, writes))
    };
    let add = |name: &str, pointer: &str| BucketRequest::AddIndex(name.into(), json!([pointer]).try_into().unwrap());
    for request in
        [add("a", "/a"), add("b", "/b"), add("c", "/c"), add("a", "/a"), BucketRequest::DropIndex("b".into())]
    {
        finish(request).unwrap();
    }
    assert!(matches!(finish(add("a", "/other")), Err(BucketError::IndexExists { .. })));
    assert!(matches!(finish(BucketRequest::DropIndex("b".into())), Err(BucketError::NoSuchIndex(_))));
    assert_eq!(json!(change(&Value::Null).current(&entries).indexes), json!({"a": ["/a"], "c": ["/c"]}));
}

#[test]
fn an_index_with_options_waits_for_the_upgrade() {
    let check = |index: Value, version| {
        let requests = [
            BucketRequest::AddIndex("a".into(), index.clone().try_into().unwrap()),
            json!({"indexes": {"a": index}}).as_object().cloned().into(),
        ];
        requests.map(|request| {
            check_known_to_all(&Change { request, ..change(&Value::Null) }, &Bucket::default(), version).is_ok()
        })
    };
    assert_eq!(check(json!(["/a"]), ClusterVersion::EXACT_WRITES), [true; 2]);
    assert_eq!(check(json!({"fields": ["/a"]}), ClusterVersion::EXACT_WRITES), [false; 2]);
    assert_eq!(check(json!({"fields": ["/a"]}), ClusterVersion::INDEX_OPTIONS), [true; 2]);
}

#[tokio::test]
async fn only_the_last_page_shows_that_a_bucket_is_empty() {
    let with_intent = Some(ListAnswer { locked: Some("pear".into()), ..ListAnswer::default() });
    for (last, content) in [
        (Some(ListAnswer::default()), Content::Empty),
        (None, Content::Unknown),
        (with_intent, Content::Key("pear".into())),
    ] {
        let page = |after: Option<String>| {
            let first = Some(ListAnswer { next: Some("expired".into()), ..ListAnswer::default() });
            std::future::ready(if after.is_none() { first } else { last.clone() })
        };
        assert_eq!(first_key(page).await, content);
    }
}
