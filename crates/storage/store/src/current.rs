//! The file `db/current`, which identifies the live generation.
//!
//! It is a two-slot file (see `slots`) whose body is the generation number as 8 little-endian
//! bytes. Updating it is the atomic commit point of an install (safety rule 3: atomic installs).

use crate::StoreError;
use crate::slots::{SlotKind, Slots};
use sqlrep_disk::{Disk, OpenMode};

pub(crate) const SLOTS: SlotKind = SlotKind {
    magic: *b"SRCU",
    slot_bytes: 4096,
};
pub(crate) const PATH: &str = "db/current";

/// The open `db/current` file.
pub(crate) struct Current(Slots);

impl Current {
    /// Opens the file and returns the live generation, or `None` if none was ever recorded.
    pub(crate) fn open(disk: &dyn Disk) -> Result<(Self, Option<u64>), StoreError> {
        let file = disk.open(PATH, OpenMode::Create)?;
        disk.sync_dir("db")?;
        let (slots, body) = Slots::open(SLOTS, file, PATH.to_owned())?;
        let generation = body.map(|body| {
            let number = <[u8; 8]>::try_from(&body[..]).map(u64::from_le_bytes);
            number.map_err(|_| StoreError::Corrupt {
                file: PATH.to_owned(),
                offset: 0,
                what: format!(
                    "the generation number is {} bytes long; expected 8",
                    body.len()
                ),
            })
        });
        Ok((Self(slots), generation.transpose()?))
    }

    /// Durably makes `generation` the live generation.
    pub(crate) fn switch(&mut self, generation: u64) -> Result<(), StoreError> {
        self.0.record(&generation.to_le_bytes())?;
        Ok(())
    }
}

pub(crate) fn generation_dir(generation: u64) -> String {
    format!("db/{generation}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_disk::SimulatedDisk;

    /// Checks that the byte layout is stable.
    #[test]
    fn encoding_is_stable() {
        let disk = SimulatedDisk::new(1);
        disk.create_dir("db").unwrap();
        let (mut current, none) = Current::open(&disk).unwrap();
        assert_eq!(none, None);
        current.switch(3).unwrap();
        let mut expected =
            b"SRCU\x01\0\0\0\x01\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0".to_vec();
        expected.extend(0x2423_24c0_7f1b_ed70u64.to_le_bytes());
        let file = disk.read_file("db/current").unwrap();
        assert_eq!(file[..40], expected);
        assert_eq!(file[4096..4096 + 40], expected);
        assert_eq!(Current::open(&disk).unwrap().1, Some(3));
    }
}
