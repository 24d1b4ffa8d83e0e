//! A parser for the subset of YAML that configuration files use: maps, lists, strings, aliases and
//! merge keys.
//!
//! All scalars are kept as strings, so that an access key made of digits isn't converted to a
//! number. Errors report the line number and never the value.

use super::settings::printable_name;
use crate::error::{BackupError, settings};
use saphyr_parser::{Event, Parser, ScalarStyle};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum nesting depth, well above that of any valid configuration.
const DEPTH_MAX: usize = 16;

/// Maximum number of bytes that anchors and aliases may copy. Nested aliases grow exponentially.
const COPIED_BYTES_MAX: usize = 16 << 20;

/// The key whose value is merged into the surrounding map.
const MERGE_KEY: &str = "<<";

/// Private-use characters that replace the braces of `${NAME}` during parsing. Litestream expands
/// variables first, so its files can use them where YAML gives braces a meaning.
const HIDDEN_BRACES: [char; 2] = ['\u{f8f0}', '\u{f8f1}'];

pub(super) type Map = BTreeMap<String, Node>;

/// A YAML value. A null is represented by empty text.
#[derive(Clone)]
pub(super) enum Node {
    Text(String),
    List(Vec<Node>),
    Map(Map),
}

impl Node {
    /// Returns whether the value contains no text at all.
    pub(super) fn is_empty(&self) -> bool {
        match self {
            Self::Text(text) => text.is_empty(),
            Self::List(nodes) => nodes.iter().all(Self::is_empty),
            Self::Map(nodes) => nodes.values().all(Self::is_empty),
        }
    }

    fn bytes(&self) -> usize {
        let inner: usize = match self {
            Self::Text(text) => text.len(),
            Self::List(nodes) => nodes.iter().map(Self::bytes).sum(),
            Self::Map(nodes) => nodes
                .iter()
                .map(|(key, node)| key.len() + node.bytes())
                .sum(),
        };
        size_of::<Self>() + inner
    }
}

/// A parsed file.
#[derive(Default)]
pub(super) struct Document {
    /// `None` if the file is empty.
    pub(super) root: Option<Node>,
    /// The top-level keys whose values define an anchor.
    pub(super) anchor_keys: BTreeSet<String>,
}

/// A list or map whose end hasn't been parsed yet.
enum Open {
    List(Vec<Node>),
    Map(Map, Option<String>),
}

/// Parses a file that contains one document. `expand` is applied to each scalar value.
pub(super) fn parse(text: &str, expand: &dyn Fn(&str) -> String) -> Result<Document, BackupError> {
    let text = hide_braces(text);
    let (mut open, mut document) = (Vec::<(Open, usize)>::new(), Document::default());
    let (mut anchors, mut copied_bytes) = (BTreeMap::<usize, Node>::new(), 0);
    for event in Parser::new_from_str(&text) {
        let (event, span) = event.map_err(|error| {
            let what = format!("invalid YAML: {}", error.info());
            at(error.marker().line(), &what)
        })?;
        let line = span.start.line();
        let mut copy = |node: &Node| {
            copied_bytes += node.bytes();
            (copied_bytes <= COPIED_BYTES_MAX)
                .then(|| node.clone())
                .ok_or_else(|| at(line, "the aliases expand to more than 16 MiB"))
        };
        let (node, anchor) = match event {
            Event::SequenceStart(..) | Event::MappingStart(..) if open.len() == DEPTH_MAX => {
                return Err(at(line, "the YAML is nested too deeply"));
            }
            Event::SequenceStart(anchor, _) => {
                open.push((Open::List(Vec::new()), anchor));
                continue;
            }
            Event::MappingStart(anchor, _) => {
                open.push((Open::Map(Map::new(), None), anchor));
                continue;
            }
            Event::Scalar(text, style, anchor, _) => (scalar(&text, style, expand), anchor),
            Event::SequenceEnd | Event::MappingEnd => match open.pop() {
                Some((ended, anchor)) => (ended.close(line)?, anchor),
                None => continue,
            },
            Event::Alias(anchor) => match anchors.get(&anchor) {
                Some(node) => (copy(node)?, 0),
                None => return Err(at(line, "an alias refers to the value that contains it")),
            },
            _ => continue,
        };
        if anchor != 0 {
            anchors.insert(anchor, copy(&node)?);
            if let Some((Open::Map(_, Some(key)), _)) = open.first() {
                document.anchor_keys.insert(key.clone());
            }
        }
        match open.last_mut() {
            Some((outer, _)) => outer.add(node, line)?,
            // A `---` at either end of the file delimits an empty document.
            None if matches!(&node, Node::Text(text) if text.is_empty()) => {}
            None if document.root.is_some() => {
                return Err(at(line, "only one YAML document is allowed"));
            }
            None => document.root = Some(node),
        }
    }
    Ok(document)
}

fn hide_braces(text: &str) -> String {
    let [left, right] = HIDDEN_BRACES;
    let mut parts = text.split("${");
    let first = parts.next().unwrap_or_default().to_owned();
    let is_name = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let rest = parts.map(|part| match part.split_once('}') {
        Some((name, after)) if is_name(name) => format!("${left}{name}{right}{after}"),
        _ => format!("${{{part}"),
    });
    [first].into_iter().chain(rest).collect()
}

fn scalar(text: &str, style: ScalarStyle, expand: &dyn Fn(&str) -> String) -> Node {
    if style == ScalarStyle::Plain && matches!(text, "~" | "null" | "Null" | "NULL") {
        return Node::Text(String::new());
    }
    let [left, right] = HIDDEN_BRACES;
    Node::Text(expand(&text.replace(left, "{").replace(right, "}")))
}

fn at(line: usize, what: &str) -> BackupError {
    settings(format!("line {line}: {what}"))
}

impl Open {
    fn add(&mut self, node: Node, line: usize) -> Result<(), BackupError> {
        match (self, node) {
            (Self::List(nodes), node) => nodes.push(node),
            (Self::Map(nodes, key), node) if key.is_some() => {
                nodes.extend(key.take().map(|key| (key, node)));
            }
            (Self::Map(nodes, key), Node::Text(mut name)) => {
                if name != MERGE_KEY {
                    name = printable_name(&name);
                }
                if nodes.contains_key(&name) {
                    return Err(at(line, &format!("duplicate key {name}")));
                }
                *key = Some(name);
            }
            _ => return Err(at(line, "a key must be a string")),
        }
        Ok(())
    }

    /// Completes the value. A map's own keys take precedence over merged keys, and an earlier
    /// merged map over a later one.
    fn close(self, line: usize) -> Result<Node, BackupError> {
        let mut nodes = match self {
            Self::List(nodes) => return Ok(Node::List(nodes)),
            Self::Map(nodes, _) => nodes,
        };
        let merged = match nodes.remove(MERGE_KEY) {
            Some(Node::List(merged)) => merged,
            merged => Vec::from_iter(merged),
        };
        for merged in merged {
            let Node::Map(merged) = merged else {
                return Err(at(
                    line,
                    "the value of << must be a mapping or a list of them",
                ));
            };
            for (key, node) in merged {
                nodes.entry(key).or_insert(node);
            }
        }
        Ok(Node::Map(nodes))
    }
}
