//! The command line: usage, output, the shell, and the commands that have no other topic.

mod activity;
mod bench;
mod check;
#[cfg(target_os = "linux")]
mod library;
mod recover;
mod reports;
mod shell;
mod subcommands;
#[cfg(not(target_os = "freebsd"))]
mod terminal;
mod usage;
