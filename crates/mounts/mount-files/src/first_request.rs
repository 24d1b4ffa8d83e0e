//! The first exchange of a connection, before a page service takes it over.

use sqlrep_pages_wire::{HEADER_BYTES, Message, body_length};
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// Reads the body of one frame, and nothing beyond it.
pub(super) async fn receive(stream: &mut UnixStream) -> io::Result<Vec<u8>> {
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let mut body = vec![0; body_length(header).map_err(io::Error::other)?];
    stream.read_exact(&mut body).await?;
    Ok(body)
}

pub(super) async fn respond(
    stream: &mut UnixStream,
    response: &(impl Message + Sync),
) -> io::Result<()> {
    let mut frame = Vec::new();
    response.encode(&mut frame);
    stream.write_all(&frame).await
}
