//! `--mount` without `--service`, which puts the node's marker at the application's own path.

use super::applied::{Applied, kept_note};
use super::cluster::Cluster;
use super::database::{self, Found};
use crate::commands::init::arguments::ApplicationArguments;
use crate::commands::init::config::Config;
use crate::commands::init::directories::Directories;
use crate::commands::init::files::{absolute, failed};
use crate::services::{Attributes, FormerFile, Owner, PlainMount, look_up};
use sqlrep_user_file::paths::{MOVED, check_free, with_suffix};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub(in crate::commands::init) struct Plain {
    path: PathBuf,
    user: Option<String>,
    begin: Option<String>,
    found: Option<Found>,
    /// The owner and the mode of the directory, if it exists.
    directory: Option<(Owner, u32)>,
}

impl Plain {
    pub(super) fn check(
        path: &Path,
        flags: &ApplicationArguments,
        cluster: &Cluster,
        node: Option<Owner>,
    ) -> Result<Self, String> {
        let path = PathBuf::from(absolute(path)?);
        let directory = path.with_file_name("").metadata().ok();
        let directory = directory.map(|it| ((it.uid(), it.gid()), it.mode() & 0o7777));
        let found = database::is_database(&path)?
            .then(|| Found::inspect(&path))
            .transpose()?;
        if found.is_some() {
            cluster.check_accepts(&path, None)?;
            check_free(&with_suffix(&path, MOVED), |_| false).map_err(|it| it.to_string())?;
            let is_foreign = node
                .zip(directory)
                .is_some_and(|(node, it)| node.0 != it.0.0);
            if is_foreign && flags.mount_user.is_none() {
                return Err(format!(
                    "the node can't write in the directory of {}; add --service, or --mount-user \
                     with the application's user",
                    path.display()
                ));
            }
        }
        Ok(Self {
            path,
            user: flags.mount_user.clone(),
            begin: flags.mount_begin.clone(),
            found,
            directory,
        })
    }

    pub(super) fn configure(&self, config: &mut Config) {
        config.set("mount", self.path.display().to_string());
        if self.user.is_some() {
            config.set("mount-mode", "0660");
        }
        if let Some(begin) = &self.begin {
            config.set("mount-begin", begin.as_str());
        }
    }

    pub(super) fn apply(
        self,
        directories: &Directories,
        cluster: &Cluster,
        applied: &mut Applied,
    ) -> Result<(), String> {
        let notes = directories.prepare_mount(self.user.as_deref())?;
        applied.notes.extend(notes);
        let mut former = FormerFile {
            path: self.path.clone(),
            owner: self.user.as_deref().map(look_up).transpose()?,
            attributes: Attributes::default(),
        };
        if let Some(found) = &self.found {
            (former.owner, former.attributes) = (Some(found.owner), found.attributes);
            let kept = with_suffix(&self.path, MOVED);
            if let Cluster::Running(member) = cluster {
                found.move_to(
                    &kept,
                    |_, copy| member.load(None, copy),
                    || database::write_marker(&self.path, None, directories.service),
                )?;
                if found.attributes.is_wal {
                    database::keep_wal_mode(&self.path).map_err(failed(&self.path))?;
                }
            } else {
                found.hand_over(directories.service)?;
                applied.seeds.insert(self.path.clone());
            }
            applied.notes.push(kept_note(&self.path, &kept, cluster));
        }
        applied.plain = Some(PlainMount {
            application: None,
            files: vec![former],
            directory: self.directory.filter(|_| self.user.is_some()),
        });
        Ok(())
    }
}
