//! Asks the user for confirmation before a change that cannot be undone.

use std::io::{BufRead, IsTerminal};

use crate::terminal::failure::Failure;
use crate::terminal::output::say;

/// Prints the question, and returns whether the user types `yes`. Returns false if stdin is not a terminal.
pub(crate) fn confirm(question: &str) -> Result<bool, Failure> {
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        return Ok(false);
    }

    say(question);

    let mut line = String::new();
    if let Err(e) = stdin.lock().read_line(&mut line) {
        return Err(Failure::Failed(format!("the answer cannot be read: {e}; nothing has changed")));
    }

    Ok(rondo_text::is_word(&line, "yes"))
}
