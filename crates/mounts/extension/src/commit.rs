//! Sends a transaction's pages to the node, and determines the outcome of the commit.

use sqlrep_pages_wire::{
    Commit, CommitKey, IMAGE_BYTES_MAX, Pages, Request, Response, State, commit_time,
};

use crate::client::{Backoff, Client};
use crate::error::{Error, Result};
use crate::ffi::os;
use crate::overlay::Overlay;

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
    let bytes = overlay.written_count() as u64 * u64::from(base.page_size);
    let mut backoff = Backoff::new(commit_time(client.marker.wait, bytes));
    let mut settlements = 0;
    loop {
        let key = os::random().map(CommitKey);
        let key =
            key.map_err(|error| Error::Rejected(format!("failed to create a key: {error}")))?;
        let connected = client.connect(backoff.limit());
        let sent = connected
            .and_then(|()| client.check_space(bytes))
            .and_then(|()| send_pages(client, overlay, base));
        let written = match sent {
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
        // After a failed send the request is incomplete, so the node can't have acted on it.
        if let Err(error) = client.send(&request) {
            backoff.pause_after(error)?;
            continue;
        }
        let response = client.receive(backoff.limit());
        let is_reported = matches!(response, Ok(Response::Failed(_)));
        let error = match response {
            Ok(Response::Committed(state)) => return Ok(state),
            other => client.failure(other),
        };
        if is_reported && !matches!(error, Error::Unknown(_)) {
            backoff.pause_after(error)?;
            continue;
        }
        if let Outcome::Committed(state) = settle(client, key, base, &mut backoff)? {
            return Ok(state);
        }
        settlements += 1;
        if settlements == SETTLEMENTS_MAX {
            return Err(Error::Rejected(format!(
                "the commit was interrupted {SETTLEMENTS_MAX} times and had no effect"
            )));
        }
        let why = "the commit was interrupted and had no effect";
        backoff.pause_after(Error::Unavailable(why.into()))?;
    }
}

/// Releases the writer, and fails unless another connection's commit with `key` has succeeded.
pub(crate) fn confirm(client: &mut Client, key: CommitKey, base: State) -> Result<()> {
    let why = match settle(client, key, base, &mut client.backoff()) {
        Ok(Outcome::Committed(_)) => return Ok(()),
        Ok(Outcome::NotCommitted) => "has failed".to_owned(),
        Err(error) => format!("may have failed ({error})"),
    };
    Err(Error::Rejected(format!(
        "the transaction has read a chained commit that {why}; nothing was written"
    )))
}

/// Sends the written pages on one link, and returns their number.
fn send_pages(client: &mut Client, overlay: &mut Overlay, base: State) -> Result<u32> {
    let (numbers, page_size) = (overlay.written_numbers(), base.page_size as usize);
    // Reusing the buffer avoids a page fault for each image.
    let mut images = Vec::new();
    for numbers in numbers.chunks(IMAGE_BYTES_MAX / page_size) {
        client.note_write(base)?;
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

fn settle(
    client: &mut Client,
    key: CommitKey,
    base: State,
    backoff: &mut Backoff,
) -> Result<Outcome> {
    loop {
        let error = match client.call(&Request::Settle { key, base }, backoff.limit()) {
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
