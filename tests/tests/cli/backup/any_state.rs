//! Whatever state requests produce comes back equal, in a cluster of any size.

use rondo_ring::Random;
use rondo_tests::{Cluster, Node, request};
use serde_json::{Value, json};

use super::{backup, dump, restore, small};

const BUCKETS: [&str; 6] = ["a", "b", "c", "D.d_-", "e", "rondo.late-writes"];
const KEYS: [&str; 6] = ["k", "k/", "a b+%2F?#", "\"\\\n\u{1}", "\u{feff}é😀", " "];
const VALUES: [&[u8]; 7] = [b"", b"7", b"null", b" {\n}", br#"{"x":1.10,"x":"\u00e9"}"#, b"\xff\0", &[0; 3_000]];
const HEADERS: [(&str, &[&str]); 5] = [
    ("Content-Type", &["application/json", "text/plain; a=\"é\"", "application/x-www-form-urlencoded"]),
    ("Content-Encoding", &["gzip", "identity"]),
    ("Rondo-Meta-A", &["", "1"]),
    ("Rondo-Meta-A", &["é, \"2\""]),
    ("Rondo-Ttl", &["1d", "3650d"]),
];

#[test]
fn random_states_come_back_equal() {
    [2, 6].into_iter().for_each(check);
}

#[test]
#[ignore = "takes minutes"]
fn manual_many_random_states_come_back_equal() {
    (0..48).for_each(check);
}

fn check(seed: u64) {
    let (mut random, lost) = (Random::new(seed), small(1 + seed as usize % 3).start());
    let (node, folder) = (&lost[0], lost.directory().join("backups"));
    let kinds = json!([{"mode": "linearizable"}, {"blind_put": "sibling"}, {"conflict": "lww"}, {"n": 1}, {"n": 5}]);
    for (bucket, kind) in BUCKETS.iter().zip(kinds.as_array().unwrap()) {
        node.set_bucket(bucket, kind).expect(200);
    }
    // The last properties can refuse what the bucket holds, or need more nodes than there are.
    let first = json!([{"ttl": "9d"}, {"conflict": "lww"}, {"conflict": "siblings"}, {"blind_put": "sibling"},
        {"quorum": "sloppy"}, {"durability": "interval"}, {"lease_reads": true}, {"mode": "eventual"}]);
    let last = json!([{"max_siblings": 1}, {"limits": {"value_bytes": 1}}, {"limits": {"bytes_per_second": 1}},
        {"r": 3, "w": 3}, {"ttl": 1}, {"conflict": "lww"}]);
    for changes in [first, last] {
        (0..80).for_each(|_| write(node, &mut random));
        for bucket in BUCKETS.repeat(2) {
            node.set_bucket(bucket, random.pick(changes.as_array().unwrap()).unwrap()).expect_any(&[200, 400, 409]);
        }
        backup(&lost, &folder, &["--since", "latest"]).expect(0);
    }
    let new = small(1 + (seed as usize / 3) % 4).start();
    let arguments: &[&str] = random.pick(&[&[][..], &["--w", "all"], &["--w", "3"]]).unwrap();
    // The second restore meets the result of the first.
    for more in [&[][..], &["--overwrite-registers"]] {
        let restored = restore(&new, &folder, &[arguments, more].concat());
        assert!(!restored.stderr.contains("rondo:"), "seed {seed}: {restored:?}");
        restored.expect(0);
    }
    for bucket in BUCKETS {
        assert_eq!(state(&new, bucket), state(&lost, bucket), "seed {seed}, bucket {bucket}");
    }
}

fn write(node: &Node, random: &mut Random) {
    let (bucket, key) = (*random.pick(&BUCKETS).unwrap(), *random.pick(&KEYS).unwrap());
    let seen = node.object("GET", bucket, key).send().context();
    let concurrent = 1 + random.below(2);
    for _ in 0..concurrent {
        let write = match random.below(10) {
            0 => node.object("DELETE", bucket, key),
            1 if concurrent == 1 => node.object("PATCH", bucket, key).header("Rondo-Ttl", "2d"),
            2 if bucket == BUCKETS[0] && concurrent == 1 => request("POST", &node.url("/v1/kv/a/count?add=3")),
            _ => {
                let put = node.object("PUT", bucket, key).body(*random.pick(&VALUES).unwrap());
                HEADERS.iter().fold(put, |put, (name, values)| {
                    if random.chance(400) { put.header(name, random.pick(values).unwrap()) } else { put }
                })
            }
        };
        if concurrent > 1 { write.context(&seen) } else { write }.send().expect_any(&[200, 204, 404, 409, 412]);
    }
}

/// The properties and the content of a bucket. Removes the properties that would hinder the dump.
fn state(cluster: &Cluster, bucket: &str) -> (Value, Vec<Value>) {
    let properties = cluster[0].get(&format!("/v1/buckets/{bucket}")).expect(200).json();
    let open =
        if properties["mode"] == "eventual" { json!({"limits": null, "r": "all"}) } else { json!({"limits": null}) };
    cluster[0].set_bucket(bucket, &open).expect(200);
    (properties, dump(&cluster[0], bucket))
}
