//! Writes a host's database to a SQLite file.

use super::machine::Sql;
use super::mode::SqlMode;
use crate::{Host, HostError, duties};
use sqlrep_env::Actor;
use sqlrep_state_machine::{DatabaseImage, ReplicaError};
use sqlrep_user_file::NewFile;
use std::io;
use std::path::Path;
use tokio::sync::oneshot;

enum Failure {
    Read(ReplicaError),
    Write(io::Error),
}

/// A SQLite database as a file.
impl<M: SqlMode> Host<Sql<M>> {
    /// Writes the database to a new SQLite file, which has every write that was acknowledged before
    /// the call. Writes continue meanwhile. The file appears complete and synced, or not at all.
    ///
    /// SQLite can open the file, and the crate `sqlrep` can start a cluster from it.
    ///
    /// # Errors
    ///
    /// Fails if the file exists or can't be written, or if there is no majority.
    pub async fn export(&self, path: impl AsRef<Path>) -> Result<(), HostError> {
        self.catch_up().await?;
        let (image, path) = (
            self.machine.mode.replica().image(),
            path.as_ref().to_owned(),
        );
        let (sender, receiver) = oneshot::channel();
        let worker = Actor::start(&*self.directory.env.executor, "export", 1, ());
        let queued = worker.send(move |()| {
            // The send fails only if the caller has stopped waiting.
            sender.send(write(image, &path)).ok();
        });
        assert_eq!(queued, Ok(()), "the queue of a new worker cannot be full");
        match receiver.await.expect("a worker runs its job") {
            Ok(()) => Ok(()),
            Err(Failure::Read(error)) => {
                Err(duties::handle_read_failure(&self.member, error).into())
            }
            Err(Failure::Write(error)) => Err(HostError::Export(error)),
        }
    }
}

fn write(mut image: DatabaseImage, path: &Path) -> Result<(), Failure> {
    let mut file = NewFile::create(path).map_err(Failure::Write)?;
    while let Some(chunk) = image.next_chunk().map_err(Failure::Read)? {
        file.append(&chunk).map_err(Failure::Write)?;
    }
    file.finish().map_err(Failure::Write)
}
