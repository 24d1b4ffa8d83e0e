//! The requests of sqlrep's own commands to the socket of a mount.
#![allow(
    clippy::missing_errors_doc,
    reason = "the module is internal to sqlrep"
)]

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use sqlrep_pages_wire::opening::{Application, OPENED, Opening, Troubles};
use sqlrep_pages_wire::singleton::{Reply, Request};
use sqlrep_pages_wire::{Marker, Response, commit_time};

use crate::client::{Backoff, Client, soon};
use crate::directory;
use crate::error::{Error, Result};

/// Makes one attempt at the request of a singleton's supervisor. A failure becomes the error.
pub fn supervise(marker: Marker, request: Request) -> Result<Reply> {
    match Client::new(marker, 0).call_once(&Opening::Supervise(request))? {
        Reply::Failed(failure) => Err(failure.into()),
        reply => Ok(reply),
    }
}

/// Sends a supervisor's request, and returns the stream on which the node responds.
pub fn send_request(marker: Marker, request: Request) -> Result<UnixStream> {
    Client::new(marker, 0).send_once(&Opening::Supervise(request))
}

/// Returns the error for a marker that this process may not read.
#[must_use]
pub fn denied(marker: &Path) -> Option<Error> {
    crate::markers::denied(marker)
}

/// Makes one attempt to open the database of a mount.
pub fn check_served(marker: Marker) -> Result<()> {
    match directory::is_file(&marker) {
        true => Ok(()),
        false => Client::new(marker, 0).connect(soon()),
    }
}

/// Makes one attempt at a request whose response has no content.
pub fn notify(marker: Marker, request: &Opening) -> Result<()> {
    match Client::new(marker, 0).call_once(request)? {
        Response::Failed(failure) => Err(failure.into()),
        _ => Ok(()),
    }
}

/// Makes one attempt at a supervisor's report. Returns whether its program has opened the mount.
pub fn report_application(marker: Marker, report: Application) -> Result<bool> {
    match Client::new(marker, 0).call_once(&Opening::Application(report))? {
        Response::Failed(failure) => Err(failure.into()),
        response => Ok(matches!(response, Response::Status(text) if text == OPENED)),
    }
}

/// Makes one attempt to report a supervisor's troubles. Returns the ordinary databases that its
/// programs have reported to write.
pub fn report_troubles(marker: Marker, troubles: Troubles) -> Result<Vec<PathBuf>> {
    match Client::new(marker, 0).call_once(&Opening::Troubles(troubles))? {
        Response::Failed(failure) => Err(failure.into()),
        Response::Status(text) => Ok(text.split_terminator('\0').map(PathBuf::from).collect()),
        _ => Ok(Vec::new()),
    }
}

/// Creates the named database of a mount, unless it exists.
pub fn create_database(marker: &Marker) -> Result<()> {
    let mut backoff = Backoff::new(marker.wait);
    while let Err(error) = notify(marker.clone(), &Opening::Create) {
        backoff.pause_after(error)?;
    }
    Ok(())
}

/// Imports a file of `bytes` in a mounted directory, as an application's open does.
pub fn import(path: &Path, bytes: u64) -> Result<()> {
    let unmounted = || Error::Rejected("it isn't directly in a mounted directory".into());
    let marker = directory::marker_of(path)?.ok_or_else(unmounted)?;
    let mut backoff = Backoff::new(commit_time(marker.wait, bytes));
    let mut client = Client::new(marker, 0);
    while let Err(error) = client.connect(backoff.limit()) {
        backoff.pause_after(error)?;
    }
    Ok(())
}
