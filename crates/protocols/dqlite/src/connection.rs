//! The request loop of one connection. Requests are handled one at a time, but the client can
//! interrupt a response that consists of several messages.

use crate::Dqlite;
use crate::failure::{Failure, code};
use crate::handler::{RequestHandler, Response};
use crate::input::{Disconnect, Input, PROGRESS_BYTES};
use crate::request::Request;
use crate::response::{self, RowMessages};
use sqlrep_service::Backup;
use sqlrep_service::monitor::Caller;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, split};
use tokio::time::timeout;

/// The supported protocol versions: the current one, and the one from before dqlite 1.0. A client
/// sends its version as the first word of a connection.
const VERSION: u64 = 1;
const LEGACY_VERSION: u64 = 0x8610_4dd7_6043_3fe5;

struct Output<W> {
    writer: W,
    stall_max: Duration,
}

impl<W: AsyncWrite + Unpin> Output<W> {
    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        for chunk in bytes.chunks(PROGRESS_BYTES) {
            timeout(self.stall_max, self.writer.write_all(chunk)).await??;
        }
        timeout(self.stall_max, self.writer.flush()).await?
    }

    async fn fail(&mut self, failure: &Failure) -> io::Result<()> {
        let failure = response::failure(failure.code, &failure.message);
        self.send(&failure).await
    }

    /// Sends a DUMP response, streaming the database file as it is read.
    async fn dump(&mut self, framing: response::Dump, mut backup: Backup) -> io::Result<()> {
        self.send(&framing.before).await?;
        while let Some(chunk) = backup.pieces.next().await.map_err(io::Error::other)? {
            self.send(&chunk).await?;
        }
        self.send(&framing.after).await
    }
}

/// Sends rows until all are sent or the client interrupts.
async fn send_rows<R, W>(
    input: &mut Input<R>,
    output: &mut Output<W>,
    parts: RowMessages,
) -> Result<(), Disconnect>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    for part in parts {
        output.send(&part).await?;
        if input.interrupted().await? {
            output.send(&response::done()).await?;
            break;
        }
    }
    Ok(())
}

impl Dqlite {
    /// Serves a client until it disconnects or `stopping` completes. A request in flight at
    /// shutdown still gets its response. `client` describes the client in the status and the log.
    pub(crate) async fn serve_connection<S>(
        &self,
        stream: S,
        caller: Caller,
        stopping: impl Future<Output = ()> + Send,
    ) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send,
    {
        let (reader, writer) = split(stream);
        let mut input = Input::new(reader, &self.options, &self.traffic);
        let mut output = Output {
            writer,
            stall_max: self.options.stall_max,
        };
        let has_node_ids = match input.version().await? {
            VERSION => true,
            LEGACY_VERSION => false,
            other => {
                let text = format!(
                    "unsupported protocol version {other:#x}: this port serves the dqlite \
                     protocol"
                );
                return output.fail(&Failure::new(code::PARSE, text)).await;
            }
        };
        let mut handler = RequestHandler::new(self, caller, has_node_ids);
        let mut stopping = std::pin::pin!(stopping);
        loop {
            tokio::select! {
                readable = input.readable() => readable?,
                () = &mut stopping => return Ok(()),
            }
            match self.exchange(&mut handler, &mut input, &mut output).await {
                Ok(()) => {}
                Err(Disconnect::Closed(error)) => return Err(error),
                Err(Disconnect::Rejected(failure)) => return output.fail(&failure).await,
            }
        }
    }

    /// Reads one request and sends its response.
    async fn exchange<R, W>(
        &self,
        handler: &mut RequestHandler<'_>,
        input: &mut Input<R>,
        output: &mut Output<W>,
    ) -> Result<(), Disconnect>
    where
        R: AsyncRead + Unpin,
        W: AsyncWrite + Unpin,
    {
        let message = input.message().await?;
        let request = match Request::read(message.header, &message.body) {
            Ok(request) => request,
            Err(error) => return Ok(output.fail(&error.into()).await?),
        };
        let response = tokio::select! {
            response = handler.handle(request) => response,
            wait_for_disconnect = input.wait_for_disconnect() => return Err(Disconnect::Closed(wait_for_disconnect)),
        };
        drop(message);
        match response {
            Response::Whole(response) => output.send(&response).await?,
            Response::Rows(parts, _reservation) => send_rows(input, output, parts).await?,
            Response::Dump(framing, backup) => output.dump(framing, backup).await?,
        }
        Ok(())
    }
}
