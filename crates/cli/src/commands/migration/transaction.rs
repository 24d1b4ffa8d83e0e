//! Runs one migration in one request, and checks the foreign keys that SQLite didn't enforce.

use super::database::{Database, row, rows};
use super::foreign_keys::Check;
use super::step::{FAILURE, Step};
use super::steps::{Migration, VIOLATED};
use super::violations::{self, VIOLATED_KEYS, Violations};
use serde_json::Value;

pub(super) const OUTDATED: &str = "the database has just changed; run this command again";

pub(super) struct Transaction<'a> {
    /// What warnings call the migration.
    pub(super) name: &'a str,
    /// Statements that fail on purpose unless this migration is the next.
    pub(super) guard: Vec<Step>,
    pub(super) migration: &'a Migration,
    /// Statements after which the guard fails.
    pub(super) record: Vec<Step>,
}

enum Outcome {
    Committed,
    Outdated,
    /// The transaction was rolled back, because its final query had this result.
    Violated(Value),
}

impl Outcome {
    const fn is_committed(&self) -> bool {
        matches!(self, Self::Committed)
    }
}

impl Transaction<'_> {
    /// Returns false if the guard has failed, as it does when another command was faster, or when
    /// a request was repeated after its response was lost.
    pub(super) fn run(&self, database: &dyn Database) -> Result<bool, String> {
        let (keys, mut check) = (&self.migration.foreign_keys, Check::Needless);
        if keys.may_be_violated() {
            check = keys.check(row::<[u8; 1]>(&database.read("PRAGMA foreign_keys")?)? == [1]);
        }
        match check {
            Check::Needless => Ok(self.attempt(database, None)?.is_committed()),
            Check::Warn => self.run_and_warn(database),
            Check::Fail => self.run_strictly(database),
        }
    }

    /// Checks outside the transaction, so that the check can't fail it or delay other writers.
    fn run_and_warn(&self, database: &dyn Database) -> Result<bool, String> {
        let (old, name) = (Violations::read(database), self.name);
        let outcome = self.attempt(database, None)?;
        match old.and_then(|old| old.describe_new(database)) {
            Ok(None) => {}
            Ok(Some(new)) => database.warn(&format!(
                "foreign keys were off, and {name} has left {new}; PRAGMA foreign_key_check \
                 lists them"
            )),
            Err(why) => database.warn(&format!("failed to check foreign keys after {name}: {why}")),
        }
        Ok(outcome.is_committed())
    }

    /// The query for new violations depends on the schema that the script leaves. So the first
    /// attempt commits only if there are no violations at all, and otherwise reports their keys.
    fn run_strictly(&self, database: &dyn Database) -> Result<bool, String> {
        let keys = match self.attempt(database, Some(VIOLATED_KEYS))? {
            Outcome::Violated(keys) => rows(&keys)?,
            outcome => return Ok(outcome.is_committed()),
        };
        let new = Violations::read(database)?.query_for_new(&keys);
        match self.attempt(database, Some(&new))? {
            Outcome::Violated(new) => Err(format!(
                "{VIOLATED}: the script would leave {}. {}. To accept such rows, pass \
                 --foreign-keys=off",
                violations::describe(&new)?.unwrap_or_default(),
                self.migration.foreign_keys.advice()
            )),
            outcome => Ok(outcome.is_committed()),
        }
    }

    /// Sends the request, which is rolled back if the query `violations` has rows at its end.
    fn attempt(
        &self,
        database: &dyn Database,
        violations: Option<&str>,
    ) -> Result<Outcome, String> {
        // The node applies this pragma before the BEGIN only if it comes first.
        let setting = self.migration.foreign_keys.setting();
        let setting = setting.map(|on| Step::added(format!("PRAGMA foreign_keys = {on}")));
        let check = violations.map(|query| {
            [
                Step::added(format!("CREATE TEMP TABLE _sqlrep_violations AS {query}")),
                Step::added("SELECT * FROM temp._sqlrep_violations"),
                Step::check("temp._sqlrep_violations", None, VIOLATED),
                Step::added("DROP TABLE temp._sqlrep_violations"),
            ]
        });
        let mut steps = Vec::from_iter(setting.iter().chain(&self.guard));
        let script = steps.len()..steps.len() + self.migration.steps.len();
        steps.extend(&self.migration.steps);
        steps.extend(check.iter().flatten().chain(&self.record));

        let results = database.write(&Vec::from_iter(steps.iter().map(|step| &*step.sql)))?;
        let mut errors = results.iter().map(|it| it["error"].as_str()).enumerate();
        match errors.find_map(|(at, error)| Some((at, error?))) {
            None => Ok(Outcome::Committed),
            Some((at, FAILURE)) if at < script.start => Ok(Outcome::Outdated),
            Some((at, error)) if check.is_some() && at == script.end => Err(format!(
                "failed to check foreign keys: {error}; to do without the check, begin the \
                 script with PRAGMA foreign_keys=OFF"
            )),
            Some((at, FAILURE)) if check.is_some() && at > script.end => {
                Ok(Outcome::Violated(results[at - 1].clone()))
            }
            Some((at, error)) => Err(steps
                .get(at)
                .map_or(error.to_owned(), |it| it.explain(error))),
        }
    }
}
