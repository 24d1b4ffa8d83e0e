//! A parser for the subset of YAML that configuration files use: maps, lists and strings.
//!
//! All scalars are kept as strings, so that an access key made of digits isn't converted to a
//! number. Errors report the line number and never the value.

use super::settings::printable_name;
use crate::error::{BackupError, settings};
use saphyr_parser::{Event, Parser};

/// Maximum nesting depth, well above that of any valid configuration.
const DEPTH_MAX: usize = 16;

/// A YAML value.
pub(super) enum Node {
    Text(String),
    List(Vec<Node>),
    /// Map entries, in the order of the file.
    Map(Vec<(String, Node)>),
}

/// A list or map whose end hasn't been parsed yet.
enum Open {
    List(Vec<Node>),
    Map(Vec<(String, Node)>, Option<String>),
}

/// Parses a file that contains one document. Returns `None` if the file is empty.
pub(super) fn parse(text: &str) -> Result<Option<Node>, BackupError> {
    let mut open: Vec<Open> = Vec::new();
    let mut done = None;
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| at(error.marker().line(), "invalid YAML"))?;
        let line = span.start.line();
        let node = match event {
            Event::SequenceStart(..) => {
                open.push(Open::List(Vec::new()));
                None
            }
            Event::MappingStart(..) => {
                open.push(Open::Map(Vec::new(), None));
                None
            }
            Event::Scalar(text, ..) => Some(Node::Text(text.into_owned())),
            Event::SequenceEnd | Event::MappingEnd => open.pop().map(Open::close),
            Event::Alias(_) => return Err(at(line, "aliases aren't supported")),
            _ => None,
        };
        if open.len() > DEPTH_MAX {
            return Err(at(line, "the YAML is nested too deeply"));
        }
        let Some(node) = node else {
            continue;
        };
        match open.last_mut() {
            Some(outer) => outer.add(node, line)?,
            None if done.is_some() => return Err(at(line, "only one YAML document is allowed")),
            None => done = Some(node),
        }
    }
    Ok(done)
}

fn at(line: usize, what: &str) -> BackupError {
    settings(format!("line {line}: {what}"))
}

impl Open {
    fn add(&mut self, node: Node, line: usize) -> Result<(), BackupError> {
        match (self, node) {
            (Self::List(nodes), node) => nodes.push(node),
            (Self::Map(nodes, key), node) if key.is_some() => {
                nodes.extend(key.take().map(|key| (key, node)))
            }
            (Self::Map(nodes, _), Node::Text(name))
                if nodes.iter().any(|(known, _)| *known == name) =>
            {
                return Err(at(line, "duplicate key"));
            }
            (Self::Map(_, key), Node::Text(name)) => *key = Some(printable_name(&name)),
            _ => return Err(at(line, "a key must be a string")),
        }
        Ok(())
    }

    fn close(self) -> Node {
        match self {
            Self::List(nodes) => Node::List(nodes),
            Self::Map(nodes, _) => Node::Map(nodes),
        }
    }
}
