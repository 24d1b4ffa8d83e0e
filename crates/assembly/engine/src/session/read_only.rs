//! Read-only transactions in both modes. They read one version, pinned when they begin, and never
//! wait for writers. A deferred locking transaction also runs this way until its first write.

use super::context::{SessionContext, Version, run_until};
use super::transaction::{RunResult, Transaction};
use crate::timeouts::explain_query_limit;
use sqlrep_async_impl::async_impl;
use sqlrep_core::IdempotencyKey;
use sqlrep_service::{Committed, End, SessionError, SessionOptions};
use sqlrep_sql::{Cancel, ReadLimits, Reader, Reply, Request, Shape, SqlFailure};
use std::sync::Arc;

pub(super) struct ReadTransaction {
    context: Arc<SessionContext>,
    version: Version,
    /// `None` while a worker is using the reader.
    reader: Option<Reader>,
}

/// Cancels the running read when its caller stops waiting.
struct Stop(Cancel);

impl Drop for Stop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl ReadTransaction {
    pub(super) async fn begin(
        context: Arc<SessionContext>,
        options: &SessionOptions,
    ) -> Result<Self, SessionError> {
        let version = context.pin(options).await?;
        let (store, env) = (context.replica.store().clone(), context.env.clone());
        let (settings, pin) = (
            context.shared_settings.get().sql.clone(),
            version.pin.clone(),
        );
        let functions = context.replica.functions().clone();
        let pool = context.replica.sql_memory().pool().clone();
        let open = move || {
            let reader = Reader::open_at(&store, &env, &settings, pin)?;
            reader.with_memory_pool(&pool).with_functions(&functions)
        };
        let opened = context.on_worker(open).await?;
        let reader = opened.map_err(|failure| context.failed(&version, failure))?;
        Ok(Self {
            context,
            version,
            reader: Some(reader),
        })
    }
}

/// A predicate that returns whether a request needs the writer.
pub(super) type NeedsWriter = fn(&mut Reader, &Request) -> Result<bool, SqlFailure>;

fn writes(reader: &mut Reader, request: &Request) -> Result<bool, SqlFailure> {
    reader.is_read_only(request).map(|reads| !reads)
}

/// Runs `request` on `reader`, or returns `None` if it needs the writer.
fn read(
    reader: &mut Reader,
    request: &Request,
    limits: &ReadLimits,
    needs_writer: NeedsWriter,
) -> Result<Option<Reply>, SqlFailure> {
    if needs_writer(reader, request)? {
        return Ok(None);
    }
    let reply = reader.run(request, limits)?;
    Ok((!reply.needs_writer()).then_some(reply))
}

impl ReadTransaction {
    /// Runs a request. If it needs the writer, it has no effect and the result is `None`.
    pub(super) async fn attempt(
        &mut self,
        request: Request,
        needs_writer: NeedsWriter,
    ) -> Result<Option<RunResult>, SessionError> {
        self.context.check_trusted().await?;
        let lost = || {
            SessionError::Ended(End::Failed(
                "the transaction's reader connection was lost".to_owned(),
            ))
        };
        let mut reader = self.reader.take().ok_or_else(lost)?;
        let limits = ReadLimits {
            run_until: Some(run_until(&self.context.env)),
            room: Some(self.context.read_budget.clone()),
            ..ReadLimits::default()
        };
        let _stop = Stop(limits.cancel.clone());
        let request = Request {
            transaction: false,
            shape: Shape::Request,
            ..request
        };
        let job = move || (read(&mut reader, &request, &limits, needs_writer), reader);
        let (ran, reader) = self.context.on_worker(job).await?;
        self.reader = Some(reader);
        match ran {
            Ok(reply) => Ok(reply
                .map(explain_query_limit)
                .map(|reply| RunResult { reply, over: None })),
            Err(failure) => Err(self.context.failed(&self.version, failure)),
        }
    }

    /// Returns the store's version number for the pinned version.
    pub(super) fn version(&self) -> u64 {
        self.version.pin.end().version.0
    }
}

#[async_impl]
impl Transaction for ReadTransaction {
    async fn run(&mut self, request: Request) -> Result<RunResult, SessionError> {
        let ran = self.attempt(request, writes).await?;
        ran.ok_or(SessionError::ReadOnly)
    }

    async fn commit(&mut self, _key: Option<IdempotencyKey>) -> Result<Committed, SessionError> {
        Ok(Committed {
            at: self.version.index(),
            wrote: false,
        })
    }
}
