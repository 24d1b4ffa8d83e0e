//! Hosts a SQLite database in either mode.

mod export;
mod machine;
mod mode;
#[cfg(test)]
mod tests;

pub use machine::Sql;
pub use mode::SqlMode;

use crate::directory::{Directory, Kind};
use crate::host::{WAIT_MAX, parse_key};
use crate::{Builder, Host, HostError, duties, key_expiry};
use bytes::Bytes;
use sqlrep_core::{IdempotencyKey, MemberError, WriteError};
use sqlrep_sql::binding::{Params, bind};
use sqlrep_sql::{Outcome, ReadLimits, Reply, Request, Rows, Rules, SqlSettings};
use sqlrep_store::PageSize;
use sqlrep_transport_tcp::Capabilities;
use tokio::time::Instant;

const REQUEST_BYTES_MAX: usize = 128 << 20;

/// Returns a request for `execute` or `query` with one statement and its parameters, such as
/// `request("INSERT INTO t VALUES (?, ?)", (7, "Ann"))`.
///
/// For a transaction, collect the [`statements`](Request::statements) of several such requests.
///
/// # Errors
///
/// Fails if `sql` has several statements, if a parameter has no value, or if a value is surplus or
/// can't be converted.
pub fn request(sql: &str, params: impl Params) -> Result<Request, HostError> {
    if sqlrep_lexer::statements(sql).nth(1).is_some() {
        let what = "the SQL text has more than one statement; bind each of them separately";
        return Err(HostError::Invalid(what.to_owned()));
    }
    let statement = bind(sql, params).map_err(|error| HostError::Invalid(error.to_string()))?;
    Ok(Request {
        statements: vec![statement],
        ..Request::default()
    })
}

impl Builder {
    /// Starts a node with a SQLite database. `M` is [`PageMachine`](crate::PageMachine) or
    /// [`StatementMachine`](crate::StatementMachine), and is fixed for the life of the cluster.
    ///
    /// # Errors
    ///
    /// Fails if the directory or the address is in use, or if the directory is damaged or belongs
    /// to another state machine.
    pub async fn start_sql<M: SqlMode>(self) -> Result<Host<Sql<M>>, HostError> {
        let engine = sqlrep_vfs::check_engine().map_err(HostError::state)?;
        let mut capabilities = Capabilities::default();
        capabilities.rules = Some(Rules::default().number());
        capabilities.sql_memory_bytes = Some(sqlrep_state_machine::SQL_MEMORY_BYTES_DEFAULT);
        let kind = Kind {
            mode: M::NAME,
            settings: machine::encode_settings(&SqlSettings::default()),
            complete_settings: genesis_settings,
            engine: (engine.source_id, engine.fingerprint),
            capabilities,
            request_bytes_max: REQUEST_BYTES_MAX,
        };
        let open = |it: &Directory| Sql::<M>::open(it.disk.clone(), it.env.clone());
        let host = Box::pin(self.start_with(kind, open)).await?;
        let (mode, tcp) = (&host.machine.mode, Some(&host.tcp));
        if let Some(machine) = mode.as_statement() {
            duties::follow_rules(machine, Rules::default(), &host.member, tcp);
        }
        if let Some(machine) = mode.as_page() {
            let provider = duties::oldest_known_rules(Rules::default(), &host.member, tcp);
            machine.set_rules_provider(provider);
        }
        duties::follow_sql_memory(mode.replica(), &host.member, tcp);
        Ok(host)
    }
}

/// Completes the settings on which the founders have agreed. Those stay as in release 0.1.7, so
/// that both releases can form one cluster.
fn genesis_settings(agreed: Bytes) -> Bytes {
    let mut settings = key_expiry::decode(&agreed).expect("this host encoded the settings");
    let pages = duties::transaction_pages_default(PageSize::DEFAULT.bytes());
    settings.insert("transaction_pages_max".to_owned(), pages.into());
    duties::with_machine_time_zone(serde_json::Value::Object(settings).to_string().into())
}

/// A SQLite database.
impl<M: SqlMode> Host<Sql<M>> {
    /// Executes a request of up to 128 MiB, and returns once a majority has synced it.
    ///
    /// [`request`] binds parameters. Several statements are atomic if [`Request::transaction`] is
    /// set.
    ///
    /// # Errors
    ///
    /// Returns [`HostError::Sql`] if any statement fails. For other errors, [`HostError::retry`]
    /// says whether the request may have been executed.
    pub async fn execute(&self, request: Request) -> Result<Reply, HostError> {
        self.execute_keyed(None, request).await
    }

