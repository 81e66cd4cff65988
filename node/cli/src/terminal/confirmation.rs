//! Asks before something that cannot be undone.

use std::io::{BufRead, IsTerminal};

use crate::terminal::failure::Failure;
use crate::terminal::output::say;

/// Asks the user at the terminal. Only `yes` agrees. Without a terminal, returns false.
pub(crate) fn agrees(question: &str) -> Result<bool, Failure> {
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        return Ok(false);
    }
    say(question);
    let mut line = String::new();
    let read = stdin.lock().read_line(&mut line);
    read.map_err(|e| Failure::Failed(format!("the answer cannot be read: {e}; nothing has changed")))?;
    Ok(rondo_text::is_word(&line, "yes"))
}
