//! Reads the processor and the dynamic loader from an ELF file.

use std::ffi::{CStr, OsStr};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

const PT_INTERP: u64 = 3;
const PATH_MAX: u64 = 4096;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Elf {
    /// The header's `e_machine`.
    pub(super) processor: u64,
    /// The program interpreter, which a static program lacks.
    pub(super) loader: Option<PathBuf>,
}

impl Elf {
    /// Returns `None` unless the file is a readable, little-endian ELF file.
    pub(super) fn read(mut file: impl Read + Seek) -> Option<Self> {
        let mut read = |offset: u64, length: u64| {
            let mut bytes = vec![0; usize::try_from(length).ok()?];
            file.seek(SeekFrom::Start(offset)).ok()?;
            file.read_exact(&mut bytes).ok().map(|()| bytes)
        };
        let header = read(0, 64)?;
        // The offsets of the fields depend on the size of an address.
        let word = match &header[..6] {
            b"\x7fELF\x01\x01" => 4,
            b"\x7fELF\x02\x01" => 8,
            _ => return None,
        };
        let processor = number(&header, 18, 2);
        let table = number(&header, 24 + word, word);
        let [entry_bytes, entries] = [30, 32].map(|at| number(&header, at + 3 * word, 2));
        let mut loader = None;
        for index in 0..entries {
            let entry = read(table.checked_add(index * entry_bytes)?, 5 * word as u64)?;
            if number(&entry, 0, 4) == PT_INTERP {
                let [offset, length] = [word, 4 * word].map(|at| number(&entry, at, word));
                let path = read(offset, length.min(PATH_MAX))?;
                let path = CStr::from_bytes_until_nul(&path).ok()?;
                loader = Some(OsStr::from_bytes(path.to_bytes()).into());
                break;
            }
        }
        Some(Self { processor, loader })
    }
}

fn number(bytes: &[u8], offset: usize, length: usize) -> u64 {
    let mut padded = [0; 8];
    padded[..length].copy_from_slice(&bytes[offset..offset + length]);
    u64::from_le_bytes(padded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Cursor;

    /// The class, `e_phoff`, `e_phentsize` and `e_phnum`, and the second segment's `p_type`,
    /// `p_offset` and `p_filesz`, as offsets and values.
    type Fields = [(usize, u8); 7];
    const ELF32: Fields = [
        (4, 1),
        (28, 52),
        (42, 32),
        (44, 2),
        (84, 3),
        (88, 200),
        (100, 7),
    ];
    const ELF64: Fields = [
        (4, 2),
        (32, 64),
        (54, 56),
        (56, 2),
        (120, 3),
        (128, 200),
        (152, 7),
    ];

    fn file(fields: &[(usize, u8)]) -> Vec<u8> {
        let mut bytes = b"\x7fELF\0\x01".to_vec();
        bytes.resize(200, 0);
        bytes.extend(b"/ld.so\0");
        bytes[18] = 183;
        for &(offset, value) in fields {
            bytes[offset] = value;
        }
        bytes
    }

    #[test]
    fn dynamic_and_static_programs_of_both_classes_are_read() {
        for fields in [ELF32, ELF64] {
            let read = |fields| Elf::read(Cursor::new(file(fields))).unwrap();
            assert_eq!(read(&fields).processor, 183);
            assert_eq!(read(&fields).loader, Some("/ld.so".into()));
            assert_eq!(read(&fields[..4]).loader, None);
        }
    }

    #[test]
    fn truncated_and_damaged_files_are_rejected() {
        let whole = file(&ELF64);
        for length in 0..whole.len() {
            assert_eq!(Elf::read(Cursor::new(&whole[..length])), None);
        }
        for field in [0, 32, 128, 152, 199] {
            let mut damaged = whole.clone();
            damaged[field..field + 8].fill(0xff);
            assert_eq!(Elf::read(Cursor::new(damaged)), None);
        }
    }
}
