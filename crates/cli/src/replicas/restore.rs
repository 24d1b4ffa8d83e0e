//! `sqlrep restore`: restores a database file from a continuous backup.

use super::arguments::{Check, RestoreArguments};
use super::{block_on, list, report_error, resolve};
use crate::exit::Exit;
use crate::terminal::{self, escape_control};
use rusqlite::{Connection, OpenFlags};
use sqlrep_backup::{BackupError, Goal, Plan, Restored, restore_goal};
use std::path::{Path, PathBuf};

/// Runs `sqlrep restore`, and prints which state was restored.
pub(crate) fn run(arguments: &RestoreArguments) -> Exit {
    match run_restore(arguments) {
        Ok(text) => terminal::print_result(Ok::<_, String>(text)),
        Err(exit) => exit,
    }
}

fn run_restore(arguments: &RestoreArguments) -> Result<String, Exit> {
    let location = resolve::replica(&arguments.address).map_err(|error| report_error(&error))?;
    let Some(to) = arguments.output.clone().or(location.database) else {
        terminal::error("the output file is missing; specify it with -o FILE");
        return Err(Exit::Usage);
    };
    if to.exists() && !arguments.dry_run {
        let name = escape_control(&to.display().to_string());
        if arguments.if_db_not_exists {
            return Ok(format!("{name} already exists\n"));
        }
        if !arguments.force {
            terminal::error(format!(
                "{name} already exists; use --force to overwrite it"
            ));
            return Err(Exit::Failed);
        }
    }
    let goal = match (arguments.txid, arguments.timestamp) {
        (Some(txid), _) => Goal::Txid(txid),
        (None, Some(time)) => Goal::Before(time.as_millisecond()),
        (None, None) => Goal::Newest,
    };
    block_on(async {
        let store = location.place.open()?;
        let goal = match arguments.raft_index {
            Some(index) => Goal::at_log_index(&*store, index).await?,
            None => goal,
        };
        let plan = match Plan::find(&store, goal).await {
            Err(BackupError::Empty { place }) if arguments.if_replica_exists => {
                return Ok(format!("{} has no backup\n", escape_control(&place)));
            }
            plan => plan?,
        };
        if arguments.dry_run {
            return Ok(list::table(&plan.files));
        }
        let restored = restore_goal(store, plan, goal, to.clone()).await?;
        finish(restored, arguments, to)
    })
}

/// Runs the requested integrity check, then moves the restored database into place.
fn finish(
    restored: Restored,
    arguments: &RestoreArguments,
    to: PathBuf,
) -> Result<String, BackupError> {
    check(restored.path(), arguments.integrity_check)?;
    let (txid, bytes, time) = (restored.txid, restored.bytes, list::time(restored.unix_ms));
    restored.persist(arguments.force)?;
    let name = escape_control(&to.display().to_string());
    Ok(format!(
        "{name}: {bytes} bytes, transaction {txid} from {time}\n"
    ))
}

fn check(path: &Path, how: Check) -> Result<(), BackupError> {
    let pragma = match how {
        Check::None => return Ok(()),
        Check::Quick => "quick_check",
        Check::Full => "integrity_check",
    };
    let checked = || -> rusqlite::Result<String> {
        // Nothing writes to the file. With `immutable`, SQLite creates no files next to it.
        let url = format!(
            "file:{}?immutable=1",
            path.display()
                .to_string()
                .replace('%', "%25")
                .replace('?', "%3f")
                .replace('#', "%23")
        );
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
        let database = Connection::open_with_flags(url, flags)?;
        database.pragma_query_value(None, pragma, |row| row.get(0))
    };
    let problem = match checked() {
        Ok(result) if result == "ok" => return Ok(()),
        Ok(result) => result,
        Err(error) => error.to_string(),
    };
    Err(BackupError::Unknown {
        what: format!(
            "the restored database failed SQLite's integrity check: {}",
            escape_control(&problem)
        ),
    })
}
