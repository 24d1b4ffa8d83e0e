//! The command line of the simulation. Each seed runs in its own process, so that seeds share no
//! state and a panic fails only one seed.
#![forbid(unsafe_code)]
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "this is a command-line program"
)]

mod compare;
mod seed_range;
mod seeds;
mod single_seed;

use std::process::ExitCode;

const USAGE: &str = "usage: sqlrep-sim [differential] --seeds N [--first S]
       sqlrep-sim [differential] --seed S
       sqlrep-sim --minutes N
       sqlrep-sim --seed S --trace | --twice";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let number = |word: &str| word.parse::<u64>().ok();
    match words[..] {
        ["--seed", seed] => number(seed).map_or_else(usage, |seed| single_seed::run(seed, false)),
        ["--seed", seed, "--trace"] => {
            number(seed).map_or_else(usage, |seed| single_seed::run(seed, true))
        }
        ["--seed", seed, "--twice"] => number(seed).map_or_else(usage, seed_range::twice),
        ["differential", "--seed", seed] => {
            number(seed).map_or_else(usage, |seed| compare::run(seed, 1))
        }
        ["differential", "--seeds", count] => {
            number(count).map_or_else(usage, |count| compare::run(1, count))
        }
        ["differential", "--seeds", count, "--first", first] => {
            match (number(count), number(first)) {
                (Some(count), Some(first)) => compare::run(first, count),
                _ => usage(),
            }
        }
        ["--minutes", minutes] => number(minutes)
            .filter(|it| *it > 0)
            .map_or_else(usage, seed_range::run_new),
        ["--seeds", count] => number(count).map_or_else(usage, |count| seed_range::run(1..=count)),
        ["--seeds", count, "--first", first] => match (number(count), number(first)) {
            (Some(count), Some(first)) => seed_range::run(first..first + count),
            _ => usage(),
        },
        _ => usage(),
    }
}

fn usage() -> ExitCode {
    eprintln!("{USAGE}");
    ExitCode::from(2)
}
