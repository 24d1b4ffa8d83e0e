//! `--service`, which makes each of the application's files a link into a local directory.
//!
//! The application's own directory keeps its owner and mode. It may therefore be one that systemd
//! manages, or one that all machines share.

use super::account::Account;
use super::applied::{Applied, kept_note};
use super::choices::{Application, FORWARDED_PORT, Layout, file_name};
use super::cluster::Cluster;
use super::database::{self, Found, Owner};
use super::drop_in::DropIn;
use super::record::{FormerFile, Record};
use super::unit::Unit;
use crate::commands::init::config::Config;
use crate::commands::init::files::{absolute, failed};
use crate::commands::init::systemd;
use crate::commands::library::check_loads_library;
use crate::output::terminal::{self, quote_word};
use sqlrep_extension::direct::read_marker;
use sqlrep_user_file::paths::{MOVED, check_free, locate, remove_if_exists, with_suffix};
use sqlrep_user_file::unreplicated::{LOCAL_LIST, Search};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The keys of the configuration that [`Service::configure`] sets, except for the cluster's own.
pub(super) const MOUNT_KEYS: [&str; 5] = [
    "mount",
    "mount-application",
    "mount-begin",
    "mount-database",
    "mount-mode",
];

/// Maximum number of entries that the search for a mistyped path looks at.
const SEARCH_ENTRIES_MAX: usize = 10_000;

pub(in crate::commands::init) struct Service {
    application: Application,
    layout: Layout,
    /// It is absent without systemd.
    unit: Option<Unit>,
    account: Account,
    /// The ordinary database at each of the application's paths.
    found: Vec<Option<Found>>,
    /// What the operator has to know about the paths.
    notes: Vec<String>,
}

/// Returns the name of the database for the file with this position.
pub(super) fn database_name(at: usize, path: &Path) -> Option<&str> {
    (at > 0).then(|| file_name(path))
}

impl Service {
    /// `is_typed` says whether the paths come from flags instead of from the secret.
    pub(super) fn check(
        application: Application,
        is_typed: bool,
        (directory, is_service): (&Path, bool),
        cluster: &Cluster,
    ) -> Result<Self, String> {
        if !cfg!(target_os = "linux") {
            return Err("--service requires Linux".to_owned());
        }
        let unit = (is_service && systemd::is_running())
            .then(|| Unit::read(&application.service))
            .transpose()?;
        if let Some(unit) = &unit {
            if !rustix::process::geteuid().is_root() {
                return Err("only root can change a service; use sudo".to_owned());
            }
            unit.check(&application)?;
            check_program(&application, &unit.start()?.program)?;
            unit.check_stopped()?;
        }
        let mut service = Self {
            account: Account::of(&application, unit.as_ref())?,
            layout: Layout::of(directory, is_service)?,
            found: Vec::new(),
            notes: Vec::new(),
            application,
            unit,
        };
        for (at, path) in service.application.files.iter().enumerate() {
            let found = service.check_file(path, cluster)?;
            if found.is_some() {
                cluster.check_accepts(path, database_name(at, path))?;
            } else if is_typed
                && !path.is_symlink()
                && cluster.lacks_data(database_name(at, path))?
            {
                service.check_not_mistyped(path)?;
                service.notes.push(format!(
                    "{} doesn't exist, so the application starts with an empty database.",
                    path.display()
                ));
            }
            service.found.push(found);
        }
        Ok(service)
    }

