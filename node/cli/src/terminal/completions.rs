//! `rondo completions`: prints a completion script for a shell.

use clap::{CommandFactory, ValueEnum};
use clap_complete::{Shell as Generator, generate};

use crate::arguments::Arguments;
use crate::terminal::failure::Failure;
use crate::terminal::output::print_bytes;

/// The supported shells.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Shell {
    Bash,
    Zsh,
    Fish,
}

pub(crate) fn run(shell: Shell) -> Result<(), Failure> {
    print_bytes(&script(shell))
}

fn script(shell: Shell) -> Vec<u8> {
    let generator = match shell {
        Shell::Bash => Generator::Bash,
        Shell::Zsh => Generator::Zsh,
        Shell::Fish => Generator::Fish,
    };

    let mut script = Vec::new();
    generate(generator, &mut Arguments::command(), "rondo", &mut script);
    script
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shell_learns_commands_flags_and_values() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let script = String::from_utf8(script(shell)).unwrap();
            for word in ["completions", "bootstrap-expect", "value-size", "json"] {
                assert!(script.contains(word), "{shell:?}: {word}");
            }
        }
    }
}
