//! Checks which crate uses which: the table in ARCHITECTURE.md must match the manifests.

use std::collections::{BTreeMap, BTreeSet};

/// The folder of each crate, with the folders of the crates that it uses.
pub(crate) type Arrows = BTreeMap<String, BTreeSet<String>>;

/// Reads the rows `| name | … | arrows |` of the table whose last column is "arrows to". Panics if an arrow leads to a
/// crate without a row above, so that there is no circle.
pub(crate) fn drawn(document: &str) -> Arrows {
    let rows = document.lines().skip_while(|line| !(line.starts_with("| crate") && line.contains("arrows to")));
    let mut arrows = Arrows::new();
    for row in rows.skip(2).take_while(|line| line.starts_with('|')) {
        let columns: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
        let (name, to) = (columns[0].trim_matches('`').to_string(), *columns.last().unwrap());
        let to = match to {
            "all of the above" => arrows.keys().cloned().collect(),
            // The binary is started, not linked.
            "–" | "the binary" => BTreeSet::new(),
            list => list.split(',').map(|one| one.trim().trim_matches('`').to_string()).collect(),
        };
        assert!(to.iter().all(|one| arrows.contains_key(one)), "{name} has an arrow that does not lead up: {to:?}");
        arrows.insert(name, to);
    }
    arrows
}

/// Reads the `rondo-…` dependencies of each manifest, including those for tests. A crate is known by its folder, whose
/// last parts are the crate's name.
pub(crate) fn real<'a>(manifests: impl Iterator<Item = (&'a str, &'a str)>) -> Arrows {
    let manifests: Vec<_> = manifests.map(|(path, text)| (path.trim_end_matches("/Cargo.toml"), text)).collect();
    let folder = |name: &str| {
        let is_it = |folder: &&str| folder.rsplit('/').next() == Some(name) || folder.replace('/', "-") == name;
        manifests.iter().map(|(folder, _)| *folder).find(is_it).unwrap_or(name).to_string()
    };
    let uses = |text: &str| -> BTreeSet<String> {
        let manifest: toml::Table = text.parse().unwrap();
        let tables = ["dependencies", "dev-dependencies", "build-dependencies"].map(|name| manifest.get(name));
        let names = tables.into_iter().flatten().filter_map(|table| table.as_table()).flat_map(|table| table.keys());
        let ours = names.filter_map(|name| name.strip_prefix("rondo-"));
        // All tests depend on `rondo-features`, which has no code.
        ours.filter(|name| *name != "features").map(folder).collect()
    };
    manifests.iter().map(|(folder, text)| (folder.to_string(), uses(text))).collect()
}

/// Returns the crates that one uses, directly or through others.
pub(crate) fn reached(arrows: &Arrows, from: &str) -> BTreeSet<String> {
    arrows[from].iter().flat_map(|next| reached(arrows, next).into_iter().chain([next.clone()])).collect()
}

/// Returns the crates whose arrows in the table differ from their dependencies.
pub(crate) fn complaints(drawn: &Arrows, real: &Arrows) -> Vec<String> {
    let names: BTreeSet<&String> = drawn.keys().chain(real.keys()).collect();
    let differing = names.into_iter().filter(|&name| drawn.get(name) != real.get(name));
    differing.map(|name| format!("{name}: drawn {:?}, real {:?}", drawn.get(name), real.get(name))).collect()
}

/// Returns the names that a module takes from its crate although they do not come before it in `order`.
pub(crate) fn upward(order: &str, module: &str, text: &str) -> Vec<String> {
    let below: Vec<&str> = order.split_whitespace().take_while(|name| *name != module).chain([module]).collect();
    let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    let names = code.flat_map(|line| line.split("crate::").skip(1)).flat_map(|path| {
        let words = path.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty());
        words.take(if path.starts_with('{') { usize::MAX } else { 1 })
    });
    names.filter(|name| !below.contains(name)).map(|name| format!("{name} is not below {module}")).collect()
}

#[test]
fn an_import_from_above_is_found() {
    let text = "//! See [`crate::c`].\nuse crate::a::A;\nuse crate::b::B;\nuse crate::c::C;\nuse crate::{a, D};";
    assert_eq!(upward("a b c", "b", text), ["c is not below b", "D is not below b"]);
}

#[test]
fn a_wrong_arrow_is_found() {
    let document = "text\n| crate | what | arrows to |\n|---|---|---|\n| `a` | x | – |\n| `b` | y | `a` |\n\
                    | `c` | y | all of the above |\n\n| `d` | no row of it | `a` |\n";
    let drawn = drawn(document);
    assert_eq!(drawn["c"], ["a", "b"].map(String::from).into());
    let none = "[dependencies]\nserde = \"1\"\n";
    let both = "[dependencies]\nrondo-a.workspace = true\n[dev-dependencies]\nrondo-b.workspace = true\n";
    let of = |b: &str, c: &str| real([("a/Cargo.toml", none), ("b/Cargo.toml", b), ("c/Cargo.toml", c)].into_iter());
    let good = "[dependencies]\nrondo-a.workspace = true\n";
    assert!(complaints(&drawn, &of(good, both)).is_empty());
    assert_eq!(complaints(&drawn, &of(both, both)).len(), 1, "an arrow that is not drawn");
    assert_eq!(complaints(&drawn, &of(none, both)).len(), 1, "a drawn arrow that is not there");
    assert_eq!(complaints(&drawn, &real([("a/Cargo.toml", none)].into_iter())).len(), 2, "a crate that is not there");
}
