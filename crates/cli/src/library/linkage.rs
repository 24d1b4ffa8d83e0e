//! Finds out whether the program of `sqlrep run` bypasses a preloaded library.

use std::env;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

/// The length of a script's first line that Linux reads.
const SHEBANG_BYTES_MAX: u64 = 256;

/// Maximum number of nested interpreters that Linux follows.
const INTERPRETERS_MAX: usize = 4;

const PT_DYNAMIC: u64 = 2;
const DT_NULL: u64 = 0;
const DT_NEEDED: u64 = 1;

/// Returns the executable that `program` starts, if that links no shared library. Such a program
/// makes its own system calls, even if it has a dynamic loader, as a position-independent Go
/// program does.
pub(super) fn static_executable(program: &OsStr) -> io::Result<Option<PathBuf>> {
    let Some(mut path) = find(program) else {
        return Ok(None);
    };
    for _ in 0..=INTERPRETERS_MAX {
        let (file, mut start) = (File::open(&path)?, Vec::new());
        (&file).take(SHEBANG_BYTES_MAX).read_to_end(&mut start)?;
        match start.as_slice() {
            [b'#', b'!', rest @ ..] => {
                let mut words = rest.trim_ascii_start().split(u8::is_ascii_whitespace);
                path = OsStr::from_bytes(words.next().unwrap_or_default()).into();
            }
            [0x7f, b'E', b'L', b'F', class, order, ..] => {
                let elf = Elf {
                    file,
                    is_64_bit: *class == 2,
                    is_big_endian: *order == 2,
                };
                return Ok((!elf.needs_library()?).then_some(path));
            }
            _ => break,
        }
    }
    Ok(None)
}

/// Searches for a program as `execvp` does.
fn find(program: &OsStr) -> Option<PathBuf> {
    let is_executable = |path: &PathBuf| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    if program.as_bytes().contains(&b'/') {
        return Some(Path::new(program).to_owned()).filter(is_executable);
    }
    let directories = env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    let mut candidates = env::split_paths(&directories).map(|directory| directory.join(program));
    candidates.find(is_executable)
}

struct Elf {
    file: File,
    is_64_bit: bool,
    is_big_endian: bool,
}

impl Elf {
    /// Reads an unsigned integer of up to 8 bytes at `base + offset`.
    fn integer(&self, base: u64, offset: u64, length: usize) -> io::Result<u64> {
        let bytes = &mut [0; 8][..length];
        (self.file).read_exact_at(bytes, base.saturating_add(offset))?;
        if !self.is_big_endian {
            bytes.reverse();
        }
        let append = |value: u64, byte: &u8| (value << 8) | u64::from(*byte);
        Ok(bytes.iter().fold(0, append))
    }

    /// Returns whether the dynamic segment names a shared library.
    fn needs_library(&self) -> io::Result<bool> {
        // The size of a word, and the offsets of `e_phoff`, `e_phentsize` and `p_offset`.
        let (word, table_at, size_at, contents_at) = match self.is_64_bit {
            true => (8, 32, 54, 8),
            false => (4, 28, 42, 4),
        };
        let table = self.integer(0, table_at, word)?;
        let (size, count) = (self.integer(0, size_at, 2)?, self.integer(size_at, 2, 2)?);
        for header in (0..count).map(|index| index * size) {
            if self.integer(table, header, 4)? != PT_DYNAMIC {
                continue;
            }
            let entries = self.integer(table, header + contents_at, word)?;
            for entry in (0..).step_by(2 * word) {
                match self.integer(entries, entry, word)? {
                    DT_NEEDED => return Ok(true),
                    DT_NULL => break,
                    _ => {}
                }
            }
        }
        Ok(false)
    }
}
