//! The request loop of one connection. Requests are handled one at a time, but the client can
//! interrupt a response that consists of several messages.

use crate::Dqlite;
use crate::failure::{Failure, code};
use crate::handler::{Answer, Talk};
use crate::input::{End, Input, PROGRESS_BYTES};
use crate::request::Request;
use crate::response::{self, Parts};
use sqlrep_service::Backup;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, split};
use tokio::time::timeout;

/// Protocol versions that a client sends first: the current one, and the one from before dqlite
/// 1.0.
const VERSION: u64 = 1;
const VERSION_BEFORE: u64 = 0x8610_4dd7_6043_3fe5;

struct Output<W> {
    writer: W,
    stall_max: Duration,
}

impl<W: AsyncWrite + Unpin> Output<W> {
    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        for piece in bytes.chunks(PROGRESS_BYTES) {
            timeout(self.stall_max, self.writer.write_all(piece)).await??;
        }
        timeout(self.stall_max, self.writer.flush()).await?
    }

    async fn fail(&mut self, failure: &Failure) -> io::Result<()> {
        let failure = response::failure(failure.code, &failure.message);
        self.send(&failure).await
    }

    /// Sends a DUMP response, streaming the database file as it is read.
    async fn dump(&mut self, around: response::Dump, mut backup: Backup) -> io::Result<()> {
        self.send(&around.before).await?;
        while let Some(piece) = backup.pieces.next().await.map_err(io::Error::other)? {
            self.send(&piece).await?;
        }
        self.send(&around.after).await
    }
}

/// Sends rows until all are sent or the client interrupts.
async fn rows<R, W>(input: &mut Input<R>, output: &mut Output<W>, parts: Parts) -> Result<(), End>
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
    /// shutdown still gets its response.
    pub(crate) async fn converse<S>(
        &self,
        stream: S,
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
        let knows_ids = match input.version().await? {
            VERSION => true,
            VERSION_BEFORE => false,
            other => {
                let text = format!(
                    "unsupported protocol version {other:#x}: this port serves the dqlite \
                     protocol"
                );
                return output.fail(&Failure::new(code::PARSE, text)).await;
            }
        };
        let mut talk = Talk::new(self, knows_ids);
        let mut stopping = std::pin::pin!(stopping);
        loop {
            tokio::select! {
                waiting = input.waiting() => waiting?,
                () = &mut stopping => return Ok(()),
            }
            match self.exchange(&mut talk, &mut input, &mut output).await {
                Ok(()) => {}
                Err(End::Gone(error)) => return Err(error),
                Err(End::Refused(failure)) => return output.fail(&failure).await,
            }
        }
    }

    /// Reads one request and sends its response.
    async fn exchange<R, W>(
        &self,
        talk: &mut Talk<'_>,
        input: &mut Input<R>,
        output: &mut Output<W>,
    ) -> Result<(), End>
    where
        R: AsyncRead + Unpin,
        W: AsyncWrite + Unpin,
    {
        let message = input.message().await?;
        let request = match Request::read(message.head, &message.body) {
            Ok(request) => request,
            Err(error) => return Ok(output.fail(&error.into()).await?),
        };
        let answer = tokio::select! {
            answer = talk.answer(request) => answer,
            gone = input.gone() => return Err(End::Gone(gone)),
        };
        drop(message);
        match answer {
            Answer::Whole(answer) => output.send(&answer).await?,
            Answer::Rows(parts, _share) => rows(input, output, parts).await?,
            Answer::Dump(around, backup) => output.dump(around, backup).await?,
        }
        Ok(())
    }
}
