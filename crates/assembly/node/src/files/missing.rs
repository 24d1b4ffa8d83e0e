//! Finds the modules, functions and collations that the schema needs and this node lacks. The data
//! of such a database is intact, but statements that need a missing part fail.

use super::{failed, script_error};
use sqlrep_core::{LogIndex, ReadBound, ReadLevel};
use sqlrep_engine::machine::Member;
use sqlrep_env::Actor;
use sqlrep_service::FileError;
use sqlrep_state_machine::Replica;
use sqlrep_vfs::{Connection, Kind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Maximum time for which a follower delays its response to a load in order to check the schema.
const INSTALL_WAIT_MAX: Duration = Duration::from_secs(10);

/// Describes each missing part of this node's current database.
pub(crate) async fn find_missing_parts(replica: &Arc<Replica>) -> Result<Vec<String>, FileError> {
    let (replica, (sender, receiver)) = (replica.clone(), oneshot::channel());
    let worker = Actor::start(&*replica.env().executor, "schema", 1, ());
    let queued = worker.send(move |()| {
        // The send fails only if the caller has stopped waiting.
        sender.send(describe(&replica)).ok();
    });
    queued.map_err(|_| failed("failed to start reading the schema"))?;
    let found = receiver.await;
    found.unwrap_or_else(|_| Err(failed("the node is stopping")))
}

/// Logs the missing parts of the database that was loaded at `index`. A follower first waits
/// until it has installed that database.
pub(super) async fn log_missing_parts(member: &Member, replica: &Arc<Replica>, index: LogIndex) {
    let bound = ReadBound {
        at_least: Some((member.cluster(), index)),
        wait_max: Some(INSTALL_WAIT_MAX),
        ..ReadBound::default()
    };
    let found = match member.permit(ReadLevel::None, bound).await {
        Ok(_) => find_missing_parts(replica).await,
        Err(error) => Err(failed(error)),
    };
    match found {
        Ok(parts) => parts.iter().for_each(|missing| {
            tracing::warn!(missing, "the loaded database can't be used in full");
        }),
        Err(error) => tracing::warn!(%error, "failed to check the loaded schema"),
    }
}

fn describe(replica: &Replica) -> Result<Vec<String>, FileError> {
    let reader = Connection::open(replica.store(), replica.env(), Kind::Reader).map_err(failed)?;
    let installed = replica.functions().install(reader.sqlite());
    installed.map_err(failed)?;
    let parts = sqlrep_script::missing_parts(reader.sqlite()).map_err(script_error)?;
    Ok(parts.iter().map(ToString::to_string).collect())
}
