//! Maps the name in an OPEN or DUMP request to a database.

use crate::Dqlite;
use crate::failure::{Failure, code};
use sqlrep_core::CatalogError;
use sqlrep_service::QueryOptions;
use sqlrep_service::catalog::{Catalog, DEFAULT_DATABASE, DatabaseError, Handle};
use sqlrep_sql::{Outcome, Request};

/// The database that a connection has opened.
pub(crate) struct Opened {
    pub(crate) name: String,
    pub(crate) database: Handle,
}

/// How the cluster interprets a name.
pub(crate) enum Meaning<'a> {
    /// The cluster has one database, which every name opens.
    OnlyDatabase,
    Default,
    Named(&'a dyn Catalog),
}

impl Dqlite {
    /// Interprets a name according to the settings that this node has applied.
    pub(crate) fn meaning(&self, name: &str) -> Meaning<'_> {
        let Some(catalog) = self.admin.catalog().filter(|it| it.is_enabled_here()) else {
            return Meaning::OnlyDatabase;
        };
        let is_alias = catalog.default_aliases().iter().any(|alias| alias == name);
        match is_alias || name == DEFAULT_DATABASE {
            true => Meaning::Default,
            false => Meaning::Named(catalog),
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
        let catalog = match self.meaning(name) {
            Meaning::Named(catalog) => catalog,
            Meaning::Default => return Ok(DEFAULT_DATABASE),
            Meaning::OnlyDatabase => {
                if let Some(other) = self.names.add(name) {
                    tracing::warn!(
                        ?name,
                        ?other,
                        "a dqlite client opened another database name; all names refer to the \
                         same database unless the cluster setting databases is on"
                    );
                }
                return Ok(DEFAULT_DATABASE);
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
                 database, which every name opened before the setting databases was turned on. If \
                 so, add the name to the setting default_aliases. Otherwise run `sqlrep settings \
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
