//! `sqlrep init move-out`, which undoes the set-up of an application on this machine.
//!
//! The record is deleted last, so that the command can be repeated after a failure.

use super::cluster::Member;
use super::database::{self, set_access};
use super::{drop_in, store, units, wrapped};
use crate::commands::init::config::Config;
use crate::commands::init::files::{absolute, failed};
use crate::commands::init::{files, node_unit, renew};
use crate::commands::node::FirstStart;
use crate::output::waiting;
use crate::services::{Application, Catalog, FormerFile, Installed, Layout, PlainMount, Records};
use crate::systemd;
use sqlrep_pages_wire::Marker;
use sqlrep_user_file::UserFile;
use sqlrep_user_file::paths::{remove_if_exists, sync_parent, with_suffix};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::runtime::Builder;

/// Time that the nodes get to notice that the application has stopped, in steps.
const STOP_WAIT: (u32, Duration) = (30, Duration::from_millis(500));

/// One of the application's files.
struct Mounted<'a> {
    former: &'a FormerFile,
    database: Option<String>,
    marker: PathBuf,
    is_fuse: bool,
}

pub(in crate::commands::init) fn run(
    directory: &Path,
    service: Option<&str>,
) -> Result<String, String> {
    let directory = Path::new(&absolute(directory)?).to_owned();
    let mut config = Config::read(&directory)?;
    let records = Records::read(&directory)?;
    let all = Vec::from_iter(records.all());
    let mut lines = match (service, &all[..], &records.plain) {
        (Some(name), ..) => {
            remove_service(&directory, records.require(name)?, &records, &mut config)?
        }
        (None, [only], None) => remove_service(&directory, only, &records, &mut config)?,
        (None, _, Some(plain)) => remove_plain(&directory, plain, &mut config)?,
        (None, [], None) => {
            return Err(
                "sqlrep init has recorded no application on this machine; for another \
                mount, run sqlrep backup with its path"
                    .to_owned(),
            );
        }
        (None, several, None) => {
            let names = Vec::from_iter(several.iter().map(|it| &*it.application.service));
            return Err(format!("add --service with one of {}", names.join(", ")));
        }
    };
    lines.push(node_unit::restart(&directory)?);
    lines.push(
        "Writes are no longer replicated, so start the application on one machine only.".into(),
    );
    Ok(lines.join("\n") + "\n")
}

fn remove_plain(
    directory: &Path,
    plain: &PlainMount,
    config: &mut Config,
) -> Result<Vec<String>, String> {
    let mounted = Vec::from_iter(plain.files.iter().map(|former| Mounted {
        former,
        database: None,
        marker: former.path.clone(),
        is_fuse: false,
    }));
    let member = Member::of(directory)?;
    let mut lines = restore_files(&mounted, &member)?;
    if let (Some((owner, mode)), Some(first)) = (plain.directory, plain.files.first()) {
        let parent = first.path.with_file_name("");
        let restored = File::open(&parent).and_then(|it| set_access(&it, Some(owner), mode));
        restored.map_err(failed(&parent))?;
    }
    // The other keys may also serve mounts that the operator has added.
    config.0.remove("mount");
    unmount(directory, &mounted, config)?;
    // Release 0.1.7 didn't record this during the set-up.
    let record = Application::of_plain_mount();
    lines.extend(publish(directory, &record, &member)?);
    store::remove(directory, Records::PLAIN)?;
    Ok(lines)
}

/// Stores `entry` in the cluster and in this machine's secret.
fn publish(
    directory: &Path,
    entry: &Application,
    member: &Member,
) -> Result<Option<String>, String> {
    let mut catalog = Catalog::default();
    catalog.merge([entry]);
    member.publish(&catalog, false)?;
    renew::store_services(directory, &catalog)
}

fn remove_service(
    directory: &Path,
    service: &Installed,
    records: &Records,
    config: &mut Config,
) -> Result<Vec<String>, String> {
    let application = &service.application;
    let name = &application.service;
    let layout = Layout::of(directory, application);
    let has_units = node_unit::applies_to(directory);
    if has_units {
        units::check_stopped(application, &service.units)?;
        drop_in::stop_companion(application)?;
    }
    let mounted = Vec::from_iter(service.files.iter().map(|former| Mounted {
        former,
        database: application.database(&former.path),
        marker: layout.marker(&former.path),
        is_fuse: application.fuse,
    }));
    let member = Member::of(directory)?;
    let mut lines = restore_files(&mounted, &member)?;
    if has_units {
        drop_in::uninstall(application, &service.units)?;
        if records.is_wrapped(name) {
            wrapped::uninstall(&layout)?;
        }
        systemd::reload()?;
        lines.push(format!("{name} has its original unit again."));
    }
    if records.is_wrapped(name) {
        wrapped::unconfigure(application, &layout, config);
    }
    let mut others = records.services.clone();
    others.retain(|it| it.application.service != *name);
    if others.is_empty() {
        config.0.remove("services");
    }
    unmount(directory, &mounted, config)?;
    for own in [layout.daemon(), layout.library(), layout.library_cache()] {
        if own.exists() {
            fs::remove_dir_all(&own).map_err(failed(&own))?;
        }
    }

    let removed = Application {
        is_removed: true,
        revision: application.revision.saturating_add(1),
        ..application.clone()
    };
    lines.extend(publish(directory, &removed, &member)?);
    match others.is_empty() {
        true => store::remove(directory, Records::SERVICES)?,
        false => store::write_services(directory, &others)?,
    }
    if records.is_wrapped(name) {
        store::remove(directory, Records::PLAIN)?;
    }
    Ok(lines)
}

