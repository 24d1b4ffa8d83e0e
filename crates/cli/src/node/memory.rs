//! One number for a node's memory, and what each part of it gets.
//!
//! The program itself, its threads and SQLite's caches take [`OWN_BYTES`]. The rest is divided:
//!
//! | part | 32nds |
//! | --- | --- |
//! | requests and large responses in flight | 10 |
//! | pages that are newer than the database file | 5 |
//! | result rows of queries | 4 |
//! | SQLite's memory for queries and sessions; for the running write | 3 each, plus [`SQL_BYTES`] |
//! | one transaction; queued writes; calls between nodes | 2 each |
//! | the log's newest entries | 1 |
//!
//! A request is copied several times on its way, so the largest request is one 32nd.

use crate::text::from_text;
use serde::Deserialize;
use sqlrep_http_api::Options;
use sqlrep_node::NodeOptions;
use std::str::FromStr;

/// What a node takes that does nothing, with some room for what nobody counts.
const OWN_BYTES: u64 = 96 << 20;

/// The part of [`OWN_BYTES`] that is added to each of SQLite's two shares, so that sorts and
/// temporary tables fit even at the minimum.
const SQL_BYTES: u64 = 16 << 20;

/// Bytes of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Memory(u64);

impl Memory {
    /// Less would leave nothing to share.
    const MIN: u64 = 128 << 20;
}

impl FromStr for Memory {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let refused = || format!("{text:?} is no size; write for example 256MiB or 2GiB");
        let digits = text.bytes().take_while(u8::is_ascii_digit).count();
        let (number, unit) = text.split_at(digits);
        let number: u64 = number.parse().map_err(|_| refused())?;
        let one: u64 = match unit.trim_start().to_ascii_lowercase().as_str() {
            "" | "b" => 1,
            "k" | "kib" => 1 << 10,
            "kb" => 1000,
            "m" | "mib" => 1 << 20,
            "mb" => 1_000_000,
            "g" | "gib" => 1 << 30,
            "gb" => 1_000_000_000,
            _ => return Err(refused()),
        };
        let bytes = number.checked_mul(one).ok_or_else(refused)?;
        if bytes < Self::MIN {
            return Err(format!(
                "{text} of memory is too little; a node needs 128MiB"
            ));
        }
        Ok(Self(bytes))
    }
}

from_text!(Memory);

impl Memory {
    fn share(self, parts: u64) -> u64 {
        (self.0 - OWN_BYTES) / 32 * parts
    }

    fn size(self, parts: u64) -> usize {
        usize::try_from(self.share(parts)).unwrap_or(usize::MAX)
    }

    /// What the node itself may hold.
    pub(super) fn bound_node(self, options: &mut NodeOptions) {
        options.version_bytes_max = self.share(5);
        options.read_bytes_max = self.share(4);
        options.sql_memory_bytes_max = SQL_BYTES + self.share(3);
        options.transaction_bytes_max = self.share(2);
        options.log_cache_bytes_max = self.size(1);
        options.queue_bytes_max = self.size(2);
        options.client_bytes_max = self.size(2);
    }

    /// Of that, what dqlite's clients may, where they are served.
    pub(super) fn for_dqlite(self) -> usize {
        self.size(4)
    }

    /// What its clients may.
    pub(super) fn bound_clients(self, options: &mut Options) {
        options.traffic_bytes_max = self.size(10);
        options.bodies_bytes_max = self.size(10);
        options.answers_bytes_max = self.size(10);
        options.body_bytes_max = self.size(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Everything that is bounded by bytes, once, except SQLite's memory.
    fn sum(node: &NodeOptions, clients: &Options) -> u64 {
        let sizes = [
            node.log_cache_bytes_max,
            node.queue_bytes_max,
            node.client_bytes_max,
            clients.traffic_bytes_max,
        ];
        let bytes: usize = sizes.iter().sum();
        bytes as u64 + node.version_bytes_max + node.transaction_bytes_max + node.read_bytes_max
    }

    #[test]
    fn the_bounds_fit_the_memory_and_by_default_488_mib() {
        let (mut node, mut clients) = (NodeOptions::new("x"), Options::default());
        assert_eq!(sum(&node, &clients), 488 << 20);
        for text in ["128MiB", "256MiB", "3GB", "1000000000"] {
            let memory: Memory = text.parse().unwrap();
            memory.bound_node(&mut node);
            memory.bound_clients(&mut clients);
            let sql = 2 * (node.sql_memory_bytes_max - SQL_BYTES);
            let unused = memory.0 - OWN_BYTES - sum(&node, &clients) - sql;
            assert!(unused < 32, "{text}: {unused} bytes unused");
            assert!(clients.body_bytes_max as u64 <= memory.0 / 16);
        }
    }

    #[test]
    fn sizes_are_read_as_people_write_them() {
        for (text, bytes) in [
            ("268435456", 256 << 20),
            ("256MiB", 256 << 20),
            ("256M", 256 << 20),
            ("256 mib", 256 << 20),
            ("300MB", 300_000_000),
            ("2g", 2 << 30),
        ] {
            assert_eq!(text.parse(), Ok(Memory(bytes)), "{text}");
        }
        for wrong in [
            "",
            "MiB",
            "-1",
            "1.5GiB",
            "256MiBs",
            "99999999999999999999",
            "99999999999GiB",
        ] {
            let error = wrong.parse::<Memory>().unwrap_err();
            assert!(error.contains("256MiB"), "{error}");
        }
        let error = "64MiB".parse::<Memory>().unwrap_err();
        assert!(error.contains("needs 128MiB"), "{error}");
    }
}
