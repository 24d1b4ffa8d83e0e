//! `sqlrep init move-out`, which undoes the set-up of an application on this machine.
//!
//! The record is deleted last, so that the command can be repeated after a failure.

use super::choices::Layout;
use super::cluster::Member;
use super::database::{self, set_access};
use super::drop_in;
use super::record::{FormerFile, Record};
use super::service::{MOUNT_KEYS, database_name};
use super::unit::Unit;
use crate::client::profile::SYSTEM_DIRECTORY;
use crate::commands::init::config::Config;
use crate::commands::init::files::failed;
use crate::commands::init::{files, renew, systemd};
use crate::commands::node::FirstStart;
use crate::output::waiting;
use sqlrep_pages_wire::Marker;
use sqlrep_user_file::UserFile;
use sqlrep_user_file::paths::{remove_if_exists, sync_parent, with_suffix};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::runtime::Builder;

/// Time that the nodes get to notice that the application has stopped, in steps.
const STOP_WAIT: (u32, Duration) = (30, Duration::from_millis(500));

/// One of the application's files.
struct Mounted<'a> {
    former: &'a FormerFile,
    database: Option<&'a str>,
    marker: PathBuf,
}

pub(in crate::commands::init) fn run(directory: &Path) -> Result<String, String> {
    let mut config = Config::read(directory)?;
    let record = Record::read(directory)?.ok_or(
        "sqlrep init has recorded no application on this machine; for another mount, run sqlrep \
         backup with its path",
    )?;
    let is_service = directory == Path::new(SYSTEM_DIRECTORY);
    let layout = Layout::of(directory, is_service)?;
    let service = record.application.as_ref().map(|it| &it.service);
    let unit = service.filter(|_| is_service && systemd::is_running());
    if let Some(service) = unit {
        Unit::show(service)?.check_stopped()?;
    }
    let mounted = Vec::from_iter(record.files.iter().enumerate().map(|(at, former)| Mounted {
        former,
        database: database_name(at, &former.path),
        marker: match service {
            Some(_) => layout.marker(&former.path),
            None => former.path.clone(),
        },
    }));
    let mut lines = restore_files(&mounted, &Member::of(directory)?)?;
    if let (Some((owner, mode)), Some(first)) = (record.directory, record.files.first()) {
        let parent = first.path.with_file_name("");
        let restored = File::open(&parent).and_then(|it| set_access(&it, Some(owner), mode));
        restored.map_err(failed(&parent))?;
    }
    if let Some(service) = unit {
        drop_in::uninstall(service)?;
        systemd::reload()?;
        lines.push(format!("{service} has its original unit again."));
    }
    let data = PathBuf::from(config.require("data-dir")?);
    if let Some(FirstStart::MoveIn(_)) = FirstStart::read(&data)? {
        let form = serde_json::json!(FirstStart::Form).to_string();
        files::replace(&data.join(FirstStart::FILE), &form)?;
    }
    config.0.retain(|key, _| match service {
        Some(_) => !MOUNT_KEYS.contains(&key),
        // The other keys may also serve mounts that the operator has added.
        None => key != "mount",
    });
    config.update(directory)?;
    for file in &mounted {
        remove_mount(file).map_err(failed(&file.marker))?;
    }
    for own in [layout.daemon(), layout.library()] {
        if own.exists() {
            fs::remove_dir_all(&own).map_err(failed(&own))?;
        }
    }
    lines.extend(renew::store_application(directory, None)?);
    Record::remove(directory)?;
    lines.push(systemd::restart_node(is_service)?);
    lines.push(
        "Writes are no longer replicated, so start the application on one machine only.".into(),
    );
    Ok(lines.join("\n") + "\n")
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
            replace(file, |draft| member.export(file.database, draft))?;
        }
        lines.push(format!("{} is an ordinary file again.", path.display()));
    }
    Ok(lines)
}

/// The file would lack any later write through the cluster.
fn wait_until_unused(mounted: &[Mounted<'_>], member: &Member) -> Result<(), String> {
    let databases = Vec::from_iter(mounted.iter().map(|it| it.database));
    let timer = Builder::new_current_thread().enable_time().build();
    let timer = timer.map_err(|error| format!("failed to start a runtime: {error}"))?;
    let mut waits = 0;
    while let Some(node) = member.find_user(&databases)? {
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
        set_access(&written, *owner, attributes.mode)?;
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
