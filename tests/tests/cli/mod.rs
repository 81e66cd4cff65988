//! The command line, and the scripts of the manual.

mod apply;
mod backup;
mod bad_input;
mod bench;
mod changes;
mod check;
mod command_line;
mod completions;
mod control_characters;
mod convert;
mod credentials;
mod demo;
mod dev_regions;
mod diagnosis;
mod dump;
mod experiments;
mod imports;
pub(crate) mod load;
mod lock;
mod manual;
mod recipes;
mod refusals;
mod saved_files;
mod shell;
mod tls;
