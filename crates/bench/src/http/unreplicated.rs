//! Plain SQLite behind the HTTP library of a node, and nothing else: the baseline of a point read over HTTP.
//!
//! It has a thread for each processor, as a node has, and a connection of SQLite's for each thread. It knows one shape of request, and has no
//! users, limits, timers or levels.

use crate::BenchError;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use sqlrep_vfs::rusqlite::Connection;
use std::cell::RefCell;
use std::io;
use std::path::Path;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};

/// Ends a client's connection, which its load tells of.
type Failure = Box<dyn std::error::Error + Send + Sync>;

thread_local! {
    static SQLITE: RefCell<Option<Connection>> = const { RefCell::new(None) };
}

/// Serves until it is dropped.
pub(super) struct Unreplicated {
    pub(super) address: String,
    /// Taken by `drop`.
    runtime: Option<Runtime>,
}

impl Unreplicated {
    pub(super) fn serve(database: &Path) -> Result<Self, BenchError> {
        let serve = || {
            let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
            listener.set_nonblocking(true)?;
            let address = listener.local_addr()?.to_string();
            let runtime = Builder::new_multi_thread().enable_io().build()?;
            runtime.spawn(accept(listener, database.into()));
            let runtime = Some(runtime);
            Ok(Self { address, runtime })
        };
        serve().map_err(BenchError::Runtime)
    }
}

impl Drop for Unreplicated {
    /// It is dropped in a task of the load's runtime, which may not wait for threads.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

async fn accept(listener: std::net::TcpListener, database: Arc<Path>) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    loop {
        let (stream, _) = listener.accept().await?;
        tokio::spawn(talk(stream, database.clone()));
    }
}

async fn talk(stream: TcpStream, database: Arc<Path>) -> Result<(), Failure> {
    stream.set_nodelay(true)?;
    let service = service_fn(|request| answer(request, &database));
    let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
    Ok(connection.await?)
}

async fn answer(
    request: Request<Incoming>,
    database: &Path,
) -> Result<Response<Full<Bytes>>, Failure> {
    let body = request.into_body().collect().await?.to_bytes();
    let [(sql, id)]: [(&str, i64); 1] = serde_json::from_slice(&body)?;
    let text = SQLITE.with_borrow_mut(|sqlite| {
        let sqlite = match sqlite {
            Some(sqlite) => sqlite,
            closed => closed.insert(Connection::open(database)?),
        };
        let mut select = sqlite.prepare_cached(sql)?;
        select.query_row([id], |row| row.get::<_, String>(0))
    })?;
    Ok(Response::new(serde_json::to_vec(&[[text]])?.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::client::{once, post};
    use crate::plain::{self, INSERT, SELECT};

    #[tokio::test]
    async fn it_answers_with_the_row_that_is_asked_for() {
        let folder = tempfile::tempdir().unwrap();
        let database = folder.path().join("plain.db");
        let sqlite = plain::create(&database, "OFF").unwrap();
        for text in ["one", "two"] {
            sqlite.execute(INSERT, (0, text)).unwrap();
        }
        let served = Unreplicated::serve(&database).unwrap();
        let ask = async |id: u64| {
            let mut request = Vec::new();
            post(&mut request, "/", &format!("[[\"{SELECT}\",{id}]]"));
            once(&served.address, &request).await
        };
        assert_eq!(ask(2).await.unwrap(), (200, b"[[\"two\"]]".to_vec()));
        ask(3).await.unwrap_err();
    }
}
