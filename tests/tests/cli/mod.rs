//! The command line, and the scripts of the manual.

mod backup;
mod bad_input;
mod bench;
mod check;
mod command_line;
mod control_characters;
mod demo;
mod diagnosis;
mod dump;
mod load;
mod recipes;
mod tls;
