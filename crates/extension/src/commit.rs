//! Sends a transaction's pages to the node, and determines the outcome of the commit.

use std::time::Duration;

use sqlrep_pages_wire::{Commit, CommitKey, IMAGE_BYTES_MAX, Pages, Request, Response, State};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::ffi::os;
use crate::overlay::Overlay;

/// Additional time for the response to a commit, which may have to replicate many pages.
const REPLICATION_TIME: Duration = Duration::from_secs(60);

/// Maximum number of attempts whose outcome has to be settled, in case the commit itself is what
/// makes the node fail.
const SETTLEMENTS_MAX: u32 = 3;

/// Commits the written pages of `overlay`, and returns the resulting state if the node knows it.
///
/// Each attempt has its own key, and starts only when the previous attempt is known to have had no
/// effect. Every error other than [`Error::Unknown`] therefore means that nothing was committed.
pub(crate) fn commit(
    client: &mut Client,
    overlay: &mut Overlay,
    base: State,
    size: u32,
) -> Result<Option<State>> {
    let mut backoff = client.backoff();
    let mut settlements = 0;
    loop {
        let key = os::random().map(CommitKey);
        let key =
            key.map_err(|error| Error::Rejected(format!("failed to create a key: {error}")))?;
        let written = match send_pages(client, overlay, base.page_size as usize) {
            Ok(written) => written,
            Err(error) => {
                backoff.pause_after(error)?;
                continue;
            }
        };
        let request = Request::Commit(Commit {
            key,
            base,
            size,
            written,
            digest: overlay.digest(),
        });
        let timeout = client.timeout() + REPLICATION_TIME;
        // After a failed send the request is incomplete, so the node can't have acted on it.
        if let Err(error) = client.send(&request) {
            backoff.pause_after(error)?;
            continue;
        }
        let response = client.receive_within(timeout);
        let is_reported = matches!(response, Ok(Response::Failed(_)));
        let error = match response {
            Ok(Response::Committed(state)) => return Ok(state),
            other => client.failure(other),
        };
        if is_reported && !matches!(error, Error::Unknown(_)) {
            backoff.pause_after(error)?;
            continue;
        }
        if let Outcome::Committed(state) = settle(client, key, base)? {
            return Ok(state);
        }
        settlements += 1;
        if settlements == SETTLEMENTS_MAX {
            return Err(Error::Rejected(format!(
                "the commit was interrupted {SETTLEMENTS_MAX} times and had no effect"
            )));
        }
        backoff = client.backoff();
    }
}

/// Sends the written pages on one link, and returns their number.
fn send_pages(client: &mut Client, overlay: &mut Overlay, page_size: usize) -> Result<u32> {
    client.connect()?;
    let numbers = overlay.written_numbers();
    // Reusing the buffer avoids a page fault for each image.
    let mut images = Vec::new();
    for numbers in numbers.chunks(IMAGE_BYTES_MAX / page_size) {
        images.resize(numbers.len() * page_size, 0);
        for (number, image) in numbers.iter().zip(images.chunks_mut(page_size)) {
            overlay.read(*number, image)?;
        }
        let numbers = numbers.to_vec();
        let request = Request::Write(Pages { numbers, images });
        client.send(&request)?;
        images = match request {
            Request::Write(pages) => pages.images,
            _ => Vec::new(),
        };
    }
    Ok(u32::try_from(numbers.len()).unwrap_or(u32::MAX))
}

enum Outcome {
    Committed(Option<State>),
    NotCommitted,
}

fn settle(client: &mut Client, key: CommitKey, base: State) -> Result<Outcome> {
    let mut backoff = client.backoff();
    loop {
        let error = match client.call(&Request::Settle { key, base }) {
            Ok(Response::Committed(state)) => return Ok(Outcome::Committed(state)),
            Ok(Response::NotCommitted) => return Ok(Outcome::NotCommitted),
            other => client.failure(other),
        };
        backoff.pause_after(error).map_err(|error| match error {
            Error::Unknown(_) => error,
            other => Error::Unknown(other.to_string()),
        })?;
    }
}
