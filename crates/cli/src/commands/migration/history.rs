//! The form with a directory, which records the names of a database's migrations in a table.

use super::cascades::Rebuilds;
use super::database::{Database, row, rows};
use super::layout::{self, position};
use super::step::{Step, literal};
use super::steps::{self, Migration};
use super::transaction::{OUTDATED, Transaction};
use crate::client::each::Done;
use serde_json::json;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;

const TABLE: &str = "_sqlrep_migrations";

const USER_TABLES: &str = "sqlite_schema
    WHERE type = 'table' AND name NOT GLOB 'sqlite_*' AND name != '_sqlrep_migrations'";

/// The migrations of a directory, in order.
pub(super) struct History {
    names: Vec<String>,
    /// An error matters only if that script has to run, because another tool may have run it.
    scripts: Vec<Result<Migration, String>>,
    /// The number of migrations that `--baseline` covers.
    baseline: Option<usize>,
}

impl History {
    pub(super) fn read(
        directory: &Path,
        baseline: Option<&str>,
        keys: Option<bool>,
    ) -> Result<Self, String> {
        let (mut names, mut scripts) = (Vec::new(), Vec::new());
        let mut rebuilds = Rebuilds::default();
        for entry in layout::list(directory)? {
            let name = &entry.name;
            let file = super::text::read_file(&entry.script)
                .map_err(|error| format!("{name}: {error}"))?;
            let migration = steps::read(&file, None, keys, &mut rebuilds);
            let migration = entry.reject_undo_file().and(migration);
            scripts.push(migration.map_err(|why| format!("{name}: {why}")));
            names.push(entry.name);
        }
        let baseline = baseline.map(|it| find_baseline(&names, it)).transpose()?;
        Ok(Self {
            names,
            scripts,
            baseline,
        })
    }

    pub(super) fn run(&self, database: &dyn Database, is_dry: bool) -> Result<Done, String> {
        let mut baseline = self.read_progress(database)?;
        if baseline.start > 0 && self.baseline > Some(baseline.start) {
            return Err(format!(
                "its table {TABLE} ends at {}, before the baseline; omit --baseline to run the \
                 later migrations, or add their names to that table",
                self.names[baseline.start - 1]
            ));
        }
        // The last migration of a baseline decides which of the others it covers.
        let settled = baseline.len().saturating_sub(1);
        layout::check_timestamps(&self.names[baseline.start..], settled)?;
        if let Some(Err(why)) = self.scripts[baseline.end..].iter().find(|it| it.is_err()) {
            return Err(why.clone());
        }
        if is_dry {
            let pending = &self.names[baseline.end..];
            return Ok(self.report(self.names[baseline].last(), pending, true));
        }
        let (mut recorded, mut applied) = (None, Vec::new());
        while baseline.start < self.names.len() {
            let next = self.advance(database, &baseline).and_then(|is_committed| {
                if !is_committed {
                    let next = Some(self.read_progress(database)?);
                    return next
                        .filter(|it| it.start > baseline.start)
                        .ok_or(OUTDATED.to_owned());
                }
                recorded = recorded.or(self.names[baseline.clone()].last());
                applied.extend(self.names.get(baseline.end).cloned());
                Ok(baseline.end + 1..baseline.end + 1)
            });
            baseline = next.map_err(|why| match applied.last() {
                Some(last) => format!("{why} (the migrations up to {last} stay applied)"),
                None => why,
            })?;
        }
        Ok(self.report(recorded, &applied, false))
    }

