//! Development tasks for sqlrep, run as `cargo xtask <TASK>`. Run `cargo xtask` for the list.
//!
//! `tidy` checks what the compiler and clippy cannot: the layering of crates and modules, public
//! signatures, source conventions, line width, the tests of the safety rules, paths and flags in
//! the documentation, its size, planted bugs and licenses. It reads files, `cargo metadata` and the
//! binary's help, and changes nothing.
#![forbid(unsafe_code)]
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "this is a command-line program"
)]

mod apps;
mod backups;
mod cargo;
mod clients;
mod cluster;
mod commands;
mod console;
mod cross;
mod dist;
mod docs;
mod dqlite;
mod drivers;
mod e2e;
mod features;
mod install;
mod layers;
mod licences;
mod machines;
mod migrations;
mod modules;
mod peers;
mod planted;
mod portability;
mod relay;
mod rules;
mod settings;
mod signatures;
mod sim;
mod source;
mod sqlite;
mod suites;
mod targets;
mod task;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod test_sets_tests;
mod toolchain;
mod tree;
mod tuned;
mod upgrade;
mod valgrind;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod watchdog_tests;
mod width;

use backups::Scope;
use sim::Build;
use std::process::ExitCode;
use tree::Tree;

const USAGE: &str = "usage: cargo xtask <TASK>

Checks and generated files:
  tidy                    check the project's conventions
  rules                   list the tests of each safety rule
  settings                regenerate the command reference and the tables of a node's flags
  docs                    regenerate the charts and the index of the crates, and build the manual
  licences                regenerate the list of third-party licenses
  dist [--target TARGET] [--program BINARY]
                          build the packages of a target in target/packages

Tests:
  full [--resume] [SUITE...] | --list
                          run all suites or the named ones; --resume skips those that passed
  select                  show which suites CI runs for the recent commits, and why
  select --since COMMIT   list every suite that the changes since that commit affect
  e2e                     run all of cargo test, including the slow and full-size tests
  install [--git]         package the crates and install the binary, as a user would
  embedding               run the crates' READMEs, sqlx and Diesel outside the workspace
  clients                 test rqlite's client libraries
  drivers                 test libSQL's drivers
  migrations [--program BINARY] [TOOL...]
                          compare migration tools on sqlrep and on an ordinary file
  sqlite [--program BINARY] [--only library|fuse] [--follower] [--node-flag=FLAG]...
         [--timeout SECONDS] [--all | NAME...]
                          compare SQLite's own tests on a mount and on an ordinary file
  machines [--package FILE] [CASE...]
                          follow the guide for three machines, under systemd
  dqlite                  run the test suites of dqlite's clients
  backups [--measure]     test interoperability with Litestream, or compare speed with it
  backups --local         the same test without the emulators of storage services
  console [SCREENSHOT]    test the web console in Chromium
  apps [--django-suite]   test applications that use libsqlrep, or run Django's own tests on it
  apps --packages [--program BINARY] [PART...]
                          test published bindings and applications, also through sqlrep mount
  cross [TARGET...] [--program BINARY] [--native BINARY]
                          run, emulate or type-check the targets of docs/install.md; the options
                          replace the builds for the target and for an emulated node's peers
  musl-headers            compile sqlite-vec with musl's headers
  upgrade [BINARY]        test rolling upgrades from the last release, which BINARY is if given
  upgrade --programs      test that the examples and README programs of that release still work
  planted [WORD]          verify that the tests catch planted bugs
  valgrind                check cached statements for memory errors
  sim --minutes N         run simulations of new seeds, and check that a sample replays
  sim [--shared-build] --seeds N [--first S]
  sim --seed S [--trace | --twice]
                          run simulations; --shared-build reuses the build of cargo test,
                          in which a seed may not replay exactly
  differential --seeds N [--first S] | --seed S
                          compare generated SQL with plain SQLite

Performance:
  apps --measure BINARY   measure Django on libsqlrep and on plain SQLite, and with chained commits
  tuned                   build a binary with profile-guided optimization
  peers [--program PATH] [--rounds N] [--slice-ms N] [--only dqlite|postgres|mount]
        [--scale N] [--modes page,statement,pipelined] [--mount-reads LEVEL]
        [--delay-ms N] [--json FILE]
                          compare with dqlite, hiqlite and plain SQLite, and with PostgreSQL;
                          --scale applies to both comparisons with PostgreSQL, and the last three
                          options to that of mounts";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    run(&words)
}

