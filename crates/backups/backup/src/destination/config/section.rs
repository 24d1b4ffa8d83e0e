//! One mapping of a configuration file. Reading a key consumes it, and a key that remains is an
//! error, so no setting can be overlooked.

use crate::destination::settings::parse_flag;
use crate::destination::yaml::{Map, Node};
use crate::error::{BackupError, settings};
use sqlrep_env::parse_duration;
use std::str::FromStr;
use std::time::Duration;

/// The keys of a mapping that haven't been read yet. An empty value counts as unset.
pub(super) struct Section {
    /// The text that precedes a key in messages, such as `snapshot.`.
    prefix: String,
    nodes: Map,
}

impl Section {
    /// Creates the section `name`, or the top level if `name` is empty.
    pub(super) fn new(name: &str, node: Option<Node>) -> Result<Self, BackupError> {
        let nodes = match node {
            Some(Node::Map(nodes)) => nodes,
            Some(node) if !node.is_empty() => {
                let name = if name.is_empty() { "the file" } else { name };
                let what = format!("{name} must be a mapping of names to values");
                return Err(settings(what));
            }
            _ => Map::new(),
        };
        let dot = if name.is_empty() { "" } else { "." };
        let prefix = format!("{name}{dot}");
        Ok(Self { prefix, nodes })
    }

    /// Returns the full name of `key`.
    pub(super) fn name(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }

    /// Returns the error for a value that isn't what `expected` describes.
    pub(super) fn invalid(&self, key: &str, expected: &str) -> BackupError {
        let name = self.name(key);
        settings(format!("invalid value for {name}: expected {expected}"))
    }

    pub(super) fn peek(&self, key: &str) -> Option<&Node> {
        self.nodes.get(key)
    }

    pub(super) fn take(&mut self, key: &str) -> Option<Node> {
        self.nodes.remove(key)
    }

    pub(super) fn keys(&self) -> Vec<String> {
        self.nodes.keys().cloned().collect()
    }

    pub(super) fn section(&mut self, key: &str) -> Result<Self, BackupError> {
        Self::new(&self.name(key), self.take(key))
    }

    pub(super) fn list(&mut self, key: &str) -> Result<Option<Vec<Node>>, BackupError> {
        match self.take(key) {
            Some(Node::List(nodes)) => Ok(Some(nodes)),
            Some(node) if !node.is_empty() => {
                Err(settings(format!("{} must be a list", self.name(key))))
            }
            _ => Ok(None),
        }
    }

    pub(super) fn text(&mut self, key: &str) -> Result<Option<String>, BackupError> {
        match self.take(key) {
            Some(Node::Text(text)) => Ok(Some(text).filter(|text| !text.is_empty())),
            Some(_) => Err(self.invalid(key, "a single value")),
            None => Ok(None),
        }
    }

    /// Reads a value that `parse` accepts. The error describes it as `expected`.
    pub(super) fn value<T>(
        &mut self,
        key: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, BackupError> {
        let text = self.text(key)?;
        let value = text.map(|text| parse(text.trim()).ok_or_else(|| self.invalid(key, expected)));
        value.transpose()
    }

    pub(super) fn flag(&mut self, key: &str) -> Result<Option<bool>, BackupError> {
        self.value(key, "true or false", parse_flag)
    }

    pub(super) fn number<T: FromStr>(&mut self, key: &str) -> Result<Option<T>, BackupError> {
        let parse = |text: &str| text.replace('_', "").parse().ok();
        self.value(key, "a whole number", parse)
    }

    pub(super) fn duration(&mut self, key: &str) -> Result<Option<Duration>, BackupError> {
        let parse = |text: &str| parse_duration(text).ok();
        self.value(key, "a duration such as 30s, 5m or 24h", parse)
    }

    /// Reads a duration that must not be zero.
    pub(super) fn interval(&mut self, key: &str) -> Result<Option<Duration>, BackupError> {
        match self.duration(key)? {
            Some(Duration::ZERO) => Err(self.invalid(key, "a duration greater than 0")),
            interval => Ok(interval),
        }
    }

    /// Fails if any key has not been read.
    pub(super) fn end(self) -> Result<(), BackupError> {
        match self.nodes.first_key_value() {
            Some((key, _)) => Err(settings(format!("unknown setting {}", self.name(key)))),
            None => Ok(()),
        }
    }
}
