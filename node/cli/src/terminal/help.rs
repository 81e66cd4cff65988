//! `rondo --help`, with the commands grouped by task. Clap can only list them under one heading.

use clap::Command;

/// The headings, each with its commands in the order in which they are shown.
const GROUPS: [(&str, &[&str]); 9] = [
    ("Getting started", &["dev", "put", "get", "del", "ls", "status"]),
    ("Working with keys", &["patch", "add", "renew", "update", "batch", "transaction", "watch", "follow", "lock"]),
    ("Buckets and access", &["bucket", "index", "token", "apply"]),
    ("Import, export and backups", &["load", "dump", "backup", "restore"]),
    ("Running nodes", &["server", "config", "cert", "secret", "drain", "upgrade"]),
    (
        "Changing the cluster",
        &["plan", "leave", "stay", "remove", "replace", "weight", "zone", "regions", "spread", "recover", "fork"],
    ),
    ("Monitoring", &["top", "members", "ring", "transfers", "events", "hints", "repair"]),
    ("Troubleshooting and testing", &["inspect", "log", "diag", "bench", "check"]),
    ("Shell integration", &["completions", "man"]),
];

/// Replaces the list of commands in the help of `rondo` with one list for each task.
pub(crate) fn with_grouped_commands(rondo: Command) -> Command {
    // `{header}` turns the style of headings on, and `{header:#}` turns it off.
    let header = *rondo.get_styles().get_header();
    let width = names().map(str::len).max().unwrap_or(0);

    let mut commands = String::new();
    for (heading, names) in GROUPS {
        let lines: String = names.iter().map(|name| command_line(&rondo, name, width)).collect();
        commands += &format!("{header}{heading}:{header:#}\n{}\n", lines);
    }

    // Clap fills in the placeholders in double braces.
    rondo.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{commands}{header}Options:{header:#}\n{{options}}\n\n\
         Run `rondo COMMAND --help` for the options of a command.{{after-help}}"
    ))
}

/// Returns a command's name, padded to `width`, and its summary.
fn command_line(rondo: &Command, name: &str, width: usize) -> String {
    let about = rondo.find_subcommand(name).and_then(Command::get_about).map(ToString::to_string);
    format!("  {name:width$}  {}\n", about.unwrap_or_default())
}

/// Returns the names of the commands in all groups.
fn names() -> impl Iterator<Item = &'static str> {
    GROUPS.into_iter().flat_map(|(_, names)| names).copied()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::arguments::Arguments;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let rondo = Arguments::command();
        let visible = rondo.get_subcommands().filter(|command| !command.is_hide_set());
        let (mut visible, mut listed): (Vec<_>, Vec<_>) = (visible.map(Command::get_name).collect(), names().collect());
        visible.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, visible);
    }

    #[test]
    fn the_help_begins_with_what_a_newcomer_needs() {
        let help = with_grouped_commands(Arguments::command()).render_help().to_string();
        let commands = help.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
        assert_eq!(commands.take(3).collect::<Vec<_>>(), ["dev", "put", "get"], "{help}");
        assert!(help.contains("Getting started:") && help.contains("Exit codes"), "{help}");
    }
}
