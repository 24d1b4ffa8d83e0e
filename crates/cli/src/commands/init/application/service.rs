//! Sets up one service on this machine.

use super::applied::{Applied, kept_note};
use super::cluster::{Cluster, Member};
use super::mounted::Mounted;
use super::units::{self, Units};
use super::{access, database, drop_in, related, supervised, undeclared, wrapped};
use crate::commands::init::config::Config;
use crate::commands::init::files::{absolute, failed};
use crate::commands::init::node_unit::Binary;
use crate::services::look_up;
use crate::services::{Account, Application, FormerFile, Installed, Layout, Owner, Records};
use sqlrep_user_file::paths::{MOVED, with_suffix};
use std::path::{Path, PathBuf};

/// What the services of one machine have in common.
pub(super) struct Machine {
    /// The absolute path of the configuration's directory.
    pub(super) directory: PathBuf,
    pub(super) records: Records,
    /// It is absent without systemd.
    pub(super) binary: Option<Binary>,
}

pub(super) struct Service {
    pub(super) application: Application,
    layout: Layout,
    /// They are absent without systemd.
    units: Option<Units>,
    account: Account,
    files: Vec<Mounted>,
    /// Whether the service already has this set-up, so that it may keep running.
    is_current: bool,
    /// What the operator has to know about the paths.
    notes: Vec<String>,
}

impl Service {
    /// Fails with all obstacles. `known` is the service's present set-up, and `is_typed` says
    /// whether the paths come from flags.
    pub(super) fn check(
        application: Application,
        known: Option<&Application>,
        is_typed: bool,
        machine: &Machine,
        cluster: &Cluster,
    ) -> Result<Self, Vec<String>> {
        if !cfg!(target_os = "linux") {
            return Err(vec!["--service requires Linux".to_owned()]);
        }
        let mut obstacles = Vec::new();
        let units = match machine.binary {
            None => None,
            Some(_) => match Units::find(&application, &mut obstacles) {
                Ok(units) => Some(units),
                Err(why) if is_typed => return Err(vec![why]),
                Err(why) => {
                    return Err(vec![format!(
                        "{why}. To omit services here, name the others in --service, one at a \
                         time, or add --no-service"
                    )]);
                }
            },
        };
        let account = Account::of(&application, units.as_ref().map(Units::own));
        let mut service = Self {
            layout: Layout::of(&machine.directory, &application),
            account: account.unwrap_or_else(|why| {
                obstacles.push(why);
                Account::Own
            }),
            files: Vec::new(),
            is_current: false,
            notes: Vec::new(),
            application,
            units,
        };
        for path in service.application.files.clone() {
            let is_addition = known.is_some_and(|it| !it.files.contains(&path));
            // A mount stays until its service moves out, so a typo would be costly.
            if is_addition && path.symlink_metadata().is_err() {
                obstacles.push(format!(
                    "{} doesn't exist; correct the path, run this on the machine that has the \
                     file, or create an empty file there for a new database",
                    path.display()
                ));
            } else {
                obstacles.extend(service.add_file(&path, is_typed, cluster).err());
            }
        }
        obstacles.extend(service.check_units(machine));
        match obstacles.is_empty() {
            true => Ok(service),
            false => Err(obstacles),
        }
    }

    fn managed_directories(&self) -> Vec<(PathBuf, u32)> {
        let units = self.units.iter();
        units
            .flat_map(|it| it.own().managed_directories())
            .collect()
    }

    fn add_file(&mut self, path: &Path, is_typed: bool, cluster: &Cluster) -> Result<(), String> {
        let managed = self.managed_directories();
        let is_managed = |path: &Path| managed.iter().any(|(root, _)| path.starts_with(root));
        let application = &self.application;
        let file = Mounted::check(path, application, &self.layout, cluster, is_managed(path))?;
        if let Some(found) = &file.found {
            (self.application.attributes).insert(path.to_owned(), found.attributes);
        } else if is_typed && !path.is_symlink() {
            let gets = if cluster.lacks_data(file.database.as_deref())? {
                undeclared::check_not_mistyped(path, application, is_managed)?;
                "an empty database"
            } else {
                "the cluster's existing data"
            };
            self.notes.push(format!(
                "{} doesn't exist, so the application starts with {gets}.",
                path.display()
            ));
        }
        self.files.push(file);
        Ok(())
    }

    fn check_units(&mut self, machine: &Machine) -> Vec<String> {
        let (Some(units), application) = (&self.units, &self.application) else {
            return Vec::new();
        };
        let records = &machine.records;
        let is_wrapped = records.is_wrapped(&application.service);
        let mut names = units.names();
        let former = records.find(&application.service);
        self.is_current = !is_wrapped
            && former.is_some_and(|it| it.application.has_same_choices(application))
            && former.is_some_and(|it| it.units == names)
            && self.files.iter().all(Mounted::is_linked);

        let mut obstacles = units.obstacles(application, &self.layout, is_wrapped);
        obstacles.extend(access::obstacles(application, &self.account, units));
        obstacles.extend(undeclared::obstacles(application, &self.account, &units.0));
        for other in records.all() {
            let shared = other.units.iter().find(|unit| names.contains(unit));
            let other = &other.application.service;
            if let Some(unit) = shared.filter(|_| *other != application.service) {
                obstacles.push(format!("{unit} already belongs to the service {other}"));
            }
        }
        if !self.is_current {
            let dropped = former.into_iter().flat_map(|it| it.units.clone());
            names.extend(Vec::from_iter(dropped.filter(|it| !names.contains(it))));
            obstacles.extend(units::check_stopped(application, &names).err());
        }
        obstacles
    }

