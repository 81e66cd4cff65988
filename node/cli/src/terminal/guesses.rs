//! Advice for commands that users of other stores try first.
//!
//! Clap suggests commands that are spelled alike, which can mislead: `rm` looks like `remove`, which removes a node.

use clap::error::{ContextKind, ContextValue, Error, ErrorKind};

/// Replaces clap's suggestion for an unknown command, if that command is a common guess. `words` are the arguments
/// after `rondo`.
pub(crate) fn with_advice(mut error: Error, words: &[String]) -> Error {
    if error.kind() != ErrorKind::InvalidSubcommand {
        return error;
    }
    let Some(ContextValue::String(unknown)) = error.get(ContextKind::InvalidSubcommand) else {
        return error;
    };

    let parents: Vec<_> = words.iter().take_while(|word| *word != unknown).map(String::as_str).collect();
    if let Some(advice) = advice(&parents, &unknown.to_lowercase()) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![advice.into()]));
    }

    error
}

/// Returns the advice for an unknown command. `parents` are the commands before it, such as `bucket`.
fn advice(parents: &[&str], unknown: &str) -> Option<&'static str> {
    let advice = match (parents, unknown) {
        ([], "rm") => "`rondo del` deletes a key, and `rondo bucket drop` deletes many",
        ([], "keys" | "scan") => "`rondo ls` lists keys",
        ([], "incr" | "incrby" | "decr" | "decrby") => "`rondo add` adds to a number",
        ([], "expire" | "persist") => "`rondo renew` changes the TTL of a key",
        ([], "ping" | "health") => "`rondo status` shows whether the cluster works",
        ([], "txn" | "multi") => "`rondo transaction` changes several keys at once",
        ([], "cp") => "`rondo get` and `rondo put` copy a value, and `rondo dump` and `rondo load` copy many",
        ([], "mb") | (["bucket"], "create") => {
            "you do not need to create a bucket; `rondo bucket set` sets its properties"
        }
        ([], "rb") | (["bucket"], "delete" | "del" | "rm" | "remove") => {
            "`rondo bucket drop` deletes the keys of a bucket, and `rondo bucket reset` resets only its properties"
        }
        ([], "convert") | ([] | ["bucket"], "migrate") => "`rondo bucket convert` changes the kind of a bucket",
        (["bucket"], "rename" | "mv") => "a bucket keeps its name; `rondo dump` and `rondo load` copy its keys",
        _ => return None,
    };

    Some(advice)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::arguments::Arguments;

    fn refusal(line: &str) -> String {
        let words = Vec::from_iter(line.split(' ').map(String::from));
        let error = Arguments::command().try_get_matches_from(&words).unwrap_err();
        with_advice(error, &words[1..]).to_string()
    }

    #[test]
    fn a_guess_gets_the_command_that_was_meant_and_a_typo_the_similar_one() {
        for (line, shown, hidden) in [
            ("rondo rm b/k", "`rondo del`", "'remove'"),
            ("rondo EXPIRE b/k 60", "`rondo renew`", "'repair'"),
            ("rondo bucket delete b", "`rondo bucket drop`", "'reset'"),
            ("rondo convert b conflict=merge", "`rondo bucket convert`", "'recover'"),
            ("rondo bucket rename a b", "`rondo dump`", "'reset'"),
            ("rondo token rm ann", "unrecognized subcommand", "`rondo del`"),
            ("rondo staus", "'status'", "`rondo"),
        ] {
            let text = refusal(line);
            assert!(text.contains(shown) && !text.contains(hidden), "{line}: {text}");
        }
    }
}
