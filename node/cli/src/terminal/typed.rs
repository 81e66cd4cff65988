//! Words and quantities in flags, as people type them.

use std::time::Duration;

use clap::Command;

/// Lets every argument with a fixed list of words take them in any letter case.
pub(crate) fn in_any_case(command: Command) -> Command {
    let lenient = command.mut_args(|argument| {
        let has_words = argument.get_action().takes_values() && !argument.get_possible_values().is_empty();
        argument.ignore_case(has_words)
    });
    lenient.mut_subcommands(in_any_case)
}

/// Reads a number of bytes above 0.
pub(crate) fn size(text: &str) -> Result<u64, &'static str> {
    rondo_text::size(text).filter(|bytes| *bytes > 0).ok_or("expected a size above 0, such as 4096, 64KiB or 1.5MB")
}

/// Reads a number of MiB above 0, or a size that is one.
pub(crate) fn mebibytes(text: &str) -> Result<u32, &'static str> {
    let with_unit = || rondo_text::size(text).filter(|bytes| bytes.is_multiple_of(1 << 20)).map(|bytes| bytes >> 20);
    let count = rondo_text::whole(text).or_else(with_unit).and_then(|count| count.try_into().ok());
    count.filter(|count| *count > 0).ok_or("expected a whole number of MiB above 0, such as 50 or 1GiB")
}

/// Reads a number of seconds or a duration, from a second to a day.
pub(crate) fn seconds(text: &str) -> Result<Duration, &'static str> {
    let duration = rondo_text::duration_in(text, Duration::from_secs(1));
    let allowed = Duration::from_secs(1)..=Duration::from_secs(86_400);
    duration.filter(|duration| allowed.contains(duration)).ok_or("expected 1 to 86,400 seconds, such as 90 or 5m")
}
