//! Reads of pages from the caches, and the requests for pages and for their hashes.

use std::io;
use std::time::Instant;

use sqlrep_pages_wire::chain::{AnyRequest, AnyResponse};
use sqlrep_pages_wire::hashes::{HashRequest, STATUS_LINE};
use sqlrep_pages_wire::{Pages, Request, Response, State};

use super::{Backoff, Client, has_page_size};
use crate::error::Result;
use crate::hashes::{DatabaseFile, Received};

impl Client {
    pub(super) fn cache(&self, state: &State, pages: &Pages) {
        self.database.with(|database| {
            for (number, image) in pages.iter() {
                database.cache.insert(state, number, image);
            }
        });
    }

    /// Fills `image` with a page from the process's cache, or returns false.
    pub(crate) fn read_cached(&self, state: &State, number: u32, image: &mut [u8]) -> bool {
        self.database.with(|database| {
            let found = database.cache.get(state, number);
            found.map(|found| image.copy_from_slice(found)).is_some()
        })
    }

    /// Fills `image` with a page from the node's shared cache, or returns false.
    pub(crate) fn read_shared(&self, state: &State, number: u32, image: &mut [u8]) -> bool {
        let shared = self.database.with(|database| database.shared_cache.clone());
        shared.is_some_and(|shared| shared.read(state, number, image))
    }

    /// Requests page `first` and up to `count - 1` following pages.
    pub(crate) fn read(
        &mut self,
        state: State,
        first: u32,
        count: u32,
        mut backoff: Backoff,
    ) -> Result<Pages> {
        let request = Request::Read {
            state,
            first,
            count,
        };
        loop {
            match self.call(&request, backoff.limit()) {
                Ok(Response::Pages(pages))
                    if pages.get(first).is_some() && has_page_size(&pages, &state) =>
                {
                    self.cache(&state, &pages);
                    return Ok(pages);
                }
                other => {
                    self.end_lease();
                    backoff.pause_after(self.failure(other))?;
                }
            }
        }
    }

    /// Makes one attempt to get hashes and the file, on the current link. It fails only if the node
    /// is frozen, because the request for a page that follows deals with everything else.
    pub(crate) fn request_hashes(
        &mut self,
        request: HashRequest,
        limit: Instant,
    ) -> Result<Option<Received>> {
        let received = self.with_link(|link| {
            if !link.is_announced(STATUS_LINE, limit)? {
                return Ok(None);
            }
            link.send_other(&AnyRequest::Hashes(request))?;
            match link.receive_with_file(limit)? {
                (AnyResponse::Hashes(hashes), file) => Ok(file.map(|file| Received {
                    block: request.block,
                    hashes,
                    file: DatabaseFile::new(file),
                })),
                (AnyResponse::Common(Response::Failed(_)), _) => Ok(None),
                _ => Err(io::ErrorKind::InvalidData.into()),
            }
        });
        match received {
            Err(_) if Instant::now() < limit => Ok(None),
            received => received,
        }
    }
}
