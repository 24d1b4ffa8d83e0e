//! Reads the header of a WAL index from the kernel's cache, through the daemon's own mount.
//!
//! A thread that waits for its own process's file system can't be killed, and the kernel ends the
//! wait only when `/dev/fuse` is closed. The reading thread therefore has a private table of
//! descriptors, without that device. Otherwise SIGKILL could leave the mount hanging.

use std::collections::btree_map::{BTreeMap, Entry};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, SyncSender};

use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::SigSet;
use sqlrep_file_format::wal_index::HEADER_BYTES;

use crate::names::{Kind, file_name};

const REQUESTS_MAX: usize = 64;

type Header = [u8; HEADER_BYTES];

enum Request {
    Read(u64, SyncSender<io::Result<Header>>),
    Close(u64),
}

/// A handle to the thread, which ends when all handles are dropped.
#[derive(Clone)]
pub(crate) struct Probe(SyncSender<Request>);

impl Probe {
    /// Starts the thread. The process must not have opened `/dev/fuse` yet.
    pub(crate) fn start(views: PathBuf) -> io::Result<Self> {
        let (sender, requests) = mpsc::sync_channel(REQUESTS_MAX);
        let (report, started) = mpsc::sync_channel(1);
        let thread = std::thread::Builder::new().name("index-probe".into());
        thread.spawn(move || {
            // A signal handler on this thread would use the wrong table.
            let blocked = SigSet::all().thread_block();
            let unshared = blocked.and_then(|()| unshare(CloneFlags::CLONE_FILES));
            if report.send(unshared).is_ok() && unshared.is_ok() {
                serve(&views, requests);
            }
        })?;
        started.recv().map_err(io::Error::other)??;
        Ok(Self(sender))
    }

    pub(crate) fn read(&self, view: u64) -> io::Result<Header> {
        let (sender, response) = mpsc::sync_channel(1);
        let sent = self.0.send(Request::Read(view, sender));
        sent.map_err(|_| io::Error::other("the reading thread has ended"))?;
        response.recv().map_err(io::Error::other)?
    }

    pub(crate) fn close(&self, view: u64) {
        // A thread that has ended has no open files.
        self.0.send(Request::Close(view)).ok();
    }
}

fn serve(views: &Path, requests: mpsc::Receiver<Request>) {
    let mut files = BTreeMap::new();
    for request in requests {
        match request {
            Request::Close(view) => drop(files.remove(&view)),
            Request::Read(view, response) => {
                // The sender waits for the response, unless its thread has panicked.
                response.send(read(views, files.entry(view))).ok();
            }
        }
    }
}

fn read(views: &Path, file: Entry<'_, u64, File>) -> io::Result<Header> {
    let file = match file {
        Entry::Occupied(open) => open.into_mut(),
        Entry::Vacant(absent) => {
            let path = views.join(file_name(*absent.key(), Kind::Index));
            absent.insert(File::open(path)?)
        }
    };
    let mut header = [0; HEADER_BYTES];
    file.read_exact_at(&mut header, 0)?;
    Ok(header)
}