    /// Returns the migrations to record without running them, which are usually none. Those before
    /// the range are recorded, and those after it have to run.
    fn read_progress(&self, database: &dyn Database) -> Result<Range<usize>, String> {
        let [has_record, tables]: [u64; 2] = row(&database.read(&format!(
            "SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = '{TABLE}'), count(*)
             FROM {USER_TABLES}"
        ))?)?;
        let recorded: Vec<[String; 1]> = match has_record {
            0 => Vec::new(),
            _ => rows(&database.read(&format!("SELECT name FROM {TABLE}"))?)?,
        };
        if recorded.is_empty() && tables > 0 {
            let why = "the database has tables, but no record of its migrations; pass --baseline \
                       with the last migration that it already has, or --baseline none";
            return Ok(0..self.baseline.ok_or(why)?);
        }
        let mut others = BTreeSet::from_iter(recorded.iter().flatten());
        let count = self.names.iter().take_while(|it| others.remove(it)).count();
        let pending = BTreeSet::from_iter(&self.names[count..]);
        let unknown = others.difference(&pending).next();
        match (self.names.get(count), unknown, others.first()) {
            (Some(next), Some(unknown), _) => Err(format!(
                "the database has {unknown}, which isn't in the directory, and lacks {next}; \
                 restore the file, or update or delete its row in the table {TABLE}"
            )),
            (Some(next), None, Some(later)) => Err(format!(
                "the database lacks {next}, but has the later migration {later}; renumber the \
                 missing migration so that it comes last"
            )),
            // The deployment of an earlier version of the application must succeed.
            (None, Some(unknown), _) => {
                database.warn(&format!(
                    "the database has {unknown}, which isn't in the directory"
                ));
                Ok(count..count)
            }
            _ => Ok(count..count),
        }
    }

    /// Records `baseline` and runs the migration after it. They share a transaction, so that a
    /// wrong baseline isn't kept if it makes that migration fail.
    fn advance(&self, database: &dyn Database, baseline: &Range<usize>) -> Result<bool, String> {
        let (nothing, script) = (Ok(Migration::default()), self.scripts.get(baseline.end));
        let migration = script.unwrap_or(&nothing).as_ref().map_err(String::clone)?;
        let last = baseline.end.min(self.names.len() - 1);
        let columns = "name TEXT PRIMARY KEY NOT NULL, applied_at TEXT";
        let other = format!(
            "(SELECT count(*) AS n FROM {TABLE}) WHERE n != {}",
            baseline.start
        );
        let guard = vec![
            Step::added(format!("CREATE TABLE IF NOT EXISTS {TABLE} ({columns})")),
            Step::check(&other, None, OUTDATED),
        ];
        let record = Vec::from_iter((baseline.start..=last).map(|at| {
            let name = literal(&self.names[at]);
            let time = if at < baseline.end {
                "NULL"
            } else {
                "datetime()"
            };
            Step::added(format!(
                "INSERT INTO {TABLE} (name, applied_at) VALUES ({name}, {time})"
            ))
        }));
        let name = &self.names[last];
        let transaction = Transaction {
            name,
            guard,
            migration,
            record,
        };
        let is_committed = transaction
            .run(database)
            .map_err(|why| format!("{name}: {why}"))?;
        if is_committed && script.is_some() && migration.steps.is_empty() {
            database.warn(&format!(
                "{name} has no statements, and is recorded as applied"
            ));
        }
        Ok(is_committed)
    }

    fn report(&self, baseline: Option<&String>, names: &[String], is_dry: bool) -> Done {
        let (record, apply, key) = match is_dry {
            true => ("would record", "would apply", "pending"),
            false => ("recorded", "applied", "applied"),
        };
        let mut parts = Vec::from_iter(baseline.map(|it| format!("{record} the baseline {it}")));
        if !names.is_empty() {
            parts.push(format!("{apply} {}", names.join(", ")));
        }
        if parts.is_empty() {
            parts.extend(self.names.last().map(|it| format!("already at {it}")));
        }
        let is_migrated = !is_dry && !names.is_empty();
        Done {
            text: parts.join("; "),
            json: json!({ "baseline": baseline, key: names, "migrated": is_migrated }),
        }
    }
}

/// Returns the number of migrations up to and including the one that `wanted` names.
fn find_baseline(names: &[String], wanted: &str) -> Result<usize, String> {
    let number = wanted.parse::<u128>().ok();
    let file = Path::new(wanted).file_name().and_then(|it| it.to_str());
    let is_wanted = |name: &str| match number {
        Some(_) => position(name).map(|it| it.0) == number,
        None => matches!(
            file.and_then(|it| name.strip_prefix(it)),
            Some("" | ".sql" | ".up.sql")
        ),
    };
    match Vec::from_iter((0..names.len()).filter(|at| is_wanted(&names[*at])))[..] {
        [at] => Ok(at + 1),
        [] if wanted == "none" => Ok(0),
        [] => Err(format!("--baseline {wanted:?} matches no migration")),
        _ => Err(format!(
            "--baseline {wanted:?} matches several migrations; give the whole name"
        )),
    }
}
