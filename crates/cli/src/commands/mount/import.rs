//! `sqlrep db import`, which imports the ordinary SQLite files of a mounted directory.

use crate::exit::Exit;
use crate::output::{terminal, waiting};
use sqlrep_user_file::UserFile;
use sqlrep_user_file::unreplicated::Search;
use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;

pub(crate) fn import_directory(directory: &Path) -> Exit {
    terminal::print_result(import_all(directory))
}

fn import_all(directory: &Path) -> Result<String, Box<dyn Error>> {
    let search = Search::new(directory, &[])?;
    if !search.is_mounted() {
        let why = "isn't a node's --mount-dir; to replicate a file there, restart the node with \
                   --mount-database NAME=FILE --init-from FILE";
        return Err(format!("{} {why}", directory.display()).into());
    }
    let (files, mut failures) = (BTreeSet::from_iter(search.flatten()), 0);
    for file in &files {
        let name = file.to_string_lossy();
        match waiting::show("importing", || {
            import(&directory.canonicalize()?.join(file))
        }) {
            Ok(()) => terminal::note(&format!("Imported {name:?}.\n")),
            Err(error) => {
                failures += 1;
                terminal::error(format!("failed to import {name:?}: {error}"));
            }
        }
    }
    match (failures, files.len()) {
        (0, 1) => Ok("Imported 1 file.\n".to_owned()),
        (0, all) => Ok(format!("Imported {all} files.\n")),
        (_, all) => Err(format!("failed to import {failures} of {all} files").into()),
    }
}

fn import(path: &Path) -> Result<(), Box<dyn Error>> {
    // The node can't see the writers of another user's file.
    if let Some(file) = UserFile::open(path)?
        && file.is_in_use()?
    {
        return Err("it is in use; stop its program first".into());
    }
    Ok(sqlrep_extension::direct::import(
        path,
        path.metadata()?.len(),
    )?)
}
