//! The pages of the manual.

/// Returns the targets of the links in a text that lead to this repository.
pub fn links(text: &str) -> impl Iterator<Item = &str> {
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(target, _)| target);
    targets.filter(|target| !target.contains("://"))
}

/// Returns the paths of all pages in the repository, in the order of the book.
pub fn pages() -> Vec<String> {
    let summary =
        std::fs::read_to_string(crate::workspace().join("docs/SUMMARY.md")).expect("the manual has a summary");
    links(&summary).map(|page| format!("docs/{page}")).collect()
}
