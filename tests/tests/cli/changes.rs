//! `rondo add`, `rondo update`, `rondo follow` and `rondo watch --exec`.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use super::shell::{Machine, Shell};

#[test]
fn an_update_keeps_type_metadata_and_ttl() {
    let shell = Shell::shared();
    for bucket in ["settings", "eventual"] {
        shell.run(&format!("rondo put {bucket}/kept '[1]' --content-type application/json --ttl 1h --meta by=ann"));
        let stored = || {
            let answer = shell.cluster[0].object("GET", bucket, "kept").send().expect(200);
            let headers = ["Content-Type", "Rondo-Meta-By", "Rondo-Expires"];
            (answer.text(), headers.map(|name| answer.header(name).unwrap().to_owned()))
        };
        let (_, headers) = stored();
        shell.run(&format!("rondo update {bucket} kept -- sed s/1/2/"));
        for filter in ["sh -c 'echo half; exit 5'", "sh -c 'echo half; kill $$'", "true", "yes", "no-such-program"] {
            assert!(shell.fails(1, &format!("rondo update {bucket}/kept -- {filter}")).contains("nothing has changed"));
        }
        assert_eq!(stored(), ("[2]".into(), headers));
    }
    assert_eq!(shell.run("rondo update settings/kept --allow-empty -- true >/dev/null; rondo get settings/kept"), "");
    shell.fails(5, "rondo update settings/misspelt -- sed s/1/2/");
    // The value is larger than a pipe, and the second filter does not read it.
    shell.run("seq 200000 | rondo put settings/large && rondo update settings/large -- cat");
    assert_eq!(shell.run("rondo update settings/large -- head -1 >/dev/null; rondo get settings/large"), "1\n");
}

#[test]
fn no_update_is_lost() {
    let shell = Shell::shared();
    let line = "set -eu; for time in 1 2 3 4 5; do rondo update settings/list -- sh -c 'cat; echo $MACHINE'; done";
    let mut clients: Vec<Machine> = (0..3).map(|machine| shell.start(machine, line)).collect();
    clients.iter_mut().for_each(|client| client.ends_with(0));
    assert_eq!(shell.run("rondo get settings/list | sort | tr -d '\\n'"), "000001111122222");
}

#[test]
fn an_amount_is_a_whole_number() {
    let shell = Shell::shared();
    assert_eq!(shell.run("rondo add counters/n; rondo add counters n -3; rondo add counters/n +10"), "1\n-2\n8\n");
    for amount in ["1.5", "''", "99999999999999999999", "1 2"] {
        shell.fails(2, &format!("rondo add counters/n {amount}"));
    }
    assert!(shell.fails(1, "rondo add eventual/n").contains("linearizable"));
}

#[test]
fn a_file_keeps_the_last_value_and_ignores_other_keys() {
    let shell = Shell::shared();
    assert!(shell.fails(1, "rondo follow followed/k missing/file").contains("missing/file"));
    let _following = shell.start(0, "exec rondo follow followed/k file --exec 'cat file; false' --retries 0");
    shell.shows("errors-0", "has no value");
    assert!(!shell.path("file").exists());
    shell.run("rondo put followed/k2 other; rondo put followed/k one");
    shell.shows("errors-0", "exit status: 1");
    shell.run("rondo put followed/k one; : >errors-0; rondo del followed/k");
    shell.shows("errors-0", "has no value");
    shell.run(
        "context=$(rondo get followed/k 2>&1 | sed -n 's/^context: //p'); rondo put followed/k a --context $context
        until [ $(cat file) = a ]; do sleep 0.1; done; rondo put followed/k b --context $context",
    );
    shell.shows("errors-0", "2 values");
    shell.fails(6, "rondo update followed/k -- cat");
    assert_eq!(shell.file("file"), "a");
    shell.run("rondo put followed/k two");
    assert_eq!(shell.shows("output-0", "two"), "oneatwo");
}

#[test]
fn a_failed_reload_is_repeated_with_the_newest_value() {
    let shell = Shell::shared();
    shell.run("rondo put reloaded/k old");
    let line = "if [ -e ready ]; then echo uses $(cat); else echo rejects $(cat); false; fi";
    let _following = shell.start(0, &format!("exec rondo follow reloaded/k file --exec '{line}'"));
    shell.shows("output-0", "rejects old\nrejects old\n");
    shell.run("rondo put reloaded/k new");
    shell.shows("output-0", "rejects new\n");
    shell.run("touch ready");
    shell.shows("output-0", "uses new\n");
    shell.run("rondo put reloaded/k last");
    shell.shows("output-0", "rejects new\nuses new\nuses last\n");
}

#[test]
fn a_watch_runs_a_command_for_each_event() {
    let shell = Shell::shared();
    let line = r#"echo "$RONDO_EVENT $RONDO_BUCKET/$RONDO_KEY=$(cat)"; [ "$RONDO_EVENT" = put ]"#;
    let _watch = shell.start(0, &format!("exec rondo watch executed --exec '{line}'"));
    shell.run("until [ -s output-0 ]; do rondo put executed/first 1; done");
    shell.run("rondo put 'executed/a $(b); c' value");
    shell.shows("output-0", "put executed/a $(b); c=value\n");
    shell.run("rondo del executed/first");
    shell.shows("output-0", "delete executed/first=\n");
    shell.shows("errors-0", "exit status: 1");
    shell.run("rondo put executed/last 2");
    shell.shows("output-0", "put executed/last=2\n");
}