/// Stores `config`, and deletes the node's files for the mounts.
fn unmount(directory: &Path, mounted: &[Mounted<'_>], config: &Config) -> Result<(), String> {
    let data = PathBuf::from(config.require("data-dir")?);
    if let Some(FirstStart::MoveIn(mut seeds)) = FirstStart::read(&data)? {
        seeds.retain(|seed| !mounted.iter().any(|it| it.marker == *seed));
        let first = match seeds.is_empty() {
            true => FirstStart::Form,
            false => FirstStart::MoveIn(seeds),
        };
        let text = serde_json::json!(first).to_string();
        files::replace(&data.join(FirstStart::FILE), &text)?;
    }
    config.update(directory)?;
    (mounted.iter()).try_for_each(|file| remove_mount(file).map_err(failed(&file.marker)))
}

/// Returns a line for each file.
fn restore_files(mounted: &[Mounted<'_>], member: &Member) -> Result<Vec<String>, String> {
    let mut lines = Vec::new();
    let mut is_checked = false;
    for file in mounted {
        let path = &file.former.path;
        let is_unloaded = database::is_database(&file.marker)?;
        if is_unloaded {
            // The node has never moved this file in, so the cluster doesn't have it.
            let source = UserFile::open(&file.marker).map_err(failed(path))?;
            replace(file, |draft| {
                let source = source.ok_or(io::ErrorKind::NotFound)?;
                let mut complete = source.committed(|| database::drafts_for(path))?;
                io::copy(&mut complete, &mut File::create_new(draft)?).map(drop)
            })?;
        } else if database::is_database(path)? {
            // On shared storage, another machine has been first.
            lines.push(format!("{} is already an ordinary file.", path.display()));
            continue;
        } else {
            if !std::mem::replace(&mut is_checked, true) {
                let wait = || wait_until_unused(mounted, member);
                waiting::show("checking that the application has stopped", wait)?;
            }
            replace(file, |draft| member.export(file.database.as_deref(), draft))?;
        }
        lines.push(format!("{} is an ordinary file again.", path.display()));
    }
    Ok(lines)
}

/// The file would lack any later write through the cluster.
fn wait_until_unused(mounted: &[Mounted<'_>], member: &Member) -> Result<(), String> {
    let databases = Vec::from_iter(mounted.iter().map(|it| it.database.as_deref()));
    let timer = Builder::new_current_thread().enable_time().build();
    let timer = timer.map_err(|error| format!("failed to start a runtime: {error}"))?;
    // A companion's FUSE daemon outlasts its service, and keeps one connection for `stat`.
    let idle = u64::from(mounted.iter().any(|it| it.is_fuse));
    let mut waits = 0;
    while let Some(node) = member.find_user(&databases, idle)? {
        if waits == STOP_WAIT.0 {
            return Err(format!(
                "the application is still running on node {node}, so nothing was changed; stop it \
                 on all machines first"
            ));
        }
        waits += 1;
        timer.block_on(async { tokio::time::sleep(STOP_WAIT.1).await });
    }
    Ok(())
}

/// Puts the database that `write` creates at the application's path, as the file once was.
fn replace(file: &Mounted<'_>, write: impl FnOnce(&Path) -> io::Result<()>) -> Result<(), String> {
    let FormerFile {
        path,
        owner,
        attributes,
    } = file.former;
    let replace = || {
        let drafts = database::large_drafts_for(path)?;
        let draft = drafts.path().join("database");
        write(&draft)?;
        if attributes.is_wal {
            rusqlite::Connection::open(&draft)
                .and_then(|sqlite| sqlite.execute_batch("PRAGMA journal_mode = WAL"))
                .map_err(io::Error::other)?;
        }
        let written = File::open(&draft)?;
        let directory = path.with_file_name("").metadata()?;
        let is_root = rustix::process::geteuid().is_root();
        let owner = owner.or(is_root.then(|| (directory.uid(), directory.gid())));
        set_access(&written, owner, attributes.mode)?;
        written.sync_all()?;
        fs::rename(&draft, path)?;
        sync_parent(path)
    };
    replace().map_err(|error| format!("failed to restore {}: {error}", path.display()))
}

/// Deletes the node's files. The guard is first, because the node would create the others again.
fn remove_mount(file: &Mounted<'_>) -> io::Result<()> {
    let guard = Marker::guard_path(&file.marker);
    remove_if_exists(&guard)?;
    remove_if_exists(&with_suffix(&guard, "-moved"))?;
    for suffix in ["-socket", "-socket.board", "-socket.wal-mode"] {
        remove_if_exists(&with_suffix(&file.marker, suffix))?;
    }
    match file.marker == file.former.path {
        true => Ok(()),
        false => remove_if_exists(&file.marker),
    }
}
