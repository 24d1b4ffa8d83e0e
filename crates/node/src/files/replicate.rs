//! The way of a database file into the log: parts in order to whoever leads, again where an answer is lost, anew where another leader
//! can't go on.
//!
//! Invariant: once the last step may have been committed, the load never starts over and is never
//! reported as failed. A second replacement would discard the writes that followed the first.

use super::{REPLICATE_MAX, failed, of_replica};
use crate::front::Front;
use crate::peer::{self, Ask};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sqlrep_core::{AskError, EntryId, NodeId, Retry, WriteError};
use sqlrep_env::Actor;
use sqlrep_replica::{DatabaseChunks, ReplicaError};
use sqlrep_service::FileError;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Bytes of a part: enough that its sync counts little, few enough that what others write waits hardly longer behind it.
const PART_BYTES: usize = 2 << 20;

/// A leader that doesn't answer for so long is asked again, or another one is.
const STEP_MAX: Duration = Duration::from_secs(30);

const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// How often a leader that doesn't know a load is asked again after an unknown outcome. It may
/// still be applying the entries of its predecessor.
const RECHECKS_MAX: u32 = 40;

/// What the leader is asked for.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum LoadStep {
    Part {
        load: u64,
        part: u32,
        chunks: Vec<Bytes>,
        base: Option<u64>,
    },
    End {
        load: u64,
        parts: u32,
    },
}

/// What it says: the entry behind which the database is there, at the end.
pub(crate) type Stepped = Result<Option<EntryId>, WriteError>;

/// A step that succeeded. The last step has the entry that replaced the database.
struct Done(Option<EntryId>);

/// What is to be done about an error of a step.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    Again,
    Anew,
    Over(FileError),
}

/// The failed attempts of one step.
#[derive(Default)]
struct Attempts {
    /// Only the last step changes the database, and a part can be repeated freely.
    is_last: bool,
    /// The error of an attempt that may have replaced the database, or may still do so.
    unknown: Option<WriteError>,
    rechecks: u32,
}

impl Attempts {
    /// Records a failed attempt and decides how to continue.
    fn record(&mut self, error: &WriteError, is_overdue: bool) -> Next {
        // A node that stops may have proposed the entry already.
        if self.is_last && (error.retry() == Retry::Ambiguous || *error == WriteError::Stopped) {
            self.unknown = Some(error.clone());
        }
        match error {
            // The log decided this for the load, so it holds for every attempt.
            WriteError::Conflict => Next::Over(FileError::Conflict),
            WriteError::Failed { .. } if self.unknown.is_none() => Next::Anew,
            // A leader that restarted, or saw another load since, has forgotten how this one ended.
            WriteError::Failed { .. } if self.rechecks < RECHECKS_MAX => {
                self.rechecks += 1;
                Next::Again
            }
            WriteError::Failed { .. } | WriteError::Stopped | WriteError::Unsupported { .. } => {
                Next::Over(self.give_up(failed(error)))
            }
            _ if is_overdue => Next::Over(self.give_up(failed(error))),
            _ => Next::Again,
        }
    }

    /// Returns the outcome of the load if no more attempts are made because of `error`.
    fn give_up(&self, error: FileError) -> FileError {
        let unknown = |cause: &WriteError| FileError::Unknown(cause.to_string());
        self.unknown.as_ref().map_or(error, unknown)
    }
}

/// Translates the response of another node. A missing response is an unknown outcome.
fn of_response(response: Result<peer::Answer, AskError>, is_last: bool) -> Stepped {
    let unknown = |cause: String| Err(WriteError::Unknown { cause });
    match response {
        // Unlike this node's own stop, that of the leader doesn't end the load.
        Ok(peer::Answer::Loaded(Err(WriteError::Stopped))) => {
            unknown("the leader stopped".to_owned())
        }
        Ok(peer::Answer::Loaded(stepped)) => stepped,
        Ok(peer::Answer::Refused(what)) => Err(WriteError::Unsupported { what }),
        Ok(_) => unknown("the leader sent an unexpected response".to_owned()),
        Err(error @ AskError::Mismatch { .. }) if !is_last => Err(WriteError::Unsupported {
            what: error.to_string(),
        }),
        Err(error) if error.retry() == Retry::Ambiguous => unknown(error.to_string()),
        Err(_) => Err(WriteError::NotDone),
    }
}

