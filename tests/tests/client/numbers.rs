//! Numbers that a double cannot hold pass through the commands and the library digit for digit.

use rondo_tests::rondo;
use serde_json::value::RawValue;

use super::{ok, shared};

const NUMBERS: [&str; 5] = ["1.123456789012345678", "25000000000000000001", "9.90", "1E+999", "-0.000"];

#[test]
fn commands_show_every_digit() {
    let (cluster, _) = shared();
    cluster[0].set_bucket("digits", &serde_json::json!({"blind_put": "sibling"})).expect(200);
    for (key, number) in NUMBERS.iter().enumerate() {
        let run = |line: &str| {
            rondo(line.replace('@', &key.to_string()).split(' ')).env("RONDO_ENDPOINT", cluster[0].url("")).run()
        };
        // The second write makes a sibling.
        for (name, of_get) in [("a", 0), ("b", 6)] {
            run(&format!("put digits/@ {{\"{name}\":\r\n[{number}]}} --w all --content-type application/json"))
                .expect(0);
            for (line, code) in [("get digits/@", of_get), ("inspect digits/@", 0), ("dump digits --prefix @", 0)] {
                for format in ["table", "json"] {
                    let output = run(&format!("{line} --output {format}")).expect(code);
                    let shown: String = (output.text() + &output.stderr).split_whitespace().collect();
                    assert!(shown.contains(&format!("[{number}]")), "{line} as {format} lacks {number}: {shown}");
                }
            }
        }
    }
}

#[test]
fn a_patch_stores_every_digit() {
    let (_cluster, db) = shared();
    let patch = RawValue::from_string(format!("{{\"n\":\n[{}]}}", NUMBERS.join(","))).unwrap();
    ok(db.patch("documents", "digits-alone", &patch));
    ok(db.batch([db.patch("documents", "digits-in-a-batch", &patch)])).remove(0).unwrap();
    for key in ["digits-alone", "digits-in-a-batch"] {
        assert_eq!(ok(db.get("documents", key)).text().unwrap().unwrap(), patch.get().replace('\n', ""));
    }
}
