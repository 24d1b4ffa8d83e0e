//! A web service whose sqlx pool uses a replicated database, with migrations and a backup.

use axum::{Json, Router, extract::State, http::StatusCode, routing::get};
use sqlx::{SqlitePool, sqlite::SqliteConnectOptions};
use std::{env, error::Error, path::Path};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

const USAGE: &str = "usage: notes DIRECTORY HTTP_ADDRESS OWN_ADDRESS ALL,THE,ADDRESSES BACKUP_URL";

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let log = tracing_subscriber::fmt().with_env_filter("info,openraft=off");
    log.init();
    let arguments = Vec::from_iter(env::args().skip(1));
    let [directory, http, own, all, backup] = &arguments[..] else {
        return Err(USAGE.into());
    };
    let addresses = Vec::from_iter(all.split(','));
    let database = Path::new(directory).join("notes.db");

    let mut builder = sqlrep::Node::builder(Path::new(directory).join("node"));
    // Nodes on several machines need a shared secret.
    if let Some(path) = env::var_os("NOTES_SECRET_FILE") {
        builder = builder.secret_file(path);
    }
    // The same code forms the cluster, restarts a node, and restores the backup if all were lost.
    let node = builder
        .id(own)
        .raft_address(own)
        .join(&addresses)
        .bootstrap_expect(addresses.len().try_into()?)
        .mount(&database)
        .backup(backup)
        .restore_from(backup)
        .start()
        .await?;
    node.ready().await?;

    // From here on, this is ordinary sqlx.
    let pool = SqlitePool::connect_with(SqliteConnectOptions::new().filename(database)).await?;
    // sqlx doesn't lock SQLite for its migrations, and other nodes may be starting too.
    let mut transaction = pool.begin_with("BEGIN IMMEDIATE").await?;
    let mut migrator = sqlx::migrate!("./migrations");
    // During an upgrade, another node may already have applied newer migrations.
    migrator.set_ignore_missing(true);
    migrator.run(&mut *transaction).await?;
    transaction.commit().await?;

    let routes = Router::new().route("/notes", get(list).post(add));
    let listener = TcpListener::bind(http).await?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        result = axum::serve(listener, routes.with_state(pool.clone())) => result?,
        result = tokio::signal::ctrl_c() => result?,
        _ = terminate.recv() => {}
        error = node.failed() => return Err(error.into()),
    }
    pool.close().await;
    Ok(node.shutdown().await?)
}

type Response<T> = Result<Json<T>, (StatusCode, String)>;

fn respond<T>(result: sqlx::Result<T>) -> Response<T> {
    let failed = |error: sqlx::Error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string());
    result.map(Json).map_err(failed)
}

async fn list(State(pool): State<SqlitePool>) -> Response<Vec<String>> {
    let select = sqlx::query_scalar("SELECT text FROM notes ORDER BY id");
    respond(select.fetch_all(&pool).await)
}

async fn add(State(pool): State<SqlitePool>, text: String) -> Response<i64> {
    let insert = sqlx::query("INSERT INTO notes (text) VALUES (?)").bind(text);
    let done = insert.execute(&pool).await;
    respond(done.map(|done| done.last_insert_rowid()))
}
