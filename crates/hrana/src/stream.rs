//! A stream: one connection of SQLite's, as its client sees it.
//!
//! Invariant: a stream that is dropped with a transaction takes it back, unless its client may ask again for what it did.

use crate::ask::{Asked, Kind, Seen};
use crate::baton::{Rest, Texts};
use crate::repeat::Repeatable;
use crate::result::{Description, Done, Step};
use crate::{Hrana, HranaError, Rights};
use sqlrep_core::{EntryId, LogIndex, ReadBound, ReadLevel};
use sqlrep_service::{End, QueryOptions, Role, SessionError};

/// One stream at work.
pub(crate) struct Stream<'a> {
    pub(super) hrana: &'a Hrana,
    pub(super) rights: Rights,
    pub(super) rest: Rest,
    /// What its writes of this turn are known by, if the same request may come again.
    pub(super) repeatable: Option<Repeatable<'a>>,
    /// A BEGIN of the current request failed, and the client can't know that yet.
    pub(super) begin_failed: bool,
    /// Bytes that rows may still take.
    pub(super) room: usize,
    closed: bool,
    /// Its client stays connected, and has TEMP tables as long as that.
    pub(super) stays: bool,
}

/// What a request of a stream gave.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Gave {
    Execute(Box<Done>),
    Batch(Vec<Step>),
    Describe(Description),
    Autocommit(bool),
    /// What a cursor had to tell, and whether that is all.
    Entries {
        entries: Vec<Vec<u8>>,
        done: bool,
    },
    /// Nothing but that it was done.
    Nothing,
}

impl<'a> Stream<'a> {
    /// Goes on from where it rested. `body` is that of the request, if the client may repeat it.
    pub(crate) fn new(
        hrana: &'a Hrana,
        rights: Rights,
        rest: Rest,
        body: Option<&'a [u8]>,
    ) -> Self {
        // An index of another cluster, before a recovery perhaps, says nothing here.
        let cluster = hrana.admin.cluster();
        let own = rest.seen.filter(|(known, _)| *known == cluster);
        let known = own.map(|(_, index)| index);
        let has_texts = rest.texts != Texts::default();
        Self {
            hrana,
            rights,
            rest,
            repeatable: body.map(|body| Repeatable::new(body, known, has_texts)),
            begin_failed: false,
            room: hrana.limits.rows_bytes_max,
            closed: false,
            stays: false,
        }
    }

    /// The stream of a client that stays connected.
    pub(crate) fn staying(hrana: &'a Hrana, rights: Rights) -> Self {
        let mut stream = Self::new(hrana, rights, Rest::default(), None);
        stream.stays = true;
        stream
    }

    /// Returns the size of the rows that the current request has produced.
    pub(crate) fn row_bytes(&self) -> usize {
        self.hrana.limits.rows_bytes_max - self.room
    }

    /// Another request of a client that stays connected: its rows have room again, and the texts are those of its connection.
    pub(crate) fn enter(&mut self, rights: Rights, texts: Texts) {
        self.rights = rights;
        self.begin_failed = false;
        self.rest.texts = texts;
        self.room = self.hrana.limits.rows_bytes_max;
    }

    /// What the next request begins with; none if the client has closed it.
    pub(crate) fn leave(mut self) -> Option<Rest> {
        let mut rest = std::mem::take(&mut self.rest);
        rest.turn += 1;
        (!self.closed).then_some(rest)
    }

    /// Does what one request asks for.
    ///
    /// # Errors
    ///
    /// [`HranaError::Protocol`] ends the stream, all others are answers.
    pub(crate) async fn answer(&mut self, asked: Asked) -> Result<Gave, HranaError> {
        if self.closed {
            return Err(HranaError::protocol(
                "STREAM_CLOSED",
                "the stream was closed before this request",
            ));
        }
        let lacks = |what: &str| {
            let text = format!("a request of type {} needs {what}", asked.kind.word());
            HranaError::protocol("REQUEST_INVALID", text)
        };
        match asked.kind {
            Kind::Execute => {
                let stmt = asked.stmt.ok_or_else(|| lacks("stmt"))?;
                self.execute(stmt).await.map(Box::new).map(Gave::Execute)
            }
            Kind::Batch => {
                let batch = asked.batch.ok_or_else(|| lacks("batch"))?;
                self.batch(batch).await.map(Gave::Batch)
            }
            Kind::Sequence => {
                let sql = self.text(asked.sql, asked.sql_id)?;
                self.sequence(&sql).await.map(|()| Gave::Nothing)
            }
            Kind::Describe => {
                let sql = self.text(asked.sql, asked.sql_id)?;
                self.describe(&sql).await.map(Gave::Describe)
            }
            Kind::StoreSql => {
                let id = asked.sql_id.ok_or_else(|| lacks("sql_id"))?;
                let sql = asked.sql.ok_or_else(|| lacks("sql"))?;
                let kept = self.rest.texts.keep(id, sql, &self.hrana.limits);
                kept.map(|()| Gave::Nothing)
            }
            Kind::CloseSql => {
                self.rest
                    .texts
                    .close(asked.sql_id.ok_or_else(|| lacks("sql_id"))?);
                Ok(Gave::Nothing)
            }
            Kind::GetAutocommit => Ok(Gave::Autocommit(self.is_autocommit())),
            Kind::Close => {
                self.close().await;
                Ok(Gave::Nothing)
            }
        }
    }

