//! A connection's prepared statements, indexed by id.

use crate::Options;
use crate::failure::{Failure, code};
use std::sync::Arc;

#[derive(Debug, Default)]
pub(crate) struct Prepared {
    /// SQL by statement id. The lowest free id is reused first.
    texts: Vec<Option<Arc<str>>>,
    bytes: usize,
}

impl Prepared {
    /// Stores a statement and returns its id.
    pub(crate) fn insert(&mut self, sql: &str, options: &Options) -> Result<u32, Failure> {
        let free = self.texts.iter().position(Option::is_none);
        let slot = free.unwrap_or(self.texts.len());
        let (limit, bytes_max) = (options.statements_max, options.statements_bytes_max);
        if slot >= limit || self.bytes + sql.len() > bytes_max {
            let text = format!(
                "prepared statement limit reached ({limit} statements or {bytes_max} bytes per \
                 connection); finalize unused statements"
            );
            return Err(Failure::new(code::NO_MEMORY, text));
        }
        if slot == self.texts.len() {
            self.texts.push(None);
        }
        self.texts[slot] = Some(sql.into());
        self.bytes += sql.len();
        Ok(u32::try_from(slot).expect("the statement limit fits in 32 bits"))
    }

    pub(crate) fn get(&self, number: u32) -> Result<Arc<str>, Failure> {
        let text = usize::try_from(number)
            .ok()
            .and_then(|at| self.texts.get(at));
        text.cloned().flatten().ok_or_else(unknown)
    }

    pub(crate) fn drop(&mut self, number: u32) -> Result<(), Failure> {
        let slot = usize::try_from(number).ok();
        let text = slot
            .and_then(|at| self.texts.get_mut(at))
            .and_then(Option::take);
        self.bytes -= text.ok_or_else(unknown)?.len();
        Ok(())
    }
}

fn unknown() -> Failure {
    Failure::new(code::NOT_FOUND, "no statement with the given id")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_reused_and_limits_are_enforced() {
        let options = Options {
            statements_max: 2,
            statements_bytes_max: 4,
            ..Options::default()
        };
        let mut prepared = Prepared::default();
        assert_eq!(prepared.insert("ab", &options), Ok(0));
        assert_eq!(prepared.insert("cd", &options), Ok(1));
        assert!(
            prepared
                .insert("e", &options)
                .unwrap_err()
                .message
                .contains("finalize")
        );
        assert_eq!(prepared.drop(0), Ok(()));
        assert_eq!(prepared.drop(0), Err(unknown()));
        assert_eq!(prepared.get(0), Err(unknown()));
        assert!(prepared.insert("efg", &options).is_err());
        assert_eq!(prepared.insert("ef", &options), Ok(0));
        assert_eq!(prepared.get(1).as_deref(), Ok("cd"));
    }
}
