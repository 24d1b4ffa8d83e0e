//! `sqlrep backup --each`: exports many databases, each to a file of its own.

use super::arguments::BackupArguments;
use super::error::file_error;
use super::save::{SaveOptions, save_with};
use crate::client::Client;
use crate::client::each::Done;
use std::collections::BTreeSet;
use std::path::Path;

/// What stands for the name of a database in the path.
const NAME: &str = "{}";

pub(super) fn export(
    client: Client,
    arguments: &BackupArguments,
    options: &SaveOptions,
) -> Result<(), String> {
    let template = arguments.file.to_str().filter(|path| path.contains(NAME));
    let template =
        template.ok_or("with --each, the path needs {} for the name, as in 'exports/{}.db'")?;
    let (selection, mut seen) = (arguments.each.select(client)?, BTreeSet::new());
    if !cfg!(target_os = "linux")
        && let Some(name) = selection
            .names
            .iter()
            .find(|it| !seen.insert(it.to_lowercase()))
    {
        return Err(format!(
            "{name:?} differs from another name only in case, which this system may ignore; \
             leave it out with --except, and export it with --database"
        ));
    }
    selection.run_and_print(false, |client, name| {
        // The node enforces this too, but its list mustn't decide where files are written.
        if name.contains(['/', '\\']) || name == ".." {
            return Err("the name can't be a part of a path".to_owned());
        }
        let path = template.replace(NAME, name);
        let file = Path::new(&path);
        let created = file
            .parent()
            .map_or(Ok(()), std::fs::create_dir_all)
            .map_err(file_error(file));
        let saved = created.and_then(|()| save_with(client, (&arguments.file, file), options));
        saved.map_err(|error| error.to_string())?;
        Ok(Done {
            text: format!("exported to {path}"),
            json: serde_json::json!({ "file": path }),
        })
    })
}
