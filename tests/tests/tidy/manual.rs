//! Rules for the manual, which mdBook builds from `docs`.

/// Returns the targets of the links in a text that lead to this repository.
fn links(text: &str) -> impl Iterator<Item = &str> {
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(target, _)| target);
    targets.filter(|target| !target.contains("://"))
}

/// Returns the paths of all pages in the repository, in the order of the book.
pub(crate) fn pages() -> Vec<String> {
    let summary = std::fs::read_to_string(rondo_tests::workspace().join("docs/SUMMARY.md")).unwrap();
    links(&summary).map(|page| format!("docs/{page}")).collect()
}

/// mdBook leaves out a page that the summary does not list. `page` is its path below `docs`.
pub(crate) fn unlisted(page: &str, summary: &str) -> Vec<String> {
    let is_listed = page == "SUMMARY.md" || links(summary).any(|target| target == page);
    (!is_listed).then(|| "add it to docs/SUMMARY.md".to_string()).into_iter().collect()
}

/// The website has only the files of `docs`.
pub(crate) fn links_outside(page: &str, text: &str) -> Vec<String> {
    let outside = "../".repeat(page.matches('/').count() + 1);
    let leaving = links(text).filter(|target| target.starts_with(&outside));
    leaving.map(|target| format!("{target} is not in the manual: name its path without a link")).collect()
}

/// Finds references to decisions, by number or by file name, that name none of these files.
pub(crate) fn missing_decisions(text: &str, records: &[&str]) -> Vec<String> {
    let names = text.split("decisions/").skip(1).filter(|rest| rest.starts_with('0'));
    let names = names.filter_map(|rest| rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').next());
    let missing = names.filter(|name| !records.iter().any(|record| record.starts_with(name)));
    missing.map(|name| format!("there is no decision {name}: see docs/decisions.md")).collect()
}

#[test]
fn bad_samples_are_found() {
    assert!(unlisted("a.md", "- [A](a.md)").is_empty());
    assert_eq!(unlisted("b.md", "- [A](a.md) b.md").len(), 1);
    assert!(links_outside("d/a.md", "[b](../b.md) [c](https://c/../..)").is_empty());
    assert_eq!(links_outside("a.md", "[b](../b.md)").len(), 1);
    let missing = |name: &str| missing_decisions(&format!("(docs/decisions/{name})"), &["0001-a.md"]).len();
    assert_eq!(["0001", "0001-a.md", "x.rs", "0002", "0001-b.md"].map(missing), [0, 0, 0, 1, 1]);
}
