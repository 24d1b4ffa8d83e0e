//! Encrypts and decrypts whole files as streams.

use super::{BackupKey, MAGIC, damage_error, is_encrypted, plaintext_error, reject_ciphertext};
use crate::error::{BackupError, local};
use crate::store::{Content, ContentWriter, create_temp_file};
use bytes::Bytes;
use sqlrep_env::Lock;
use std::io::{self, BufReader, Cursor, ErrorKind, Read, Write};
use std::path::Path;
use std::sync::Arc;
use tempfile::NamedTempFile;

const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];

/// The output of age's writer, which gives no access to its destination until it is finished.
#[derive(Clone, Default)]
struct Output(Arc<Lock<Vec<u8>>>);

impl Output {
    async fn send(&self, to: &ContentWriter) -> io::Result<()> {
        let bytes = std::mem::take(&mut *self.0.lock());
        match bytes.is_empty() {
            true => Ok(()),
            false => to.send_chunk(bytes.into()).await,
        }
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut buffer = self.0.lock();
        buffer.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl BackupKey {
    /// Encrypts `first` followed by `rest`, and runs `put` with the result. The encrypted stream is
    /// complete only if `rest` is.
    pub(crate) async fn upload<T, F: Future<Output = Result<T, BackupError>>>(
        &self,
        place: &str,
        first: Bytes,
        mut rest: Content,
        put: impl FnOnce(Content) -> F,
    ) -> Result<T, BackupError> {
        let (to, encrypted) = Content::pipe();
        let encrypted = encrypted.with_expected_bytes(rest.expected_bytes());
        let encrypt = async move {
            let output = Output::default();
            let (mut writer, mut next) = (self.encrypt(output.clone())?, Some(first));
            while let Some(chunk) = next {
                writer.write_all(&chunk)?;
                output.send(&to).await?;
                // Both pipes are usually ready, and this thread also serves the other databases.
                tokio::task::yield_now().await;
                next = rest.next().await?;
            }
            writer.finish()?.send(&to).await?;
            to.end().await;
            Ok::<_, io::Error>(())
        };
        match tokio::join!(encrypt, put(encrypted)) {
            // If the store has closed the pipe, its own result says why.
            (Err(error), Err(_)) if error.kind() != ErrorKind::BrokenPipe => {
                Err(BackupError::Store {
                    place: place.to_owned(),
                    source: error.into(),
                })
            }
            (_, stored) => stored,
        }
    }
}

/// Returns a reader of the contents of the local file `name`, which may or may not be encrypted.
///
/// # Errors
///
/// Fails if the file is encrypted and `key` doesn't decrypt it. The reader reports later damage.
pub fn decrypt_if_encrypted<'a>(
    name: &Path,
    mut from: impl Read + 'a,
    key: Option<&BackupKey>,
) -> Result<Box<dyn Read + 'a>, BackupError> {
    let mut start = Vec::new();
    let read = from
        .by_ref()
        .take(MAGIC.len() as u64)
        .read_to_end(&mut start);
    read.map_err(local(name))?;
    let key = key.filter(|_| is_encrypted(&start));
    if key.is_none() {
        reject_ciphertext(&name.display(), &start)?;
    }
    let whole = Cursor::new(start).chain(from);
    Ok(match key {
        Some(key) => Box::new(key.decrypt(&name.display(), BufReader::new(whole))?),
        None => Box::new(whole),
    })
}

/// Returns the contents of the downloaded single-file backup `name`, which must be encrypted if and
/// only if there is a key. This call blocks.
pub(crate) fn decrypt_download(
    name: &str,
    download: NamedTempFile,
    directory: &Path,
    key: Option<&BackupKey>,
) -> Result<NamedTempFile, BackupError> {
    let failed = local(download.path());
    let mut from = BufReader::new(download.reopen().map_err(&failed)?);
    let start = io::BufRead::fill_buf(&mut from).map_err(&failed)?;
    let key = match key {
        Some(key) if is_encrypted(start) => key,
        Some(_) if !start.is_empty() => return Err(plaintext_error(&name)),
        _ => return reject_ciphertext(&name, start).map(|()| download),
    };
    let mut plain = create_temp_file(directory, "download").map_err(local(directory))?;
    match io::copy(&mut key.decrypt(&name, from)?, &mut plain) {
        Ok(_) => Ok(plain),
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::InvalidData | ErrorKind::UnexpectedEof
            ) =>
        {
            Err(damage_error(&name, error))
        }
        Err(error) => Err(local(directory)(error)),
    }
}

/// Fails if the single-file backup `name`, which begins with `start`, was stored with another key
/// setting. A damaged file passes, because the next upload is what repairs it.
pub(crate) fn check_key(
    name: &str,
    start: &[u8],
    key: Option<&BackupKey>,
) -> Result<(), BackupError> {
    let Some(key) = key else {
        return reject_ciphertext(&name, start);
    };
    if start.starts_with(sqlrep_file_format::header::MAGIC) || start.starts_with(GZIP_MAGIC) {
        return Err(plaintext_error(&name));
    }
    match key.decrypt(&name, start) {
        Ok(_) | Err(BackupError::Damaged { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generate_age_key;
    use std::cell::Cell;

    #[tokio::test]
    async fn an_upload_lets_other_work_run_after_each_chunk() {
        let key = BackupKey::parse(&generate_age_key(), "").unwrap();
        let (to, rest) = Content::buffered();
        for _ in 0..3 {
            to.send_chunk(Bytes::from_static(b"chunk")).await.unwrap();
        }
        to.end().await;
        let (turns, is_done) = (Cell::new(0), Cell::new(false));
        let put = async |mut content: Content| {
            while content.next().await.unwrap().is_some() {}
            is_done.set(true);
            Ok(())
        };
        let other = async {
            while !is_done.get() {
                turns.set(turns.get() + 1);
                tokio::task::yield_now().await;
            }
        };
        let (uploaded, ()) = tokio::join!(key.upload("", Bytes::new(), rest, put), other);
        uploaded.unwrap();
        assert!(turns.get() >= 4, "{turns:?}");
    }
}
