//! Parses the values of flags as people type them: choices in any letter case, and sizes and durations with units.

use std::time::Duration;

use clap::Command;

const MEBIBYTE: u64 = 1 << 20;

/// Makes every argument with a fixed list of choices accept them in any letter case, in all subcommands.
pub(crate) fn ignore_case_of_choices(command: Command) -> Command {
    let command = command.mut_args(|argument| {
        let has_choices = argument.get_action().takes_values() && !argument.get_possible_values().is_empty();
        argument.ignore_case(has_choices)
    });

    command.mut_subcommands(ignore_case_of_choices)
}

/// Parses a size above 0, and returns it in bytes.
pub(crate) fn size(text: &str) -> Result<u64, &'static str> {
    match rondo_text::size(text) {
        Some(bytes) if bytes > 0 => Ok(bytes),
        _ => Err("expected a size above 0, such as 4096, 64KiB or 1.5MB"),
    }
}

/// Parses a whole number of MiB above 0. A number without a unit counts MiB.
pub(crate) fn mebibytes(text: &str) -> Result<u32, &'static str> {
    match whole_mebibytes(text).map(u32::try_from) {
        Some(Ok(count)) if count > 0 => Ok(count),
        _ => Err("expected a whole number of MiB above 0, such as 50 or 1GiB"),
    }
}

fn whole_mebibytes(text: &str) -> Option<u64> {
    if let Some(count) = rondo_text::whole(text) {
        return Some(count);
    }

    let bytes = rondo_text::size(text)?;
    if bytes.is_multiple_of(MEBIBYTE) { Some(bytes / MEBIBYTE) } else { None }
}

/// Parses a duration from a second to a day. A number without a unit counts seconds.
pub(crate) fn seconds(text: &str) -> Result<Duration, &'static str> {
    let allowed = Duration::from_secs(1)..=Duration::from_secs(86_400);

    match rondo_text::duration_in(text, Duration::from_secs(1)) {
        Some(duration) if allowed.contains(&duration) => Ok(duration),
        _ => Err("expected 1 to 86,400 seconds, such as 90 or 5m"),
    }
}
