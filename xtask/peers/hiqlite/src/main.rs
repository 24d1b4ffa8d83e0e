//! The helper that `cargo xtask peers` runs for hiqlite's nodes, plain SQLite and the raw disk
//! probe.
//!
//! The helper reads commands such as `insert 64 1000`: a workload, a number of clients and a
//! duration in milliseconds. It responds to each with the number of completed operations, the
//! number of rejected operations and the elapsed seconds. It exits when its standard input closes.
#![forbid(unsafe_code)]

mod baselines;
mod hiqlite;
mod work;

use std::io::{self, Write};
use std::path::Path;
use work::LoadSpec;

/// Any error makes the process print the error and exit.
type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

fn main() -> Outcome<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words[..] {
        ["raw", directory] => {
            let mut raw = baselines::Raw::new(Path::new(directory))?;
            serve(|spec| raw.slice(spec))
        }
        ["sqlite", directory] => {
            let mut sqlite = baselines::Sqlite::new(Path::new(directory))?;
            serve(|spec| sqlite.slice(spec))
        }
        ["hiqlite", directory, id, ref addresses @ ..] => {
            let runtime = tokio::runtime::Runtime::new()?;
            let node =
                runtime.block_on(hiqlite::Member::start(directory, id.parse()?, addresses))?;
            serve(|spec| runtime.block_on(node.slice(spec)))?;
            runtime.block_on(node.stop())
        }
        _ => Err("usage: peers raw DIR | sqlite DIR | hiqlite DIR ID ADDRESS...".into()),
    }
}

/// Prints `ready`, and then responds to each command line.
fn serve(mut slice: impl FnMut(LoadSpec) -> Outcome<work::SliceResult>) -> Outcome<()> {
    println!("ready");
    for line in io::stdin().lines() {
        let done = slice(line?.parse()?)?;
        println!("{} {} {:.6}", done.operations, done.rejected, done.seconds);
        io::stdout().flush()?;
    }
    Ok(())
}
