//! Recognizes an upload by its bytes. Its marker isn't enough: rqlite writes none, and a leader can
//! crash between an upload and the update of the marker.

use flate2::read::MultiGzDecoder;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::ops::Range;
use std::path::Path;
use xxhash_rust::xxh3::Xxh3;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// The fields of SQLite's header that a load may rewrite: the journal mode, the change counter with
/// the size, the schema cookie and the library's version.
const VOLATILE_FIELDS: [Range<usize>; 4] = [18..20, 24..32, 40..44, 92..100];

/// Returns a hash of the database in a file, which may be compressed.
pub(super) async fn fingerprint(path: &Path) -> io::Result<String> {
    let path = path.to_owned();
    let read = move || {
        let mut file = BufReader::new(File::open(&path)?);
        if !file.fill_buf()?.starts_with(&GZIP_MAGIC) {
            return hash(file);
        }
        // A damaged file needs a fingerprint too. Whoever reads its data reports the damage.
        hash(MultiGzDecoder::new(file)).or_else(|_| hash(File::open(&path)?))
    };
    tokio::task::spawn_blocking(read).await?
}

fn hash(mut database: impl Read) -> io::Result<String> {
    let (mut hasher, mut chunk) = (Xxh3::new(), Vec::new());
    (&mut database).take(100).read_to_end(&mut chunk)?;
    for field in VOLATILE_FIELDS {
        chunk.get_mut(field).unwrap_or_default().fill(0);
    }
    while !chunk.is_empty() {
        hasher.update(&chunk);
        chunk.clear();
        (&mut database).take(1 << 20).read_to_end(&mut chunk)?;
    }
    Ok(format!("{:016x}", hasher.digest()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_ignores_only_the_volatile_fields() {
        assert_eq!(hash(io::empty()).unwrap(), "2d06800538d394c2");
        let with_byte = |at: usize| {
            let mut file = [0; 512];
            file[at] = 1;
            hash(&file[..]).unwrap()
        };
        assert_eq!(with_byte(18), with_byte(99));
        for data in [60, 100, 511] {
            assert_ne!(with_byte(18), with_byte(data));
        }
    }
}
