//! YAML as configuration files need it: maps, lists and text.
//!
//! Values stay the text that they are, so that a key made of digits isn't taken for a number. An error tells the place, never the value.

use super::settings::printable_name;
use crate::error::{BackupError, settings};
use saphyr_parser::{Event, Parser};

/// Deeper than any configuration is.
const DEPTH_MAX: usize = 16;

/// A part of a file.
pub(super) enum Node {
    Text(String),
    List(Vec<Node>),
    /// In the file's order.
    Map(Vec<(String, Node)>),
}

/// A list or map that isn't closed yet.
enum Open {
    List(Vec<Node>),
    Map(Vec<(String, Node)>, Option<String>),
}

/// Reads a file with one document; none if it is empty.
pub(super) fn parse(text: &str) -> Result<Option<Node>, BackupError> {
    let mut open: Vec<Open> = Vec::new();
    let mut done = None;
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| at(error.marker().line(), "it isn't YAML"))?;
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
            return Err(at(line, "it is nested too deeply"));
        }
        let Some(node) = node else {
            continue;
        };
        match open.last_mut() {
            Some(outer) => outer.add(node, line)?,
            None if done.is_some() => return Err(at(line, "only one document is read")),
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
                return Err(at(line, "a name stands there twice"));
            }
            (Self::Map(_, key), Node::Text(name)) => *key = Some(printable_name(&name)),
            _ => return Err(at(line, "a name is text")),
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
