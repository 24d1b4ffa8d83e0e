//! `sqlrep backups`: lists the files of a continuous backup.

use super::arguments::BackupsArguments;
use super::time::time;
use super::{block_on, named, report_error, resolve};
use crate::exit::Exit;
use crate::output::readable::Units;
use crate::output::table::plain;
use crate::output::terminal::{self, escape_control};
use comfy_table::{CellAlignment, Table, presets};
use serde_json::{Value, json};
use sqlrep_backup::rotation::{KeyUse, key_uses};
use sqlrep_backup::{StoredFile, list_files};
use sqlrep_env::Env;

/// Runs `sqlrep backups`.
pub(crate) fn run(arguments: &BackupsArguments) -> Exit {
    let place = match resolve::replica(&arguments.address) {
        Ok(location) => location.place,
        Err(error) => return report_error(&error),
    };
    if arguments.list_databases {
        return match block_on(named::list(&place, arguments.json)) {
            Ok(text) => terminal::print_result(Ok::<_, String>(text)),
            Err(exit) => exit,
        };
    }
    if arguments.list_keys {
        let text = match block_on(async { key_uses(&place.open()?, Env::real().clock).await }) {
            Ok(uses) if arguments.json => format!("{:#}\n", key_objects(&uses)),
            Ok(uses) => key_table(&uses),
            Err(exit) => return exit,
        };
        return terminal::print_result(Ok::<_, String>(text));
    }
    let listed = block_on(async {
        let selected = named::select(&place, &arguments.address, None).await?;
        let mut files = list_files(&*selected.store).await?;
        files.retain(|file| arguments.level.has(file.id.level.0));
        Ok(files)
    });
    match listed {
        Ok(files) if arguments.json => {
            terminal::print_result(Ok::<_, String>(format!("{:#}\n", objects(&files))))
        }
        Ok(files) if files.is_empty() => {
            terminal::note(&format!(
                "{} has no backup\n",
                escape_control(&place.to_string())
            ));
            Exit::Ok
        }
        Ok(files) => terminal::print_result(Ok::<_, String>(table(&files))),
        Err(exit) => exit,
    }
}

/// Formats the files as JSON, with the same keys as Litestream.
pub(super) fn objects(files: &[StoredFile]) -> Value {
    let object = |file: &StoredFile| {
        json!({
            "level": file.id.level.0,
            "name": file.id.name(),
            "min_txid": file.id.min.to_string(),
            "max_txid": file.id.max.to_string(),
            "size": file.bytes,
            "timestamp": time(file.unix_ms),
        })
    };
    files.iter().map(object).collect()
}

/// Formats one line for each file.
pub(super) fn table(files: &[StoredFile]) -> String {
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_header(["level", "min_txid", "max_txid", "size", "created"]);
    let units = Units::of_stdout();
    for file in files {
        let id = file.id;
        table.add_row([
            id.level.0.to_string(),
            id.min.to_string(),
            id.max.to_string(),
            units.cell(file.bytes),
            time(file.unix_ms),
        ]);
    }
    if let Some(size) = table.column_mut(3) {
        size.set_cell_alignment(CellAlignment::Right);
    }
    plain(&table)
}

fn key_objects(uses: &[KeyUse]) -> Value {
    let object = |row: &KeyUse| {
        json!({
            "key": row.key,
            "newest_files": row.newest,
            "earlier_files": row.earlier,
        })
    };
    uses.iter().map(object).collect()
}

/// Formats one line for each key.
pub(crate) fn key_table(uses: &[KeyUse]) -> String {
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_header(["key", "files", "needed for"]);
    for row in uses {
        let need = match (row.newest, row.earlier) {
            (0, 0) => "nothing",
            (0, _) => "earlier states",
            _ => "the newest state",
        };
        // A post-quantum key has about two thousand characters.
        let key = format!("{:.20}", row.key.as_deref().unwrap_or("unknown"));
        table.add_row([key, (row.newest + row.earlier).to_string(), need.to_owned()]);
    }
    plain(&table)
}
