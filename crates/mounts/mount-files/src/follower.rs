//! Keeps a mount connected to the database that has its name.

use super::files::MountFiles;
use sqlrep_core::Retry;
use sqlrep_node::{MountedDatabase, NamedMounts, PageService, PageServiceOptions};
use sqlrep_service::catalog::DatabaseError;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Delay before the name is looked up again.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The service for a mount's connections, or the reason why there is none at the moment. It is
/// `None` until the first lookup has ended.
pub(super) type Current = Option<Result<PageService, String>>;

pub(super) struct Follower {
    pub(super) name: String,
    pub(super) source: NamedMounts,
    pub(super) options: PageServiceOptions,
    /// The mount's files, if it has a board.
    pub(super) board: Option<MountFiles>,
    pub(super) current: watch::Sender<Current>,
    /// A failure that needs an operator.
    pub(super) problem: watch::Sender<Option<String>>,
}

impl Follower {
    /// Never creates the database, because one node could otherwise give the applications of all
    /// nodes an empty database in place of a renamed or deleted one.
    pub(super) async fn run(self) {
        loop {
            let (reason, is_lasting) = match self.source.find(&self.name).await {
                Ok(database) => match self.serve(database).await {
                    Ok(()) => continue,
                    Err(error) => (error.to_string(), true),
                },
                Err(DatabaseError::NotFound) => {
                    ("it doesn't exist; see `sqlrep db create`".to_owned(), true)
                }
                Err(error) => (error.to_string(), error.retry() == Retry::Useless),
            };
            let reason = format!("failed to open the database {:?}: {reason}", self.name);
            self.problem
                .send_replace(is_lasting.then(|| reason.clone()));
            drop(self.current.send_replace(Some(Err(reason))));
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Serves `database` until it has to be looked up again.
    async fn serve(&self, database: MountedDatabase) -> Result<(), Box<dyn Error + Send + Sync>> {
        let mut options = self.options.clone();
        // The clients of the previous service may still write to their slots of its board.
        if let Some(files) = self.board.clone() {
            let board = tokio::task::spawn_blocking(move || files.create_board()).await??;
            options.board = Some(Arc::new(board));
        }
        let service = database.serve(options)?;
        self.problem.send_replace(None);
        drop(self.current.send_replace(Some(Ok(service.clone()))));
        service.stopped().await;
        let reason = format!("the node is reopening the database {:?}", self.name);
        drop(self.current.send_replace(Some(Err(reason))));
        Ok(())
    }
}
