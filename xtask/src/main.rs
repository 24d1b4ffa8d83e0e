//! sqlrep's own checks, run by `cargo xtask tidy`, `clients`, `drivers`, `dqlite`, `replicas`, `install` and by CI, the start of simulations, and planted bugs.
//!
//! What the compiler and clippy can't see: which crate and which folder may use which, what no public signature names, where unsafe code may stand, that every
//! module opens with its story, that every safety rule has its test, that documents name what exists and the flags that there are, and
//! which licences we ship. It reads files, `cargo metadata` and the program's help; it changes
//! nothing. `settings` writes the tables of flags. `stories` runs the stories of whole programs in both modes; `clients` runs what others wrote for rqlite, `drivers` what they wrote for libSQL, `dqlite` what they wrote for dqlite; `replicas` runs Litestream beside us; `peers` measures dqlite and hiqlite beside us; `tuned` builds the fastest program; `install` uses the crates and the program as a user gets them; `upgrade` upgrades clusters of an earlier release; `planted` plants bugs into a copy and looks whether they are caught.
//! `valgrind` checks cached statements for memory errors.
#![forbid(unsafe_code)]
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "this is a program for a terminal"
)]

mod cargo;
mod clients;
mod cluster;
mod console;
mod docs;
mod dqlite;
mod drivers;
mod folders;
mod install;
mod layers;
mod licences;
mod peers;
mod planted;
mod pods;
mod replicas;
mod rules;
mod settings;
mod signatures;
mod sim;
mod source;
mod stories;
mod tree;
mod tuned;
mod upgrade;
mod valgrind;
mod width;

use std::process::ExitCode;
use tree::Tree;

/// What takes too long for each change, and what `.ci/run` does in turns; before each landing all of it is run.
const FULL: [&[&str]; 13] = [
    &["stories"],
    &["install"],
    &["clients"],
    &["drivers"],
    &["dqlite"],
    &["replicas"],
    &["console"],
    &["pods"],
    &["upgrade"],
    &["planted"],
    &["valgrind"],
    &["sim", "--seeds", "500"],
    &["differential", "--seeds", "10000"],
];

const USAGE: &str =
    "usage: cargo xtask stories | clients | drivers | dqlite | replicas [--measure] | install | pods | tidy | rules | settings | licences
       cargo xtask console [PICTURE]
       cargo xtask full | tuned | valgrind
       cargo xtask peers [--program PATH] [--rounds N] [--slice-ms N]
       cargo xtask upgrade [PROGRAM...]
       cargo xtask planted [WORD]
       cargo xtask sim --seeds N [--first S] | --seed S [--trace | --twice]
       cargo xtask differential --seeds N [--first S] | --seed S";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    run(&words)
}

/// Stops at the first part that fails.
fn full() -> ExitCode {
    for words in FULL {
        println!("== {}", words.join(" "));
        let code = run(words);
        if code != ExitCode::SUCCESS {
            return code;
        }
    }
    ExitCode::SUCCESS
}

fn run(words: &[&str]) -> ExitCode {
    match *words {
        ["full"] => full(),
        ["tidy"] => tidy(),
        ["stories"] => stories::run(&Tree::read()),
        ["clients"] => clients::run(&Tree::read()),
        ["drivers"] => drivers::run(&Tree::read()),
        ["dqlite"] => dqlite::run(&Tree::read()),
        ["replicas"] => replicas::run(&Tree::read(), false),
        ["replicas", "--measure"] => replicas::run(&Tree::read(), true),
        ["peers", ref words @ ..] => peers::run(&Tree::read(), words),
        ["console"] => console::run(&Tree::read(), None),
        ["console", picture] => console::run(&Tree::read(), Some(picture)),
        ["tuned"] => tuned::run(&Tree::read()),
        ["valgrind"] => valgrind::run(&Tree::read()),
        ["pods"] => pods::run(&Tree::read()),
        ["install"] => install::run(&Tree::read()),
        ["upgrade", ref programs @ ..] => upgrade::run(&Tree::read(), programs),
        ["rules"] => rules::print(&Tree::read()),
        ["licences"] => licences::write(&Tree::read()),
        ["settings"] => settings::write(&Tree::read()),
        ["planted"] => planted::run(&Tree::read(), ""),
        ["planted", word] => planted::run(&Tree::read(), word),
        ["sim", ref words @ ..] => sim::run(words),
        ["differential", ..] => sim::run(words),
        _ => {
            eprintln!("{USAGE}");
            ExitCode::from(2)
        }
    }
}

/// Runs every check and prints what each found.
fn tidy() -> ExitCode {
    let tree = Tree::read();
    let checks: [(&str, Vec<String>); 10] = [
        ("layers", layers::check(&tree)),
        ("folders", folders::check(&tree)),
        ("signatures", signatures::check(&tree)),
        ("source", source::check(&tree)),
        ("width", width::check(&tree)),
        ("rules", rules::check(&tree)),
        ("docs", docs::check(&tree)),
        ("settings", settings::check(&tree)),
        ("planted", planted::check(&tree)),
        ("licences", licences::check(&tree)),
    ];
    let mut found = 0;
    for (name, problems) in checks {
        println!(
            "tidy {name}: {}",
            if problems.is_empty() { "ok" } else { "FAILED" }
        );
        for problem in &problems {
            println!("  {problem}");
        }
        found += problems.len();
    }
    if found == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