impl LoadStep {
    const fn is_last(&self) -> bool {
        matches!(self, Self::End { .. })
    }
}

impl Front {
    /// A step, where this node leads.
    pub(crate) async fn load_here(&self, step: LoadStep) -> Stepped {
        let member = &self.member;
        match step {
            LoadStep::Part {
                load,
                part,
                chunks,
                base,
            } => member
                .load_part(load, part, &chunks, base)
                .await
                .map(|()| None),
            LoadStep::End { load, parts } => member.load_end(load, parts).await.map(Some),
        }
    }

    async fn load_at(&self, leader: NodeId, step: LoadStep) -> Stepped {
        let step = async {
            if leader == self.facts.node {
                return self.load_here(step).await;
            }
            let is_last = step.is_last();
            let response = peer::ask(&self.member, leader, &Ask::Load(step), STEP_MAX).await;
            of_response(response, is_last)
        };
        let late = |_| {
            let cause = format!("the leader didn't respond within {STEP_MAX:?}");
            Err(WriteError::Unknown { cause })
        };
        Box::pin(tokio::time::timeout(STEP_MAX, step))
            .await
            .unwrap_or_else(late)
    }

    /// Repeats a step until it is done. Returns `None` if the load has to start over.
    async fn step(&self, step: &LoadStep, until: Instant) -> Result<Option<Done>, FileError> {
        let mut attempts = Attempts {
            is_last: step.is_last(),
            ..Attempts::default()
        };
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let leader = self.member.leader(left).await;
            let leader = leader.map_err(|_| attempts.give_up(FileError::NoLeader))?;
            let error = match self.load_at(leader, step.clone()).await {
                Ok(done) => return Ok(Some(Done(done))),
                Err(error) => error,
            };
            match attempts.record(&error, Instant::now() >= until) {
                Next::Over(error) => return Err(error),
                Next::Anew => return Ok(None),
                Next::Again => tokio::time::sleep(LOOK_AGAIN).await,
            }
        }
    }

    /// Puts a database in the place of the cluster's, on all nodes. With `base` it is made of the state with that checksum, and counts
    /// only while nothing else is written.
    pub(super) async fn replicate(
        &self,
        chunks: DatabaseChunks,
        base: Option<u64>,
    ) -> Result<EntryId, FileError> {
        self.all_take("a database").map_err(failed)?;
        let until = Instant::now() + REPLICATE_MAX;
        let reader = Actor::start(&*self.env.executor, "load", 1, chunks);
        loop {
            let load = self.env.entropy.next();
            let attempt = self.attempt(&reader, load, base, until).await;
            self.loading.tell(0, 0);
            match attempt? {
                Some(at) => return Ok(at),
                None if Instant::now() >= until => {
                    return Err(failed("other loads came between again and again"));
                }
                None => tracing::info!("a load begins anew"),
            }
        }
    }

    async fn attempt(
        &self,
        reader: &Actor<DatabaseChunks>,
        load: u64,
        base: Option<u64>,
        until: Instant,
    ) -> Result<Option<EntryId>, FileError> {
        on(reader, |chunks| {
            chunks.rewind();
            Ok(())
        })
        .await?;
        let mut parts = 0;
        let mut part = on(reader, Part::next).await?;
        while !part.chunks.is_empty() {
            parts += 1;
            self.loading.tell(part.pages, part.before);
            let step = LoadStep::Part {
                load,
                part: parts,
                chunks: part.chunks,
                base,
            };
            // The next one is read meanwhile.
            let (stepped, next) = tokio::join!(self.step(&step, until), on(reader, Part::next));
            if stepped?.is_none() {
                return Ok(None);
            }
            part = next?;
        }
        let Some(Done(at)) = self.step(&LoadStep::End { load, parts }, until).await? else {
            return Ok(None);
        };
        let missing = || FileError::Unknown("the response names no log entry".to_owned());
        at.map(Some).ok_or_else(missing)
    }
}