    /// Like [`execute`](Self::execute), but a repetition with the same `key`, through any node,
    /// executes nothing. Keys last for a million log entries, or for at least five minutes if they
    /// [don't fit](Self::set_key_expiry_by_age).
    ///
    /// A repetition returns the first counts of changed rows, row IDs and SQL errors again, up to
    /// 1 KiB in total. **It never returns rows**, as of RETURNING or SELECT. To read them after a
    /// retry, store the key in the rows that you write.
    ///
    /// # Errors
    ///
    /// Also returns [`WriteError::KeyReused`] if the key belongs to another request, and
    /// [`WriteError::ReplyNotKept`] for a repetition whose first reply had rows or was too large.
    /// That request has been executed once.
    pub async fn execute_once(&self, key: &str, request: Request) -> Result<Reply, HostError> {
        self.execute_keyed(Some(parse_key(key)?), request).await
    }

    async fn execute_keyed(
        &self,
        mut key: Option<IdempotencyKey>,
        request: Request,
    ) -> Result<Reply, HostError> {
        let deadline = self.begin_call().await?;
        loop {
            let written = self
                .replicate(request.clone(), key.clone(), deadline)
                .await?;
            if !written.reply.is_not_started(&request) {
                return check_outcomes(written.reply);
            }
            if Instant::now() >= deadline && !written.replayed {
                return Err(WriteError::Overloaded.into());
            }
            // Other requests used up the entry's limits, and the key now stands for that reply. A
            // repetition follows the same chain of keys to the attempt that ran.
            key = key.map(|key| key.successor());
        }
    }

    /// Runs one query on this node. It sees every write that was acknowledged before the call.
    /// Dropping the future interrupts it. A text with several queries returns the last one's rows.
    ///
    /// # Errors
    ///
    /// Fails if the SQL fails or writes, if the request lists several statements, or if there is no
    /// majority. A node that finds a damaged page fails its queries until it has been repaired.
    pub async fn query(&self, mut request: Request) -> Result<Rows, HostError> {
        self.catch_up().await?;
        request.shape = sqlrep_sql::Shape::Query;
        let (readers, limits) = (&self.machine.readers, ReadLimits::default());
        let reply = duties::read_on_worker(&self.member, readers, &request, limits).await?;
        match <[Outcome; 1]>::try_from(check_outcomes(reply)?.outcomes) {
            Ok([Outcome::Rows(rows)]) => Ok(rows),
            _ => Err(HostError::Invalid("expected exactly one query".to_owned())),
        }
    }

    /// Changes the SQL settings of the whole cluster, which start as [`SqlSettings::default`] with
    /// the first founder's time zone and a limit of 2 GiB for a transaction. For example,
    /// `|settings| settings.foreign_keys = true` enforces foreign keys.
    ///
    /// # Errors
    ///
    /// Fails if a value is invalid, if `recursive_triggers` changes, if another change comes first,
    /// or if there is no majority.
    pub async fn change_settings(
        &self,
        change: impl FnOnce(&mut SqlSettings),
    ) -> Result<(), HostError> {
        let from = self.settings().await?;
        let old = machine::decode_settings(&from).map_err(MemberError::from)?;
        let mut new = old.clone();
        change(&mut new);
        new.check()
            .map_err(|error| HostError::Invalid(error.to_string()))?;
        if new.recursive_triggers != old.recursive_triggers {
            let what = "recursive_triggers can't be changed";
            return Err(HostError::Invalid(what.to_owned()));
        }
        if new != old {
            let to = machine::encode_settings(&new);
            let to = match key_expiry::choice(&from) {
                Some(on) => key_expiry::switched(to.as_bytes(), on)?.into(),
                None => to.into(),
            };
            self.member.change_settings(from, to, WAIT_MAX).await?;
        }
        Ok(())
    }
}

/// Turns a failed statement into an error, so that `?` doesn't pass over it.
fn check_outcomes(mut reply: Reply) -> Result<Reply, HostError> {
    // The flag is stored in the error's code, where callers must not see it.
    reply.take_partly_applied();
    let failure = reply.outcomes.iter().find_map(|outcome| match outcome {
        Outcome::Failed(error) => Some(error.clone()),
        Outcome::Written(_) | Outcome::Rows(_) => None,
    });
    match failure {
        Some(error) => Err(HostError::Sql { error, reply }),
        None => Ok(reply),
    }
}
