//! The same application with each library, using that library's own pool, mapping and migrations.

use std::error::Error;
use std::path::Path;

pub type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

pub trait Store: Sized + Sync {
    /// Opens the database, and applies the pending migrations.
    fn open(path: &Path) -> Result<Self>;

    /// Reads the number of entries, and appends one at that position, in one transaction.
    fn append(&self, name: &str) -> Result<()>;

    /// Returns the name and the position of each entry, in the order of their insertion.
    fn entries(&self) -> Result<Vec<(String, i64)>>;
}

const COUNT: &str = "SELECT count(*) FROM entries";
const INSERT: &str = "INSERT INTO entries (name, position) VALUES (?, ?)";
const SELECT: &str = "SELECT name, position FROM entries ORDER BY id";

pub mod with_rusqlite {
    use super::*;
    use rusqlite::{Connection, TransactionBehavior::Immediate};
    use std::path::PathBuf;

    const MIGRATIONS: [&str; 2] = [
        include_str!("migrations/sqlx/1_entries.sql"),
        include_str!("migrations/sqlx/2_position.sql"),
    ];

    pub struct App(PathBuf);

    impl Store for App {
        fn open(path: &Path) -> Result<Self> {
            let mut sqlite = Connection::open(path)?;
            sqlite.pragma_update(None, "journal_mode", "wal")?;
            let transaction = sqlite.transaction_with_behavior(Immediate)?;
            let applied: u8 =
                transaction.pragma_query_value(None, "user_version", |it| it.get(0))?;
            for (version, sql) in (1..).zip(MIGRATIONS).skip(applied.into()) {
                transaction.execute_batch(sql)?;
                transaction.pragma_update(None, "user_version", version)?;
            }
            transaction.commit()?;
            Ok(Self(path.to_owned()))
        }

        fn append(&self, name: &str) -> Result<()> {
            let mut sqlite = Connection::open(&self.0)?;
            let transaction = sqlite.transaction_with_behavior(Immediate)?;
            let count: i64 = transaction.query_row(COUNT, [], |row| row.get(0))?;
            transaction.execute(INSERT, (name, count))?;
            Ok(transaction.commit()?)
        }

        fn entries(&self) -> Result<Vec<(String, i64)>> {
            let sqlite = Connection::open(&self.0)?;
            let mut select = sqlite.prepare(SELECT)?;
            let rows = select.query_map([], |row| row.try_into())?;
            Ok(rows.collect::<rusqlite::Result<_>>()?)
        }
    }
}

pub mod with_sqlx {
    use super::*;
    use sqlx::SqlitePool;
    use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode};
    use tokio::runtime::Runtime;

    pub struct App(SqlitePool, Runtime);

    impl Store for App {
        fn open(path: &Path) -> Result<Self> {
            let runtime = Runtime::new()?;
            let options = SqliteConnectOptions::new().filename(path);
            let options = options.create_if_missing(true);
            let options = options.journal_mode(SqliteJournalMode::Wal);
            let pool = runtime.block_on(async {
                let pool = SqlitePool::connect_with(options).await?;
                let mut transaction = pool.begin_with("BEGIN IMMEDIATE").await?;
                let migrator = sqlx::migrate!("migrations/sqlx");
                migrator.run(&mut *transaction).await?;
                transaction.commit().await?;
                Result::Ok(pool)
            })?;
            Ok(Self(pool, runtime))
        }

        fn append(&self, name: &str) -> Result<()> {
            self.1.block_on(async {
                let mut transaction = self.0.begin_with("BEGIN IMMEDIATE").await?;
                let count = sqlx::query_scalar(COUNT).fetch_one(&mut *transaction);
                let count: i64 = count.await?;
                let insert = sqlx::query(INSERT).bind(name).bind(count);
                insert.execute(&mut *transaction).await?;
                Ok(transaction.commit().await?)
            })
        }

        fn entries(&self) -> Result<Vec<(String, i64)>> {
            Ok(self.1.block_on(sqlx::query_as(SELECT).fetch_all(&self.0))?)
        }
    }
}

pub mod with_diesel {
    use super::{Path, Result, Store};
    use diesel::connection::SimpleConnection;
    use diesel::prelude::*;
    use diesel::r2d2::{ConnectionManager, Pool, PooledConnection};
    use diesel_migrations::{EmbeddedMigrations, MigrationHarness, embed_migrations};

    const MIGRATIONS: EmbeddedMigrations = embed_migrations!("migrations/diesel");

    diesel::table! {
        entries {
            id -> BigInt,
            name -> Text,
            position -> BigInt,
        }
    }

    pub struct App(Pool<ConnectionManager<SqliteConnection>>);

    impl App {
        /// Diesel sets no busy timeout, which any database with several writers needs.
        fn connection(&self) -> Result<PooledConnection<ConnectionManager<SqliteConnection>>> {
            let mut connection = self.0.get()?;
            connection.batch_execute("PRAGMA busy_timeout = 5000")?;
            Ok(connection)
        }
    }

    impl Store for App {
        fn open(path: &Path) -> Result<Self> {
            let app = Self(Pool::new(ConnectionManager::new(path.to_string_lossy()))?);
            app.connection()?
                .immediate_transaction(|it| it.run_pending_migrations(MIGRATIONS).map(drop))?;
            Ok(app)
        }

        fn append(&self, name: &str) -> Result<()> {
            self.connection()?.immediate_transaction(|connection| {
                let count: i64 = entries::table.count().get_result(connection)?;
                let row = (entries::name.eq(name), entries::position.eq(count));
                let insert = diesel::insert_into(entries::table).values(row);
                insert.execute(connection)?;
                Ok(())
            })
        }

        fn entries(&self) -> Result<Vec<(String, i64)>> {
            let select = entries::table.select((entries::name, entries::position));
            Ok(select.order(entries::id).load(&mut self.connection()?)?)
        }
    }
}
