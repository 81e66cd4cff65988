//! The pages of the manual, and the help of the command line.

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

/// Returns the commands that a help text lists, under whichever headings.
pub fn listed_commands(help: &str) -> Vec<&str> {
    let sections = help.split("\n\n").filter_map(|section| section.split_once(":\n"));
    let lists = sections.filter(|(heading, _)| !heading.contains('\n') && !heading.starts_with("Example"));
    let names = lists.flat_map(|(_, list)| list.lines()).filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    // Flags begin with a hyphen, arguments with a bracket, and examples with the name of the program.
    names
        .filter(|name| name.starts_with(|c: char| c.is_ascii_lowercase()) && !["help", "rondo"].contains(name))
        .collect()
}
