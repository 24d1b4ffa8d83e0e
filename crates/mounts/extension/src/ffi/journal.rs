//! The rollback journal of a replicated database. It serves only ROLLBACK, never crash recovery, so
//! it is private to its connection.

use std::cell::RefCell;
use std::ffi::c_int;
use std::path::PathBuf;

use super::api::Api;
use super::database::result_code;
use super::file::Methods;
use super::types;
use crate::error::Error;
use crate::scratch::Scratch;

pub(super) struct Journal {
    api: &'static Api,
    path: PathBuf,
    contents: RefCell<Scratch>,
}

impl Journal {
    pub(super) fn new(api: &'static Api, path: PathBuf) -> Self {
        let contents = RefCell::default();
        Self {
            api,
            path,
            contents,
        }
    }

    fn report(&self, error: &Error, io_code: c_int) -> c_int {
        let code = result_code(error, io_code);
        self.api.log_error(code, &self.path, error);
        code
    }
}

impl Methods for Journal {
    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<bool, c_int> {
        let result = self.contents.borrow_mut().read(offset, buffer);
        result.map_err(|error| self.report(&error, types::IOERR_READ))
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), c_int> {
        let result = self.contents.borrow_mut().write(offset, bytes);
        result.map_err(|error| self.report(&error, types::IOERR_WRITE))
    }

    fn truncate(&self, bytes: u64) -> Result<(), c_int> {
        let result = self.contents.borrow_mut().truncate(bytes);
        result.map_err(|error| self.report(&error, types::IOERR_TRUNCATE))
    }

    fn size(&self) -> Result<u64, c_int> {
        Ok(self.contents.borrow().len())
    }
}
