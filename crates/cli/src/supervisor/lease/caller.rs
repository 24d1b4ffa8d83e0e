//! Sends a supervisor's requests to the socket of its first mount.

use sqlrep_extension::Error;
use sqlrep_extension::direct::{
    NOT_SERVED_YET, check_served, denied, read_marker, send_request, supervise,
};
use sqlrep_pages_wire::singleton::{Action, CALL_MAX, Reply, Request};
use sqlrep_pages_wire::{HEADER_BYTES, Marker, Message, body_length, directory};
use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::Mutex;
use tokio::time::timeout;

/// Time after which a silent node counts as unavailable.
const RESPONSE_MAX: Duration = CALL_MAX.saturating_add(Duration::from_secs(2));

pub(super) struct Caller {
    pub(super) name: String,
    pub(super) holder: Cell<u64>,
    pub(super) mounts: Arc<[PathBuf]>,
    /// The first mount, as it was last read. The lock keeps a release behind an abandoned request.
    pub(super) marker: Arc<Mutex<Option<Marker>>>,
}

/// Reads the marker of a mount or a mounted directory, which its node may have yet to write.
pub(super) fn read(mount: &Path) -> Result<Marker, Error> {
    let path = match mount.is_dir() {
        true => mount.join(directory::MARKER),
        false => mount.to_owned(),
    };
    let mount = mount.display();
    if path
        .metadata()
        .is_err_and(|error| error.kind() == ErrorKind::NotFound)
    {
        return Err(Error::Unavailable(format!("no node has mounted {mount}")));
    }
    match read_marker(&path) {
        Ok(marker) if marker.cluster.is_empty() => {
            Err(Error::Unavailable(NOT_SERVED_YET.to_owned()))
        }
        read => read.map_err(|error| {
            let why = match denied(&path) {
                Some(denied) => denied.to_string(),
                None => format!("{error}; it must be a path that the node has mounted"),
            };
            Error::Rejected(format!("failed to use the mount {mount}: {why}"))
        }),
    }
}

fn check_all_served(mounts: &[PathBuf]) -> Result<(), Error> {
    mounts.iter().try_for_each(|it| check_served(read(it)?))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| Error::Rejected(error.to_string()))?
}

async fn receive(stream: UnixStream) -> io::Result<Reply> {
    stream.set_nonblocking(true)?;
    let (mut stream, mut header) = (tokio::net::UnixStream::from_std(stream)?, [0; HEADER_BYTES]);
    stream.read_exact(&mut header).await?;
    let mut body = vec![0; body_length(header).map_err(io::Error::other)?];
    stream.read_exact(&mut body).await?;
    Reply::decode(&body).map_err(io::Error::other)
}

impl Caller {
    pub(super) fn new(name: &str, holder: u64, mounts: Vec<PathBuf>) -> Self {
        Self {
            name: name.to_owned(),
            holder: Cell::new(holder),
            mounts: mounts.into(),
            marker: Arc::default(),
        }
    }

    fn request(&self, action: Action) -> Request {
        Request {
            name: self.name.clone(),
            holder: self.holder.get(),
            action,
        }
    }

    /// Makes a request that may change the lease. It continues if the future is dropped.
    pub(super) async fn call(&self, action: Action) -> Result<Reply, Error> {
        let (request, mounts) = (self.request(action), self.mounts.clone());
        let mut first = self.marker.clone().lock_owned().await;
        let called = blocking(move || {
            if matches!(action, Action::Acquire(_)) {
                check_all_served(&mounts)?;
                *first = Some(read(&mounts[0])?);
            }
            (first.clone()).map_or(Ok(Reply::Ended), |marker| supervise(marker, request))
        });
        called.await
    }

    /// Makes a request whose response nothing waits for once the future is dropped.
    pub(super) async fn ask(&self, action: Action) -> Result<Reply, Error> {
        let (request, mounts) = (self.request(action), self.mounts.clone());
        let sent = blocking(move || {
            if matches!(action, Action::Watch(it) if it.age_ms.is_some()) {
                check_all_served(&mounts)?;
            }
            send_request(read(&mounts[0])?, request)
        });
        let received = timeout(RESPONSE_MAX, receive(sent.await?)).await;
        match received.unwrap_or_else(|late| Err(late.into())) {
            Ok(Reply::Failed(failure)) => Err(failure.into()),
            Ok(reply) => Ok(reply),
            Err(error) => Err(Error::Unavailable(format!(
                "the node didn't respond: {error}"
            ))),
        }
    }
}
