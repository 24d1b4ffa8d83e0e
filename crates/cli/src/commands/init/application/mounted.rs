//! One path of a service, which becomes a link into the service's local directory.
//!
//! The application's own directory keeps its owner and mode. It may therefore be one that systemd
//! manages, or one that all machines share.

use super::cluster::Cluster;
use super::database::{self, Found};
use crate::commands::init::files::failed;
use crate::services::{Application, Layout, Owner};
use sqlrep_extension::direct::read_marker;
use sqlrep_user_file::paths::{MOVED, check_free, locate, remove_if_exists, with_suffix};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

pub(super) struct Mounted {
    pub(super) path: PathBuf,
    /// `None` for the default database.
    pub(super) database: Option<String>,
    pub(super) marker: PathBuf,
    target: PathBuf,
    /// The ordinary database at the path.
    pub(super) found: Option<Found>,
}

impl Mounted {
    /// `will_exist` says whether systemd creates the path's directory.
    pub(super) fn check(
        path: &Path,
        application: &Application,
        layout: &Layout,
        cluster: &Cluster,
        will_exist: bool,
    ) -> Result<Self, String> {
        let shown = path.display();
        let marker = layout.marker(path);
        let is_new = matches!(cluster, Cluster::New);
        let is_linked = layout.is_linked(path);
        let has_seed = database::is_database(&marker)?;
        if has_seed && !(is_new && is_linked) {
            return Err(format!(
                "{} is a database that an earlier sqlrep init took from {shown}; move it away, or \
                 back to that path",
                marker.display()
            ));
        }
        // A marker without a cluster is that of an attempt whose node has never run.
        let is_unused = || read_marker(&marker).is_ok_and(|it| it.cluster.is_empty());
        if is_new && !has_seed && (is_linked || marker.exists()) && !is_unused() {
            return Err(format!(
                "{shown} has been set up for a cluster, so a new one would start without its \
                 data. Use --join or --restore with that cluster's --secret. To start anew, \
                 delete the link and {}",
                layout.0.display()
            ));
        }
        let found = match path.symlink_metadata() {
            _ if is_linked => None,
            Ok(found) if found.is_file() => Some(Found::inspect(path)?),
            Ok(_) => {
                return Err(format!(
                    "{shown} isn't a regular file; give --mount the path of the database file itself"
                ));
            }
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed(path)(error)),
            Err(_) if locate(path).is_some() || will_exist => None,
            Err(_) => {
                return Err(format!(
                    "the directory of {shown} doesn't exist; correct the path, or create or mount \
                     that directory for the application"
                ));
            }
        };
        let database = application.database(path);
        if found.is_some() {
            cluster.check_accepts(path, database.as_deref())?;
            check_free(&with_suffix(&marker, MOVED), |_| false).map_err(|it| it.to_string())?;
        }
        Ok(Self {
            path: path.to_owned(),
            target: layout.target(path, application.fuse),
            database,
            marker,
            found,
        })
    }

    pub(super) fn is_linked(&self) -> bool {
        self.path.read_link().is_ok_and(|it| it == self.target)
    }

    /// Makes the path a link of `user`, and gives its database to the cluster.
    pub(super) fn link(
        &self,
        user: Option<Owner>,
        node: Option<Owner>,
        cluster: &Cluster,
    ) -> Result<(), String> {
        let Self { path, marker, .. } = self;
        let name = self.database.as_deref();
        let link = || {
            match (marker.exists(), cluster, name) {
                (true, ..) => {}
                // Otherwise the machines' applications would have to create the database.
                (false, Cluster::New, Some(_)) => database::create_empty(marker, node)?,
                (false, ..) => database::write_marker(marker, name, node)?,
            }
            match self.is_linked() {
                true => Ok(()),
                false => database::replace_with_link(path, &self.target, user),
            }
        };
        match (&self.found, cluster) {
            (Some(found), Cluster::Running(member)) => found.move_to(
                &with_suffix(marker, MOVED),
                |_, copy| member.load(name, copy),
                link,
            ),
            (Some(found), _) => {
                // Only the unused marker of an earlier attempt can be there.
                remove_if_exists(marker).map_err(failed(marker))?;
                let give_to_node = |copy: &_, _: &Path| database::set_access(copy, node, 0o600);
                found.move_to(marker, give_to_node, link)
            }
            (None, _) => link().map_err(failed(path)),
        }
    }
}