    pub(super) fn configure(&self, machine: &Machine, config: &mut Config) -> Result<(), String> {
        let application = &self.application;
        if machine.records.is_wrapped(&application.service) {
            wrapped::unconfigure(application, &self.layout, config);
        }
        if application.fuse && self.units.is_some() {
            wrapped::check_no_other_mount(&self.layout, config)?;
        }
        config.set(
            "services",
            absolute(&machine.directory.join(Records::SERVICES))?,
        );
        if self.files.iter().any(|it| it.database.is_some()) {
            config.set("databases", true);
        }
        Ok(())
    }

    /// Creates the named databases of the files that are new on this machine.
    pub(super) fn create_databases(&self, member: &Member) -> Result<(), String> {
        let new = self
            .files
            .iter()
            .filter(|it| !it.marker.exists() || it.found.is_some());
        let mut names = new.filter_map(|it| it.database.as_deref());
        names.try_for_each(|name| member.create(name))
    }

    pub(super) fn apply(
        mut self,
        machine: &Machine,
        node: Option<Owner>,
        cluster: &Cluster,
        applied: &mut Applied,
    ) -> Result<(), String> {
        let former = machine.records.find(&self.application.service);
        self.create_directories(machine, node)?;
        applied.notes.append(&mut self.notes);
        let mut files = Vec::new();
        for file in &self.files {
            let linked = self.link(file, node, cluster, &mut applied.notes)?;
            // Only the first set-up of a file has seen it.
            let mut first = former.into_iter().flat_map(|it| &it.files);
            files.push(
                first
                    .find(|it| it.path == file.path)
                    .cloned()
                    .unwrap_or(linked),
            );
        }
        applied.notes.push(self.describe_instances());
        let application = &self.application;
        let mut names = vec![application.unit()];
        if let (Some(units), Some(binary)) = (&self.units, &machine.binary) {
            names = units.names();
            let dropped = former.into_iter().flat_map(|it| &it.units);
            drop_in::remove_from(dropped.filter(|it| !names.contains(it)))?;
            let files = drop_in::Files {
                application,
                layout: &self.layout,
                account: &self.account,
                binary: &binary.path,
            };
            applied.notes.extend(files.install(&units.targets()?)?);
            if former.is_none() || machine.records.is_wrapped(&application.service) {
                let failed = |why| Some(format!("Failed to look for the service's timers: {why}"));
                let proposal =
                    related::propose(application, units, &machine.records).unwrap_or_else(failed);
                applied.notes.extend(proposal);
            }
        } else {
            applied
                .commands
                .push(supervised::describe(application, &self.layout));
        }
        applied.services.push(Installed {
            application: self.application,
            files,
            units: names,
        });
        Ok(())
    }

    fn create_directories(&self, machine: &Machine, node: Option<Owner>) -> Result<(), String> {
        let Self {
            application,
            layout,
            ..
        } = self;
        let (Some(units), Some(node)) = (&self.units, node) else {
            return access::create_for_supervisor(layout, self.account.owner(), node);
        };
        if machine.records.is_wrapped(&application.service) {
            wrapped::uninstall(layout)?;
        }
        if !self.is_current {
            drop_in::stop_companion(application)?;
        }
        access::create_for_unit(application, layout, &self.account, node)?;
        let starter = self.account.owner().map(|_| look_up(units.own().user()));
        let starter = starter.transpose()?;
        let managed = self.managed_directories();
        for file in &self.files {
            access::create_missing(&file.path.with_file_name(""), &managed, starter)?;
        }
        Ok(())
    }

    /// Returns what a move out has to restore.
    fn link(
        &self,
        file: &Mounted,
        node: Option<Owner>,
        cluster: &Cluster,
        notes: &mut Vec<String>,
    ) -> Result<FormerFile, String> {
        let Mounted {
            path,
            marker,
            found,
            ..
        } = file;
        let user = self.account.owner();
        file.link(user, node, cluster)?;
        if found.is_some() {
            notes.push(kept_note(path, &with_suffix(marker, MOVED), cluster));
        }
        let attributes = self.application.attributes.get(path);
        let attributes = attributes.copied().unwrap_or_default();
        if attributes.is_wal && !self.is_current {
            database::keep_wal_mode(marker).map_err(failed(marker))?;
        }
        Ok(FormerFile {
            path: path.clone(),
            owner: match self.account {
                // A dynamic user's ID can change.
                Account::Group(_) => None,
                _ => found.as_ref().map(|it| it.owner).or(user),
            },
            attributes,
        })
    }

    fn describe_instances(&self) -> String {
        let name = &self.application.service;
        match (self.application.singleton, self.application.forward()) {
            (false, _) => format!("{name} runs on every machine."),
            (true, None) => format!("{name} runs on one machine at a time."),
            (true, Some((forwarded, port))) => format!(
                "{name} runs on one machine at a time. Every machine forwards its port {forwarded} \
                 to port {port} there,\nso the program must listen on all addresses."
            ),
        }
    }
}
