//! The rules of this repository, as far as a program can check them. Each rule is a function from a text to complaints.
//! A test also gives it a bad sample, because a rule that cannot fail checks nothing.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod arrows;
mod code;
mod documents;
mod features;
mod files;
mod manual;

use files::{Files, Kind};

#[track_caller]
fn is_tidy(complaints: &[String]) {
    assert!(complaints.is_empty(), "{} complaints:\n{}", complaints.len(), complaints.join("\n"));
}

/// Applies a rule to each file, and returns all complaints.
fn each(kind: Kind, rule: impl Fn(&str, &str) -> Vec<String>) -> Vec<String> {
    let all = Files::of_repository();
    let complaints = all
        .of(kind)
        .flat_map(|(path, text)| rule(path, text).into_iter().map(move |complaint| format!("{path}: {complaint}")));
    complaints.collect()
}

#[test]
fn crates_depend_on_each_other_as_drawn() {
    let all = Files::of_repository();
    let drawn = arrows::drawn(all.text("ARCHITECTURE.md"));
    assert!(drawn.len() >= 8, "{drawn:?}");
    let real = arrows::real(all.of(Kind::Manifest));
    is_tidy(&arrows::complaints(&drawn, &real));
}

#[test]
fn the_coordinators_machines_stand_above_its_messages_and_plans() {
    // The names with capitals are taken from `lib.rs`, and so is the first one, a helper of tests.
    let order = "at_highest_version Now StepNumber options wire trace consistency_level traffic_limits conversion \
                 bucket sites quorum replicas answer evaluators message fitness plan timers pace forwarder list \
                 register Action Actions Event get put";
    is_layered("coordinator/src/", order);
}

#[test]
fn the_folders_of_gossip_import_each_other_in_no_circle() {
    is_layered("gossip/src/", "records consensus message health gossip bootstrap upgrade");
}

#[test]
fn the_server_has_layers() {
    let order = "time error problem base catalogue membership control request background observe service lifecycle";
    is_layered("node/server/src/", order);
}

/// Checks that each module in the folder uses only those that come before it in `order`.
fn is_layered(folder: &str, order: &str) {
    is_tidy(&each(Kind::Rust, |path, text| {
        let module = path.strip_prefix(folder).and_then(|path| path.split(['/', '.']).next());
        module.map_or_else(Vec::new, |module| arrows::upward(order, module, text))
    }));
}

#[test]
fn the_client_builds_no_crate_of_the_server() {
    let real = arrows::real(Files::of_repository().of(Kind::Manifest));
    let used = arrows::reached(&real, "node/client");
    assert_eq!(
        Vec::from_iter(used),
        [
            "node/api",
            "node/platform",
            "node/platform/backoff",
            "node/platform/simulation",
            "node/platform/text",
            "ring"
        ]
    );
    assert!(arrows::reached(&real, "node/backup").contains("storage/format1"), "indirect ones count");
}

#[test]
fn paths_and_links_in_documents_exist() {
    let all = Files::of_repository();
    let exists = |path: &str| all.exists(path);
    is_tidy(&each(Kind::Document, |_, text| documents::missing_paths(text, exists)));
    is_tidy(&each(Kind::Document, |path, text| documents::missing_links(path, text, exists)));
}

#[test]
fn make_targets_in_documents_exist() {
    let all = Files::of_repository();
    let mut targets = documents::make_targets(all.text("Makefile"));
    let benchmarks = documents::benchmarks(all.text("tests/bench/benchmarks.txt"));
    targets.extend(benchmarks.iter().map(|name| format!("bench-{name}")));
    assert!(targets.contains(&"check".to_string()));
    is_tidy(&each(Kind::Document, |_, text| documents::missing_targets(text, &targets)));
}

#[test]
fn the_list_of_benchmarks_is_complete() {
    let all = Files::of_repository();
    let mut listed = documents::benchmarks(all.text("tests/bench/benchmarks.txt"));
    let arms = all.text("tests/bench/src/main.rs").lines().filter_map(|line| line.trim().strip_prefix('"'));
    let mut defined: Vec<&str> = arms.filter_map(|arm| Some(arm.split_once("\" =>")?.0)).collect();
    listed.sort_unstable();
    defined.sort_unstable();
    assert_eq!(listed, defined);
}

#[test]
fn the_documents_form_a_book() {
    let all = Files::of_repository();
    is_tidy(&each(Kind::Document, |path, text| match path.strip_prefix("docs/") {
        Some(page) if manual::is_signpost(page, text, all.text("docs/book.toml")) => Vec::new(),
        Some(page) => [manual::unlisted(page, all.text("docs/SUMMARY.md")), manual::links_outside(page, text)].concat(),
        None => Vec::new(),
    }));
}

#[test]
fn the_manual_shows_the_file_of_settings() {
    let all = Files::of_repository();
    let block = format!("```toml\n{}```\n", all.text("config/rondo.toml"));
    assert!(
        all.text("docs/reference/settings.md").ends_with(&block),
        "config/rondo.toml has changed: run `make settings`"
    );
}

#[test]
fn the_table_of_rules_is_complete() {
    let all = Files::of_repository();
    let architecture = all.text("ARCHITECTURE.md");
    is_tidy(&each(Kind::Rust, |path, text| manual::unlisted_rules(path, text, architecture)));
}

#[test]
fn only_one_crate_knows_linux() {
    let is_exempt = |path: &str| ["node/platform/src/", "tests/"].iter().any(|start| path.starts_with(start));
    is_tidy(&each(Kind::Source, |path, text| {
        if is_exempt(path) || path.ends_with("/tests.rs") { Vec::new() } else { code::only_on_linux(text) }
    }));
}

#[test]
fn the_changelog_has_a_place_for_what_is_not_released() {
    is_tidy(&documents::changelog(Files::of_repository().text("CHANGELOG.md")));
}

#[test]
fn every_source_file_says_what_it_is() {
    is_tidy(&each(Kind::Source, |_, text| code::undocumented(text)));
}

#[test]
fn files_are_not_too_long() {
    is_tidy(&each(Kind::Source, |_, text| code::too_long(text)));
}

#[test]
fn nothing_is_left_over() {
    is_tidy(&each(Kind::AnyText, |_, text| code::leftovers(text)));
}

#[test]
fn sentences_name_their_subject() {
    is_tidy(&each(Kind::AnyText, |_, text| code::riddles(text)));
}

#[test]
fn no_path_of_one_machine_is_named() {
    is_tidy(&each(Kind::AnyText, |_, text| code::machine_paths(text)));
}

#[test]
fn tests_do_not_sleep() {
    // Two files implement waiting: the harness's `eventually`, `for_a_while` and `ticks`, and the `eventually` of the
    // peer tests.
    let not_the_harness = |path: &str, text: &str| match path {
        "tests/src/wait.rs" | "node/peers/tests/sockets/support.rs" => Vec::new(),
        // The time of the simulator is virtual.
        _ if path.starts_with("tests/sim/src/") => Vec::new(),
        // Benchmarks are no tests: they measure for a given time.
        _ if path.starts_with("tests/bench/") => Vec::new(),
        _ if path.contains("/tests/") || path.starts_with("tests/") => code::sleeps(text),
        _ => code::sleeps(code::tests_of(text)),
    };
    is_tidy(&each(Kind::Rust, not_the_harness));
}

#[test]
fn machines_have_no_clock() {
    let all = Files::of_repository();
    for name in ["ring", "gossip", "coordinator", "antientropy"] {
        is_tidy(&code::clocks_allowed(name, all.text(&format!("{name}/clippy.toml"))));
    }
}
