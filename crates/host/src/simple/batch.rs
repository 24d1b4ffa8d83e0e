//! The body of a log entry: the version, 1, in one byte, and then each command as a *field*. A
//! field is a length in 8 little-endian bytes, followed by that many bytes.

use super::error::SimpleError;
use bytes::{Buf, BufMut, Bytes};
use sqlrep_core::{Epoch, Sealed, Step};

const VERSION: u8 = 1;

pub(super) fn put_field(output: &mut Vec<u8>, field: &[u8]) {
    output.put_u64_le(field.len() as u64);
    output.put_slice(field);
}

pub(super) fn take_field(input: &mut Bytes) -> Option<Bytes> {
    let length = usize::try_from(input.try_get_u64_le().ok()?).ok()?;
    (length <= input.len()).then(|| input.split_to(length))
}

/// The commands that the leader has received since its last entry.
#[derive(Default)]
pub struct Batch(Option<Vec<u8>>);

impl Epoch for Batch {
    type Request = Bytes;
    type Reply = Vec<u8>;

    fn run(&mut self, command: Bytes) -> Step<Vec<u8>> {
        put_field(self.0.get_or_insert_with(|| vec![VERSION]), &command);
        Step::Encoded
    }

    fn seal(&mut self) -> Option<Sealed> {
        Some(Sealed::whole(self.0.take()?.into()))
    }
}

pub(super) fn decode(mut body: Bytes) -> Result<Vec<Bytes>, SimpleError> {
    let what = "a log entry";
    let found = body.try_get_u8().map_err(|_| SimpleError::Damaged(what))?;
    if found != VERSION {
        return Err(SimpleError::Format { what, found });
    }
    let mut commands = Vec::new();
    while !body.is_empty() {
        commands.push(take_field(&mut body).ok_or(SimpleError::Damaged(what))?);
    }
    Ok(commands)
}