fn run(words: &[&str]) -> ExitCode {
    match *words {
        ["full", ref words @ ..] => suites::full::run(&Tree::read(), words),
        ["select"] => suites::select::print(&Tree::read()),
        ["select", "--since", commit] => suites::affected::print(&Tree::read(), commit),
        ["tidy"] => tidy(),
        // `stories` is the old name of `e2e`.
        ["e2e" | "stories"] => e2e::run(&Tree::read()),
        ["clients"] => clients::run(&Tree::read()),
        ["drivers"] => drivers::run(&Tree::read()),
        ["machines", ref words @ ..] => machines::run(&Tree::read(), words),
        ["migrations", ref words @ ..] => migrations::run(&Tree::read(), words),
        ["sqlite", ref words @ ..] => sqlite::run(&Tree::read(), words),
        ["dqlite"] => dqlite::run(&Tree::read()),
        ["backups"] => backups::run(&Tree::read(), Scope::All),
        ["backups", "--local"] => backups::run(&Tree::read(), Scope::Local),
        ["backups", "--measure"] => backups::run(&Tree::read(), Scope::Measure),
        ["peers", ref words @ ..] => peers::run(&Tree::read(), words),
        ["console"] => console::run(&Tree::read(), None),
        ["console", screenshot] => console::run(&Tree::read(), Some(screenshot)),
        ["apps", ref words @ ..] => apps::run(&Tree::read(), words),
        ["dist", ref words @ ..] => dist::run(&Tree::read(), words),
        ["cross", ref words @ ..] => cross::run(&Tree::read(), words),
        ["musl-headers"] => task::exit_code(
            "musl-headers",
            portability::compile_for_musl(&Tree::read().root),
        ),
        ["tuned"] => tuned::run(&Tree::read()),
        ["valgrind"] => valgrind::run(&Tree::read()),
        ["embedding"] => install::readmes::run(&Tree::read()),
        ["install"] => install::run(&Tree::read()),
        ["install", "--git"] => install::run_git(&Tree::read()),
        ["upgrade"] => upgrade::run(&Tree::read(), None),
        ["upgrade", "--programs"] => upgrade::run_programs(&Tree::read()),
        ["upgrade", program] => upgrade::run(&Tree::read(), Some(program)),
        ["docs"] => docs::run(&Tree::read()),
        ["rules"] => rules::print(&Tree::read()),
        ["licences"] => licences::write(&Tree::read()),
        ["settings"] => settings::write(&Tree::read()),
        ["planted"] => planted::run(&Tree::read(), ""),
        ["planted", word] => planted::run(&Tree::read(), word),
        ["sim", "--shared-build", ref words @ ..] => sim::run(&Tree::read(), Build::Shared, words),
        ["sim", ref words @ ..] => sim::run(&Tree::read(), Build::Deterministic, words),
        // The statements of a seed do not depend on the order in which tasks run.
        ["differential", ..] => sim::run(&Tree::read(), Build::Shared, words),
        _ => {
            eprintln!("{USAGE}");
            ExitCode::from(2)
        }
    }
}

/// Runs every check and prints the problems that each one found.
fn tidy() -> ExitCode {
    let tree = Tree::read();
    let size = docs::Size::of(&tree);
    let checks = [
        ("layers", layers::check(&tree)),
        ("features", features::check(&tree)),
        ("portability", portability::check(&tree)),
        ("targets", targets::check(&tree)),
        ("modules", modules::check(&tree)),
        ("signatures", signatures::check(&tree)),
        ("source", source::check(&tree)),
        ("width", width::check(&tree)),
        ("rules", rules::check(&tree)),
        ("docs", docs::check(&tree)),
        ("size", size.check()),
        ("planted", planted::check(&tree)),
        ("licences", licences::check(&tree)),
    ];
    // This check builds the binary, which must not delay the report of another problem.
    let is_clean = checks.iter().all(|(_, problems)| problems.is_empty());
    let settings = is_clean.then(|| ("settings", settings::check(&tree)));
    let mut found = 0;
    for (name, problems) in checks.into_iter().chain(settings) {
        println!(
            "tidy {name}: {}",
            if problems.is_empty() { "ok" } else { "FAILED" }
        );
        for problem in &problems {
            println!("  {problem}");
        }
        found += problems.len();
    }
    println!("{}", size.describe());
    if found == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
