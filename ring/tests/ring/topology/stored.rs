//! Topologies that are stored and read back, and those that are refused.

use rondo_ring::topology::{Change, TopologyFacts};
use rondo_ring::{Epoch, Topology};
use serde_json::{Value, json};

use super::{all_done, cluster, member};
use crate::common::node;

/// A topology in which partitions move.
fn moving() -> Topology {
    let start = cluster(3, 8);
    start.advance(&TopologyFacts { changes: vec![Change::Join(member(3, "here"))], ..all_done(&start) }).unwrap()
}

/// The error message for a damaged copy.
fn refusal(damage: impl Fn(&mut Value)) -> String {
    let mut value = serde_json::to_value(moving()).unwrap();
    damage(&mut value);
    serde_json::from_value::<Topology>(value).expect_err("damaged").to_string()
}

#[test]
fn an_epoch_orders_recoveries_before_versions() {
    let epoch = |recovery, version| Epoch::new(recovery, version).unwrap();
    assert_eq!(epoch(0, 1), Epoch(1));
    assert!(epoch(1, 1) > epoch(0, 1 << 47) && epoch(1, 2) > epoch(1, 1));
    let last = epoch(u16::MAX, (1 << 48) - 1);
    assert_eq!((last.recovery(), last.version(), last), (u16::MAX, (1 << 48) - 1, Epoch(u64::MAX)));
    assert_eq!((last.next_version(), last.next_recovery()), (None, None));
    assert_eq!((epoch(2, 7).next_version(), epoch(2, 7).next_recovery()), (Some(epoch(2, 8)), Some(epoch(3, 8))));
    assert_eq!((Epoch::new(0, 0), Epoch::new(0, 1 << 48)), (None, None));
}

#[test]
fn damaged_topologies_are_refused_with_the_reason() {
    assert_eq!(serde_json::from_value::<Topology>(serde_json::to_value(moving()).unwrap()).unwrap(), moving());
    assert_eq!(refusal(|v| v["epoch"] = json!(1_u64 << 48)), "epoch 281474976710656 is not possible here");
    assert_eq!(refusal(|v| v["since"][3] = json!(0)), "epoch 0 is not possible here");
    assert_eq!(refusal(|v| v["since"][3] = json!(9)), "epoch 9 is not possible here");
    let voters = "the voters are not 1, 3 or 5 different members that stay, in order of their ids";
    assert_eq!(refusal(|v| v["voters"] = json!([])), voters);
    assert_eq!(refusal(|v| v["voters"] = json!([node(77)])), voters);
    assert_eq!(refusal(|v| v["voters"][0] = v["voters"][1].clone()), voters);
    let names = "is empty, longer than 255 bytes, or used twice";
    assert!(refusal(|v| v["members"][0]["name"] = v["members"][1]["name"].clone()).ends_with(names));
    assert!(refusal(|v| v["members"][0]["name"] = json!("")).ends_with(names));
    let partitions = "the parts of the topology have different numbers of partitions";
    assert_eq!(refusal(|v| v["phases"] = json!([])), partitions);
    assert_eq!(refusal(|v| v["since"] = json!([1])), partitions);
    assert_eq!(refusal(|v| v["next"] = Value::Null), partitions);
    assert!(refusal(|v| drop(v["members"].as_array_mut().unwrap().remove(0))).contains("voters"));
    assert!(refusal(|v| v["members"][2]["weight"] = json!(0)).starts_with("weight 0 of node "));
    assert!(refusal(|v| v["members"].as_array_mut().unwrap().reverse()).starts_with("the members are not in order"));
    let staying = refusal(|v| {
        v["next"] = v["current"].clone();
        v["phases"] = json!(vec!["New"; 8]);
    });
    assert_eq!(staying, "partition 0 has begun to move, but its owners stay the same");
}

#[test]
fn replicas_must_be_members() {
    let foreign = cluster(4, 8);
    let mut value = serde_json::to_value(cluster(3, 8)).unwrap();
    value["current"] = serde_json::to_value(foreign.current().as_ref()).unwrap();
    let text = serde_json::from_value::<Topology>(value).unwrap_err().to_string();
    assert!(text.starts_with(&format!("node {} owns partition ", node(3))), "{text}");
}
