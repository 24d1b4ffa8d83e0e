//! The form with one script, which keeps a database's progress in `user_version`.

use super::cascades::Rebuilds;
use super::database::{Database, row};
use super::step::Step;
use super::steps::{self, Migration};
use super::transaction::{OUTDATED, Transaction};
use crate::client::each::Done;
use serde_json::json;

pub(super) struct Versioned {
    from: i32,
    to: i32,
    migration: Migration,
}

impl Versioned {
    pub(super) fn read(
        file: &[u8],
        from: i32,
        to: i32,
        keys: Option<bool>,
    ) -> Result<Self, String> {
        let migration = steps::read(file, Some(to), keys, &mut Rebuilds::default())?;
        if migration.steps.is_empty() {
            return Err("the script has no statements".to_owned());
        }
        Ok(Self {
            from,
            to,
            migration,
        })
    }

    pub(super) fn run(&self, database: &dyn Database, is_dry: bool) -> Result<Done, String> {
        let Self {
            from,
            to,
            migration,
        } = self;
        // A database that is done shouldn't be scanned for violations.
        if (is_dry || migration.foreign_keys.may_be_violated())
            && let Some(done) = self.check_version(database)?
        {
            return Ok(done);
        }
        if is_dry {
            return Ok(Done {
                text: format!("would migrate to version {to}"),
                json: json!({ "version": from, "migrated": false }),
            });
        }
        let other = format!("pragma_user_version WHERE user_version != {from}");
        let transaction = Transaction {
            name: "the script",
            guard: vec![Step::check(&other, None, OUTDATED)],
            migration,
            record: vec![Step::added(format!("PRAGMA user_version = {to}"))],
        };
        match transaction.run(database)? {
            true => Ok(done(*to, true)),
            false => self
                .check_version(database)?
                .ok_or_else(|| OUTDATED.to_owned()),
        }
    }

    /// Returns `None` if the database needs this migration.
    fn check_version(&self, database: &dyn Database) -> Result<Option<Done>, String> {
        match row::<[i32; 1]>(&database.read("PRAGMA user_version")?)? {
            [found] if found >= self.to => Ok(Some(done(found, false))),
            [found] if found == self.from => Ok(None),
            [found] => Err(format!(
                "it is at version {found}, but the script needs version {}; run the earlier \
                 migrations first, or pass --from-version",
                self.from
            )),
        }
    }
}

fn done(version: i32, is_migrated: bool) -> Done {
    let what = if is_migrated {
        "migrated to"
    } else {
        "already at"
    };
    Done {
        text: format!("{what} version {version}"),
        json: json!({ "version": version, "migrated": is_migrated }),
    }
}
