//! The cluster that an application's databases move into or out of.

use crate::client::profile::FILE_NAME;
use crate::client::remote::NodeAddress;
use crate::client::{Client, ClientError, path_segment};
use crate::commands::{activity, db, files};
use crate::output::json::text_at;
use crate::output::terminal;
use crate::services::Catalog;
use serde_json::json;
use sqlrep_node::SERVICES;
use sqlrep_service::catalog::DEFAULT_DATABASE;
use std::io;
use std::path::Path;

/// Decides what becomes of a database that exists on this machine.
pub(in crate::commands::init) enum Cluster {
    /// This machine's node will form it, from the application's files.
    New,
    /// It has its data from elsewhere, and can't be reached yet.
    Foreign,
    /// This machine's node is a member.
    Running(Box<Member>),
}

impl Cluster {
    /// Returns whether the database with this `name` is known to have no tables.
    pub(super) fn lacks_data(&self, name: Option<&str>) -> Result<bool, String> {
        match self {
            Self::New => Ok(true),
            Self::Foreign => Ok(false),
            Self::Running(member) => Ok(!member.has_data(name)?),
        }
    }

    /// Fails unless a database at `path` can become the one with this `name`.
    pub(super) fn check_accepts(&self, path: &Path, name: Option<&str>) -> Result<(), String> {
        if self.lacks_data(name)? {
            return Ok(());
        }
        let why = match self {
            Self::Running(_) => "the cluster already has data",
            _ => "this machine gets its data from the cluster",
        };
        // Without the name, the load would replace another service's database.
        let database = name.unwrap_or(DEFAULT_DATABASE);
        Err(format!(
            "{} exists, but {why}. Move the file away, with any -wal or -journal file, and repeat \
             the command. If it is to replace the cluster's database, run this afterwards: sqlrep \
             load --database={database} FILE",
            path.display()
        ))
    }
}

/// The administrator's connection to a cluster.
pub(in crate::commands::init) struct Member(Client);

fn failed(error: ClientError) -> String {
    format!("this needs the cluster: {error}")
}

impl Member {
    pub(in crate::commands::init) fn of(directory: &Path) -> Result<Self, String> {
        NodeAddress::client_of_profile(directory.join(FILE_NAME)).map(Self)
    }

    /// Returns the cluster's record of its services, which release 0.1.7 doesn't have.
    fn read_services(&self) -> Result<Catalog, String> {
        let settings = self.0.quick().json("/settings");
        let settings = settings.map_err(|error| error.to_string())?;
        Catalog::decode(settings[SERVICES].as_str().unwrap_or_default())
    }

    /// Adds the cluster's services to `known`, or else returns a note for the operator. A machine
    /// can be set up before its cluster runs, and its node then reports a set-up that is outdated.
    pub(in crate::commands::init) fn add_services_to(&self, known: &mut Catalog) -> Option<String> {
        let added = self.read_services().map(|it| known.merge(it.entries()));
        added.err().map(|why| {
            format!(
                "If the cluster's services have changed, run sqlrep init again once this node is \
                 running.\nThe cluster didn't say: {why}"
            )
        })
    }

    /// Stores the services in the cluster, unless it has them. Without `is_required`, a failure is
    /// only a warning.
    pub(super) fn publish(&self, services: &Catalog, is_required: bool) -> Result<(), String> {
        let publish = || {
            let before = self.read_services()?;
            let mut after = before.clone();
            after.merge(services.entries());
            if after != before {
                let changed = self
                    .0
                    .change("/settings", &json!({ SERVICES: after.encode() }));
                changed.map_err(|error| error.to_string())?;
            }
            Ok::<_, String>(())
        };
        match publish() {
            Err(why) if is_required => Err(format!(
                "a change of the services needs a running cluster whose nodes all have this \
                 release: {why}"
            )),
            Err(why) if !services.is_empty() => {
                terminal::note(&format!(
                    "warning: the cluster may have an outdated record of its services, so give \
                     new machines this machine's secret: {why}\n"
                ));
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn database(&self, name: Option<&str>) -> Client {
        let client = self.0.unlimited();
        match name {
            Some(name) => client.with_database(name),
            None => client,
        }
    }

    fn exists(&self, name: &str) -> Result<bool, String> {
        let all = self.0.json("/v1/databases").map_err(failed)?;
        let names = all["names"].as_array();
        Ok(names.is_some_and(|names| names.iter().any(|it| it == name)))
    }

    fn has_data(&self, name: Option<&str>) -> Result<bool, String> {
        if name.map(|name| self.exists(name)).transpose()? == Some(false) {
            return Ok(false);
        }
        // SQLite's own tables stay when the others are dropped.
        let query =
            json!([r"SELECT 1 FROM sqlite_schema WHERE name NOT LIKE 'sqlite\_%' ESCAPE '\'"]);
        let results = self
            .database(name)
            .limited()
            .request(&query, "linearizable");
        match results.map_err(failed)?.pop() {
            Some(result) if result.error.is_none() => Ok(!result.values.is_empty()),
            result => {
                let why = result.and_then(|it| it.error).unwrap_or_default();
                Err(failed(ClientError::Rejected(why)))
            }
        }
    }

    /// Creates a named database unless it exists.
    pub(super) fn create(&self, name: &str) -> Result<(), String> {
        if self.exists(name)? {
            return Ok(());
        }
        let setting = json!({ "databases": "true" });
        self.0.change("/settings", &setting).map_err(failed)?;
        let path = format!("{}/{}/create", db::PATH, path_segment(name));
        self.0
            .send_command("POST", &path, &json!({}))
            .map_err(failed)
    }

    pub(super) fn load(&self, name: Option<&str>, file: &Path) -> io::Result<()> {
        files::restore(&self.database(name), file).map_err(io::Error::other)
    }

    pub(super) fn export(&self, name: Option<&str>, file: &Path) -> io::Result<()> {
        // Without a name, the download would mention the other databases.
        let name = name.unwrap_or(DEFAULT_DATABASE);
        files::save(&self.database(Some(name)), file, false).map_err(io::Error::other)
    }

    /// Returns a node on which one of the `databases` is in use, or may be at any moment. A mount
    /// that no program uses has up to `idle` connections.
    pub(super) fn find_user(
        &self,
        databases: &[Option<&str>],
        idle: u64,
    ) -> Result<Option<String>, String> {
        let all = self.0.json("/v1/mounts").map_err(failed)?;
        activity::warn_about_missing(&all, "the mounts");
        let mut mounts = all["mounts"].as_array().into_iter().flatten();
        let used = mounts.find(|mount| {
            let state = mount["application"]["state"].as_str();
            databases.contains(&mount["database"].as_str())
                && (mount["connections"].as_u64() > Some(idle)
                    || state.is_some_and(|it| it != "stopped"))
        });
        Ok(used.map(|mount| text_at(mount, "/node")))
    }
}