#[test]
fn a_document_changes_field_by_field() {
    let shell = Shell::shared();
    shell.run("rondo bucket set carts conflict=merge; echo 'buckets: {applied: {conflict: merge}}' | rondo apply -");
    for key in ["carts/c1", "applied/c1", "settings/c1"] {
        shell.run(&format!(r#"rondo put {key} '{{"tea":1,"jam":1}}' --content-type application/json"#));
        shell.run(&format!(r#"rondo patch {key} '{{"tea":null,"egg":6}}' && rondo update {key} -- sed s/6/7/"#));
        assert_eq!(shell.run(&format!("rondo add {key} -3 --field /views --ttl 1 --keep-ttl")), "-3\n");
        assert_eq!(shell.run(&format!("rondo get {key} --field /egg")).trim(), "7");
        shell.fails(5, &format!("rondo get {key} --field /tea"));
        shell.fails(2, &format!("rondo patch {key} --ttl 1 </dev/null"));
        assert_eq!(shell.run(&format!("rondo get {key}")).trim(), r#"{"egg":7,"jam":1,"views":-3}"#);
    }
}

#[test]
fn a_listing_has_folders_and_a_watch_goes_on_from_it() {
    let shell = Shell::shared();
    shell.run("for key in a b/1 b/2 c; do rondo put listed/$key 1; done");
    assert_eq!(shell.run("rondo ls listed --delimiter / --reverse"), "c\nb/\na\n");
    assert_eq!(shell.run("rondo ls listed --after a --end c; rondo ls listed --siblings"), "b/1\nb/2\n");
    shell.run(
        "rondo ls listed/new --watch-id 2>id; rondo put listed/new '[1.10]' --ttl 5 --content-type application/json",
    );
    let flags = "--prefix new --values --expiry --output json";
    let _watch = shell.start(0, &format!("exec rondo watch listed --after $(cut -d' ' -f2 id) {flags}"));
    assert!(shell.shows("output-0", r#""event":"expire""#).contains(r#""value":[1.10]"#));
}

#[test]
fn a_watch_goes_on_from_a_listing_with_values() {
    let shell = Shell::shared();
    shell.run("rondo bucket set copied keep_changes=7d; rondo put copied/a old");
    assert!(shell.run("rondo ls copied --values --watch-id 2>id").contains(r#""text":"old""#));
    shell.run("rondo put copied/b new");
    let events = shell.run("rondo watch copied --after $(cut -d' ' -f2 id) --once --exec 'echo $RONDO_KEY $(cat)'");
    assert!(events.lines().any(|event| event == "b new"), "{events}");
}

#[test]
fn a_watch_with_a_state_saves_its_place_only_after_the_work() {
    let shell = Shell::shared();
    shell.run("rondo bucket set kept keep_changes=7d >/dev/null");
    let watch = |rest: &str| format!("rondo watch kept --state place --once {rest}");
    assert_eq!(shell.run(&watch("")), "");
    shell.run("rondo put kept/a 1 >/dev/null; rondo put kept/b 2 >/dev/null; rondo del kept/b >/dev/null");
    let failure = shell.fails(1, &watch("--exec 'test $RONDO_KEY = a && echo $RONDO_EVENT $RONDO_KEY $(cat) >done'"));
    assert!(failure.contains(r#"will receive the event again: delete of the key "b""#), "{failure}");
    let rest = watch("--exec 'echo $RONDO_EVENT $RONDO_KEY $(cat)' >>done; sort -u done");
    assert_eq!(shell.run(&rest), "delete b\nput a 1\n");
    assert!(shell.fails(2, &watch("--prefix other")).contains(r#"is for "kept/", not for "kept/other""#));

    let age = shell.run("rondo watch kept --state place --age --output json");
    assert!(serde_json::from_str::<serde_json::Value>(&age).unwrap()["age_seconds"].as_u64().unwrap() < 600, "{age}");
    for id in ["1700000000123456", "1700000000123456042", "1700000000123456042-1700000099000000-0-0-7"] {
        let age = shell.run(&format!("echo {id} >old; rondo watch kept --state old --age"));
        assert!(age.ends_with(" days behind, at 2023-11-14T22:13:20Z\n"), "{age}");
    }
    assert!(shell.fails(5, "rondo watch kept --state none --age").contains("has no position yet"));

    // As an editor of Windows saves it.
    shell.run(r"rondo put kept/c 3 >/dev/null; printf '\357\273\277%s\r\n' $(cut -d' ' -f1 place) >id; mv id place");
    assert!(shell.run(&watch("")).contains("put\tc\n"));
    shell.run("echo 5.77E+15 >place");
    assert!(shell.fails(2, &watch("")).contains("the state file place must contain one line"));
    assert!(shell.fails(2, "rondo watch kept --state missing/place").contains("cannot be written"));
}