/// What is sent at once.
struct Part {
    /// None at the end.
    chunks: Vec<Bytes>,
    /// Pages of the database, and those before this part.
    pages: u32,
    before: u32,
}

impl Part {
    fn next(from: &mut DatabaseChunks) -> Result<Self, ReplicaError> {
        let (pages, before) = from.progress();
        let (mut chunks, mut bytes) = (Vec::new(), 0);
        while bytes < PART_BYTES
            && let Some(chunk) = from.next_chunk()?
        {
            bytes += chunk.len();
            chunks.push(chunk);
        }
        Ok(Self {
            chunks,
            pages,
            before,
        })
    }
}

/// Does something on the worker that reads the file.
async fn on<T: Send + 'static>(
    reader: &Actor<DatabaseChunks>,
    job: impl FnOnce(&mut DatabaseChunks) -> Result<T, ReplicaError> + Send + 'static,
) -> Result<T, FileError> {
    let (sender, receiver) = oneshot::channel();
    let queued = reader.send(move |chunks| {
        // Whoever asked may be gone.
        sender.send(job(chunks)).ok();
    });
    queued.map_err(|_| failed("the file is read already"))?;
    let done = receiver.await.map_err(|_| failed("the node stops"))?;
    done.map_err(of_replica)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn last_step() -> Attempts {
        Attempts {
            is_last: true,
            ..Attempts::default()
        }
    }

    fn forgotten() -> WriteError {
        let what = "another load has begun".to_owned();
        WriteError::Failed { what }
    }

    /// Responses after which the step may have been executed.
    fn lost_responses() -> [Result<peer::Answer, AskError>; 4] {
        let (node, cause) = (NodeId::new(2).unwrap(), "reset".to_owned());
        let waited = STEP_MAX;
        [
            Err(AskError::Lost { node, cause }),
            Err(AskError::Timeout { node, waited }),
            Err(AskError::Mismatch { node }),
            Ok(peer::Answer::Loaded(Err(WriteError::Stopped))),
        ]
    }

    #[test]
    fn a_load_that_may_be_committed_never_starts_over_or_fails() {
        for response in lost_responses() {
            let mut attempts = last_step();
            let lost = of_response(response, true).unwrap_err();
            assert_eq!(attempts.record(&lost, false), Next::Again, "{lost}");
            let unknown = FileError::Unknown(lost.to_string());
            assert_eq!(attempts.give_up(FileError::NoLeader), unknown);
            let unknown = Next::Over(unknown);
            assert_eq!(attempts.record(&WriteError::NotDone, true), unknown);
            for _ in 0..RECHECKS_MAX {
                assert_eq!(attempts.record(&forgotten(), false), Next::Again);
            }
            assert_eq!(attempts.record(&forgotten(), false), unknown);
        }
        let stopped = last_step().record(&WriteError::Stopped, false);
        assert!(matches!(stopped, Next::Over(FileError::Unknown(_))));
    }

    #[test]
    fn a_load_that_is_certainly_not_committed_starts_over() {
        let (node, cause) = (NodeId::new(2).unwrap(), "refused".to_owned());
        let unsent = of_response(Err(AskError::Unreachable { node, cause }), true);
        let mut attempts = last_step();
        assert_eq!(attempts.record(&unsent.unwrap_err(), false), Next::Again);
        assert_eq!(attempts.give_up(FileError::NoLeader), FileError::NoLeader);
        assert_eq!(attempts.record(&forgotten(), false), Next::Anew);

        let [lost, ..] = lost_responses();
        let mut part = Attempts::default();
        let lost = of_response(lost, false).unwrap_err();
        assert_eq!(part.record(&lost, false), Next::Again);
        assert_eq!(part.record(&forgotten(), false), Next::Anew);
    }
}
