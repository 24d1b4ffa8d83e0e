//! Reads and validates the headers of stored files.

use crate::encryption::reject_ciphertext;
use crate::error::BackupError;
use crate::store::{FileId, Store, StoredFile};
use sqlrep_ltx::{HEADER_BYTES, Header, LtxError};

/// Verifies that the transaction range in a file's header matches the file's name.
pub(crate) fn check_name(file: FileId, header: &Header) -> Result<(), LtxError> {
    if (header.min, header.max) != (file.min, file.max) {
        let (min, max) = (header.min, header.max);
        return Err(invalid(format!(
            "the header covers transactions {min} to {max}, which doesn't match the file name"
        )));
    }
    Ok(())
}

/// Reads the header of a listed file. Object stores reject a range request for an empty file,
/// which would look like an outage rather than damage.
pub(crate) async fn listed_header(
    store: &dyn Store,
    file: &StoredFile,
) -> Result<Header, BackupError> {
    if file.bytes < HEADER_BYTES as u64 {
        return decode_header(store, file.id, &[]);
    }
    header(store, file.id).await
}

/// Reads and validates the header of a file.
pub(crate) async fn header(store: &dyn Store, file: FileId) -> Result<Header, BackupError> {
    decode_header(
        store,
        file,
        &store.read(file, 0..HEADER_BYTES as u64).await?,
    )
}

fn decode_header(store: &dyn Store, file: FileId, bytes: &[u8]) -> Result<Header, BackupError> {
    reject_ciphertext(&format_args!("{file} of {}", store.name()), bytes)?;
    let header = match bytes.first_chunk() {
        Some(bytes) => Header::decode(bytes),
        None => Err(LtxError::Short { part: "header" }),
    };
    let header = header.and_then(|header| check_name(file, &header).map(|()| header));
    header.map_err(|source| BackupError::Damaged {
        file: format!("{} of {}", file, store.name()),
        source,
    })
}

pub(crate) fn invalid(what: String) -> LtxError {
    LtxError::Invalid { what }
}
