//! `sqlrep copy-binary`, with which an image that has no `cp` hands the binary to another.

use crate::commands::library::{destination, replace_file};
use crate::exit::Exit;
use crate::output::terminal;
use std::fs::File;
use std::path::Path;
use std::{env, io};

pub(crate) fn run(path: &Path) -> Exit {
    let path = destination(path, "sqlrep");
    let copied = env::current_exe()
        .and_then(File::open)
        .map_err(|error| io::Error::other(format!("failed to read this binary: {error}")))
        .and_then(|binary| replace_file(&path, binary));
    terminal::print_result(copied.map(|()| format!("{}\n", path.display())))
}