    /// Ends it, and what it has open.
    pub(crate) async fn close(&mut self) {
        if self.rest.transaction.is_some() {
            let ended = self.roll_back().await;
            tracing::debug!(?ended, "a stream was closed within its transaction");
        }
        self.closed = true;
    }

    /// Whether each statement commits by itself.
    pub(crate) const fn is_autocommit(&self) -> bool {
        self.rest.transaction.is_none()
    }

    /// The text that a request names.
    pub(super) fn text(&self, sql: Option<String>, id: Option<i32>) -> Result<String, HranaError> {
        match (sql, id) {
            (Some(sql), None) => Ok(sql),
            (None, Some(id)) => self.stored(id).map(str::to_owned),
            _ => Err(HranaError::protocol(
                "REQUEST_INVALID",
                "a statement needs either sql or sql_id",
            )),
        }
    }

    /// A text that the client has stored.
    pub(super) fn stored(&self, id: i32) -> Result<&str, HranaError> {
        let text = self.rest.texts.get(id);
        text.ok_or_else(|| {
            HranaError::protocol(
                "SQL_ID_UNKNOWN",
                format!("there is no stored text with sql_id {id}"),
            )
        })
    }

    /// Runs statement by statement, up to the first error.
    async fn sequence(&mut self, sql: &str) -> Result<(), HranaError> {
        let mut statements = crate::text::statements(sql);
        while let Some(statement) = statements.next() {
            let stmt = crate::ask::Stmt {
                sql: Some(statement.to_owned()),
                want_rows: Some(false),
                ..crate::ask::Stmt::default()
            };
            match self.execute(stmt).await {
                Ok(_) => {}
                // An earlier attempt ran the statement, and a sequence needs no results.
                Err(HranaError::Session(SessionError::Ended(End::Committed(_))))
                    if self.repeats_commit() => {}
                Err(error) => {
                    self.advance(statements.count());
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// From here on reads show at least this entry.
    pub(super) fn saw(&mut self, index: LogIndex) {
        let cluster = self.hrana.admin.cluster();
        let newest = match self.rest.seen {
            Some((known, before)) if known == cluster => before.max(index),
            _ => index,
        };
        self.rest.seen = Some((cluster, newest));
    }

    pub(super) fn saw_entry(&mut self, entry: Option<EntryId>) -> Option<LogIndex> {
        let index = entry.map(|entry| entry.index);
        index.inspect(|index| self.saw(*index))
    }

    pub(super) fn told(&mut self, seen: Option<Seen>) {
        if let Some(Seen(index)) = seen {
            self.saw(index);
        }
    }

    /// Reads show all that was committed before them, on any node with a vote: the leader asks nobody, a follower asks for the
    /// leader's index only and reads by itself. A read replica shows what it has, which is what it is for, and at least what this
    /// stream has seen.
    pub(super) fn level(&self) -> ReadLevel {
        match self.hrana.admin.role() {
            Role::Leader => ReadLevel::Weak,
            Role::Learner => ReadLevel::None,
            _ => ReadLevel::Linearizable,
        }
    }

    pub(super) fn bound(&self) -> ReadBound {
        let cluster = self.hrana.admin.cluster();
        ReadBound {
            at_least: self.rest.seen.filter(|(known, _)| *known == cluster),
            ..ReadBound::default()
        }
    }

    pub(super) fn query_options(&self) -> QueryOptions {
        QueryOptions {
            level: self.level(),
            bound: self.bound(),
            run_max: None,
        }
    }
}

impl Drop for Stream<'_> {
    fn drop(&mut self) {
        let Some(transaction) = self.rest.transaction.take() else {
            return;
        };
        // Its client has the baton still, and idles it out if it doesn't come again.
        if self.repeatable.is_some() {
            return;
        }
        // Without a runtime the transaction ends when it has idled for long enough.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let database = self.hrana.database.clone();
            runtime.spawn(async move {
                let ended = database.rollback(transaction.session).await;
                tracing::debug!(session = %transaction.session, ?ended, "its client is gone");
            });
        }
    }
}
