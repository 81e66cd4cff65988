//! Rules for the manual, which mdBook builds from `docs`.

use rondo_tests::manual::links;

/// mdBook leaves out a page that the summary does not list. `page` is its path below `docs`.
pub(crate) fn unlisted(page: &str, summary: &str) -> Vec<String> {
    let is_listed = page == "SUMMARY.md" || links(summary).any(|target| target == page);
    (!is_listed).then(|| "add it to docs/SUMMARY.md".to_string()).into_iter().collect()
}

/// Returns whether the book leads from this page to another one, which the page links to as well. Earlier releases name
/// such pages in their messages. `book` is the text of `book.toml`.
pub(crate) fn is_signpost(page: &str, text: &str, book: &str) -> bool {
    let html = |page: &str| page.replace(".md", ".html");
    links(text).any(|target| book.contains(&format!("\n\"/{}\" = \"{}\"\n", html(page), html(target))))
}

/// Finds a series of numbered rules whose file is missing in the table of `ARCHITECTURE.md`.
pub(crate) fn unlisted_rules(path: &str, text: &str, architecture: &str) -> Vec<String> {
    let table = architecture.split("## Where the rules are").nth(1).unwrap_or_default();
    let letters = ('A'..='Z').filter(|letter| text.contains(&format!("\n//! - **{letter}1** ")));
    let is_listed =
        |letter: &char| table.lines().any(|row| row.starts_with(&format!("| {letter} |")) && row.contains(path));
    let missing = letters.filter(|letter| !is_listed(letter));
    missing.map(|letter| format!("add its rules {letter} to the table at the end of ARCHITECTURE.md")).collect()
}

/// The website has only the files of `docs`.
pub(crate) fn links_outside(page: &str, text: &str) -> Vec<String> {
    let outside = "../".repeat(page.matches('/').count() + 1);
    let leaving = links(text).filter(|target| target.starts_with(&outside));
    leaving.map(|target| format!("{target} is not in the manual: name its path without a link")).collect()
}

#[test]
fn bad_samples_are_found() {
    assert!(unlisted("a.md", "- [A](a.md)").is_empty());
    assert_eq!(unlisted("b.md", "- [A](a.md) b.md").len(), 1);
    let book = "[output.html.redirect]\n\"/a.html\" = \"d/a.html\"\n";
    assert!(is_signpost("a.md", "[A](d/a.md)", book));
    assert!(!is_signpost("a.md", "[B](d/b.md)", book) && !is_signpost("b.md", "[A](d/a.md)", book));
    let (rules, table) = ("//! A.\n//! - **X1** B.", "## Where the rules are\n| X | things | `a.rs` |");
    assert_eq!(["a.rs", "b.rs"].map(|path| unlisted_rules(path, rules, table).len()), [0, 1]);
    assert!(links_outside("d/a.md", "[b](../b.md) [c](https://c/../..)").is_empty());
    assert_eq!(links_outside("a.md", "[b](../b.md)").len(), 1);
}