    fn check_file(&self, path: &Path, cluster: &Cluster) -> Result<Option<Found>, String> {
        let shown = path.display();
        let marker = self.layout.marker(path);
        let is_new = matches!(cluster, Cluster::New);
        let is_linked = self.layout.is_linked(path);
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
                self.layout.0.display()
            ));
        }
        match path.symlink_metadata() {
            _ if is_linked => Ok(None),
            Ok(found) if found.is_file() => {
                let found = Found::inspect(path)?;
                if !matches!(cluster, Cluster::Foreign) {
                    check_free(&with_suffix(&marker, MOVED), |_| false)
                        .map_err(|it| it.to_string())?;
                }
                Ok(Some(found))
            }
            Ok(_) => Err(format!(
                "{shown} isn't a regular file; give --mount the path of the database file itself"
            )),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(failed(path)(error)),
            Err(_) if locate(path).is_some() || self.is_in_state_directory(path) => Ok(None),
            Err(_) => Err(format!(
                "the directory of {shown} doesn't exist, so nothing was changed; correct the \
                 path, or create or mount that directory for the application"
            )),
        }
    }

    /// Fails if `missing` is probably a mistyped path, because other databases are near it.
    fn check_not_mistyped(&self, missing: &Path) -> Result<(), String> {
        // Within a state directory, the name of a subdirectory can be mistyped too.
        let mut directories = missing.ancestors().skip(1).enumerate();
        let existing = directories.find(|(_, directory)| directory.exists());
        let existing = existing.filter(|(up, it)| *up == 0 || self.is_in_state_directory(it));
        let Some((_, directory)) = existing else {
            return Ok(());
        };
        let search = Search::new(directory, &self.application.files);
        let search = search.map_err(|error| error.to_string())?;
        match search.take(SEARCH_ENTRIES_MAX).flatten().next() {
            Some(other) => Err(format!(
                "{} doesn't exist, but the database {} does, so nothing was changed; correct the \
                 path, or list that database in {} if it is to stay local",
                missing.display(),
                directory.join(other).display(),
                directory.join(LOCAL_LIST).display()
            )),
            None => Ok(()),
        }
    }

    fn is_in_state_directory(&self, path: &Path) -> bool {
        let mut directories = self.unit.iter().flat_map(Unit::state_directories);
        directories.any(|directory| path.starts_with(directory))
    }

    pub(super) fn configure(&self, config: &mut Config) {
        let Self {
            application,
            layout,
            ..
        } = self;
        let marker = |file: &PathBuf| layout.marker(file).display().to_string();
        let mut named = Vec::new();
        for (at, file) in application.files.iter().enumerate() {
            match database_name(at, file) {
                Some(name) => named.push(format!("{name}={}", marker(file))),
                None => config.set("mount", marker(file)),
            }
        }
        if !named.is_empty() {
            config.set("databases", true);
            config.set("mount-database", named);
        }
        config.set("mount-application", application.service.as_str());
        // The markers' directory restricts the access.
        config.set("mount-mode", "0666");
        // FUSE doesn't see BEGIN.
        let default = if application.fuse {
            "deferred"
        } else {
            "immediate"
        };
        config.set(
            "mount-begin",
            application.begin.as_deref().unwrap_or(default),
        );
    }

    pub(super) fn apply(
        mut self,
        node: Option<Owner>,
        cluster: &Cluster,
    ) -> Result<Applied, String> {
        // The cluster may refuse named databases, and no file must have moved by then.
        if let Cluster::Running(member) = cluster {
            for path in &self.application.files[1..] {
                member.create(file_name(path))?;
            }
        }
        self.account.create_layout(&self.layout, node)?;
        let mut notes = std::mem::take(&mut self.notes);
        let mut seeds = Vec::new();
        let mut files = Vec::new();
        for (at, path) in self.application.files.clone().into_iter().enumerate() {
            let marker = self.layout.marker(&path);
            self.link(at, node, cluster)?;
            let mut owner = self.account.owner;
            if let Some(found) = &self.found[at] {
                owner = Some(found.owner);
                (self.application.attributes).insert(path.clone(), found.attributes);
                notes.push(kept_note(&path, &with_suffix(&marker, MOVED), cluster));
            }
            let attributes = self.application.attributes.get(&path);
            let attributes = attributes.copied().unwrap_or_default();
            if attributes.is_wal {
                database::keep_wal_mode(&marker).map_err(failed(&marker))?;
            }
            if database::is_database(&marker)? {
                seeds.push(marker);
            }
            files.push(FormerFile {
                path,
                owner,
                attributes,
            });
        }
        let mut command = None;
        match &self.unit {
            Some(unit) => notes.extend(self.install_drop_in(unit)?),
            None => command = Some(self.command()),
        }
        notes.push(self.describe_instances());
        Ok(Applied {
            record: Record {
                application: Some(self.application),
                files,
                directory: None,
            },
            seeds,
            notes,
            command,
        })
    }

    /// Makes a file a link, and gives its database to the cluster.
    fn link(&self, at: usize, node: Option<Owner>, cluster: &Cluster) -> Result<(), String> {
        let path = &self.application.files[at];
        let name = database_name(at, path);
        let marker = self.layout.marker(path);
        let target = self.layout.target(path, self.application.fuse);
        let link = || database::replace_with_link(path, &target, self.account.owner);
        let fill_marker = || match (marker.exists(), cluster, name) {
            (true, ..) => Ok(()),
            // Otherwise the machines' applications would have to create the database.
            (false, Cluster::New, Some(_)) => database::create_empty(&marker, node),
            (false, ..) => database::write_marker(&marker, name, node),
        };
        match (&self.found[at], cluster) {
            (Some(found), Cluster::Running(member)) => found.move_to(
                &with_suffix(&marker, MOVED),
                |_, copy| member.load(name, copy),
                || fill_marker().and_then(|()| link()),
            ),
            (Some(found), _) => {
                // Only the unused marker of an earlier attempt can be there.
                remove_if_exists(&marker).map_err(failed(&marker))?;
                found.move_to(
                    &marker,
                    |copy, _| database::set_access(copy, node, 0o600),
                    || fill_marker().and_then(|()| link()),
                )
            }
            (None, _) => {
                if let Some(unit) = &self.unit {
                    (self.account).create_state_directory(&path.with_file_name(""), unit)?;
                }
                let is_linked = path.read_link().is_ok_and(|it| it == target);
                let linked = fill_marker().and_then(|()| match is_linked {
                    true => Ok(()),
                    false => link(),
                });
                linked.map_err(failed(path))
            }
        }
    }

    fn install_drop_in(&self, unit: &Unit) -> Result<Vec<String>, String> {
        let binary = std::env::current_exe();
        let binary = binary.map_err(|error| format!("failed to find this binary: {error}"))?;
        let drop_in = DropIn {
            application: &self.application,
            unit,
            layout: &self.layout,
            binary: &absolute(&binary)?,
        };
        drop_in.install()
    }

    /// Returns the shell command that takes the place of the drop-in.
    fn command(&self) -> String {
        let variables = self.application.variables(&self.layout).into_iter();
        let mut words =
            Vec::from_iter(variables.map(|(name, value)| format!("{name}={}", quote_word(&value))));
        words.push("sqlrep".to_owned());
        let wrapper = self.application.wrapper(&self.layout, None);
        words.extend(wrapper.iter().map(|word| quote_word(word)));
        format!("{} -- COMMAND", words.join(" "))
    }

    fn describe_instances(&self) -> String {
        let name = &self.application.service;
        match (self.application.singleton, self.application.port) {
            (false, _) => format!("{name} runs on every machine."),
            (true, None) => format!("{name} runs on one machine at a time."),
            (true, Some(port)) => format!(
                "{name} runs on one machine at a time. Every machine forwards its port \
                 {FORWARDED_PORT} to port {port} there,\nso the program must listen on all addresses."
            ),
        }
    }
}

fn check_program(application: &Application, program: &Path) -> Result<(), String> {
    // Only systemd can expand a specifier.
    let is_known = !program.to_string_lossy().contains(['%', '\\']);
    if is_known && !program.is_file() {
        return Err(format!(
            "{} doesn't exist; install the application first",
            program.display()
        ));
    }
    if application.fuse {
        let version = std::process::Command::new("fusermount3").arg("-V").output();
        if version.is_err() || !Path::new("/dev/fuse").exists() {
            return Err("--fuse needs /dev/fuse and the package fuse3".to_owned());
        }
    } else if is_known {
        let advise = |why| format!("{why}; add --fuse. Nothing was changed");
        if let Some(doubt) = check_loads_library(program).map_err(advise)? {
            terminal::note(&format!(
                "warning: {doubt}; if the application reports \"file is not a database\", repeat \
                 this command with --fuse\n"
            ));
        }
    }
    Ok(())
}
