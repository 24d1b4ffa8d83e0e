//! Maps the name in an OPEN or DUMP request to a database.
//!
//! Invariant: two names open the same database only if the operator has said so. While the setting
//! `databases` is off, the first name that is opened becomes the alias of the default database.
//! That is a cluster setting, so every node rejects other names from then on, and the name keeps
//! its data when `databases` is turned on.

use crate::Dqlite;
use crate::failure::{Failure, code};
use crate::names::alias_of;
use sqlrep_core::CatalogError;
use sqlrep_service::QueryOptions;
use sqlrep_service::catalog::{Catalog, DEFAULT_DATABASE, DatabaseError, Handle};
use sqlrep_sql::{Outcome, Request};
use std::time::Duration;

/// Timeout for storing the first name.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(10);

/// The database that a connection has opened.
pub(crate) struct Opened {
    pub(crate) name: String,
    pub(crate) database: Handle,
}

/// How the cluster interprets a name.
pub(crate) enum Meaning<'a> {
    Default,
    Named(&'a dyn Catalog),
    /// The cluster has one database, which has no name yet.
    Unclaimed(&'a dyn Catalog),
    /// The cluster has one database, which has these other names.
    Unknown(Vec<String>),
}

impl Dqlite {
    /// Interprets a name according to the settings that this node has applied.
    pub(crate) fn meaning(&self, name: &str) -> Meaning<'_> {
        let Some(catalog) = self.admin.catalog() else {
            return Meaning::Default;
        };
        let has_named = catalog.is_enabled_here();
        let aliases = catalog.default_aliases();
        if aliases.contains(&alias_of(name)) || (has_named && name == DEFAULT_DATABASE) {
            Meaning::Default
        } else if has_named {
            Meaning::Named(catalog)
        } else if aliases.is_empty() {
            Meaning::Unclaimed(catalog)
        } else {
            Meaning::Unknown(aliases)
        }
    }

    /// Opens a database, and creates it if necessary.
    pub(crate) async fn open(&self, name: &str) -> Result<Opened, Failure> {
        let name = self.resolve(name).await?.to_owned();
        let database = self.handles.open(&name).await?;
        Ok(Opened { name, database })
    }

    /// Returns the name that the client's database has in the catalog.
    async fn resolve<'n>(&self, name: &'n str) -> Result<&'n str, Failure> {
        // A new leader may not have applied the setting yet.
        if let Some(catalog) = self.admin.catalog() {
            catalog.is_enabled().await?;
        }
        if let Meaning::Unclaimed(catalog) = self.meaning(name) {
            catalog
                .claim_default(&alias_of(name), CLAIM_TIMEOUT)
                .await?;
        }
        let catalog = match self.meaning(name) {
            Meaning::Named(catalog) => catalog,
            Meaning::Default => return Ok(DEFAULT_DATABASE),
            Meaning::Unknown(aliases) => return Err(reject_second_name(name, &aliases)),
            Meaning::Unclaimed(_) => {
                let text = "the setting default_aliases was changed concurrently; retry";
                return Err(Failure::new(code::BUSY, text));
            }
        };
        // This node's catalog may still have a database that was deleted through another node.
        match catalog.describe(name).await {
            Err(DatabaseError::NotFound) => self.create(catalog, name).await?,
            found => drop(found?),
        }
        Ok(name)
    }

    async fn create(&self, catalog: &dyn Catalog, name: &str) -> Result<(), Failure> {
        if catalog.default_aliases().is_empty() && self.default_has_tables().await? {
            let text = format!(
                "the database {name:?} wasn't created, because its data may be in the default \
                 database, which has tables but no name in dqlite's protocol. If so, add the name \
                 to the setting default_aliases. Otherwise run `sqlrep settings \
                 default_aliases=default`"
            );
            return Err(Failure::new(code::ERROR, text));
        }
        match catalog.create(name).await {
            Ok(_) | Err(DatabaseError::Change(CatalogError::Exists)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    async fn default_has_tables(&self) -> Result<bool, Failure> {
        let request = Request::query("SELECT 1 FROM sqlite_schema LIMIT 1");
        let default = self.handles.open(DEFAULT_DATABASE).await?;
        let response = default
            .sql
            .query(request, QueryOptions::linearizable())
            .await;
        let outcomes = response.map_err(DatabaseError::from)?.reply.outcomes;
        Ok(!matches!(&outcomes[..], [Outcome::Rows(rows)] if rows.values.is_empty()))
    }
}

fn reject_second_name(name: &str, aliases: &[String]) -> Failure {
    let aliases = aliases.join(",");
    let text = format!(
        "the database {name:?} wasn't opened, because this cluster has a single database, which \
         clients open as {aliases}. To give each name a database of its own, run `sqlrep settings \
         databases=true`. To open the same database under both names, run `sqlrep settings \
         'default_aliases={aliases},{}'`",
        alias_of(name)
    );
    Failure::new(code::ERROR, text)
}
