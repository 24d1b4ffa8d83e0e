//! Read-only transactions in both modes. They read one version, pinned when they begin, and never
//! wait for writers. A deferred locking transaction also runs this way until its first write.

use super::ground::{Ground, Version, run_until};
use super::transaction::{Ran, Transaction};
use async_trait::async_trait;
use sqlrep_core::IdempotencyKey;
use sqlrep_service::{Committed, End, SessionError, SessionOptions};
use sqlrep_sql::{Cancel, ReadLimits, Reader, Reply, Request, Shape, SqlFailure};
use std::sync::Arc;

pub(super) struct Reading {
    ground: Arc<Ground>,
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

impl Reading {
    pub(super) async fn begin(
        ground: Arc<Ground>,
        options: &SessionOptions,
    ) -> Result<Self, SessionError> {
        let version = ground.pin(options).await?;
        let (store, env) = (ground.replica.store().clone(), ground.env.clone());
        let (settings, pin) = (ground.agreed.get().sql.clone(), version.pin.clone());
        let functions = ground.replica.functions().clone();
        let pool = ground.replica.sql_memory().pool().clone();
        let open = move || {
            let reader = Reader::open_at(&store, &env, &settings, pin)?;
            reader.with_memory_pool(&pool).with_functions(&functions)
        };
        let opened = ground.on_worker(open).await?;
        let reader = opened.map_err(|failure| ground.failed(&version, failure))?;
        Ok(Self {
            ground,
            version,
            reader: Some(reader),
        })
    }
}

/// A predicate that returns whether a request needs the writer.
pub(super) type IsTooMuch = fn(&mut Reader, &Request) -> Result<bool, SqlFailure>;

fn writes(reader: &mut Reader, request: &Request) -> Result<bool, SqlFailure> {
    reader.is_read_only(request).map(|reads| !reads)
}

/// Runs `request` on `reader`, or returns `None` if it needs the writer.
fn read(
    reader: &mut Reader,
    request: &Request,
    limits: &ReadLimits,
    is_too_much: IsTooMuch,
) -> Result<Option<Reply>, SqlFailure> {
    if is_too_much(reader, request)? {
        return Ok(None);
    }
    reader.run(request, limits).map(Some)
}

impl Reading {
    /// Runs a request. If it needs the writer, runs none of it and returns `None`.
    pub(super) async fn attempt(
        &mut self,
        request: Request,
        is_too_much: IsTooMuch,
    ) -> Result<Option<Ran>, SessionError> {
        self.ground.trusted().await?;
        let lost = || {
            SessionError::Ended(End::Failed(
                "the transaction's reader connection was lost".to_owned(),
            ))
        };
        let mut reader = self.reader.take().ok_or_else(lost)?;
        let limits = ReadLimits {
            run_until: Some(run_until(&self.ground.env)),
            room: Some(self.ground.read_room.clone()),
            ..ReadLimits::default()
        };
        let _stop = Stop(limits.cancel.clone());
        let request = Request {
            transaction: false,
            shape: Shape::Request,
            ..request
        };
        let job = move || (read(&mut reader, &request, &limits, is_too_much), reader);
        let (ran, reader) = self.ground.on_worker(job).await?;
        self.reader = Some(reader);
        match ran {
            Ok(reply) => Ok(reply.map(|reply| Ran { reply, over: None })),
            Err(failure) => Err(self.ground.failed(&self.version, failure)),
        }
    }

    /// Returns the store's number of the pinned version.
    pub(super) fn version(&self) -> u64 {
        self.version.pin.end().version.0
    }
}

#[async_trait]
impl Transaction for Reading {
    async fn run(&mut self, request: Request) -> Result<Ran, SessionError> {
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
