//! Encodes the text of a statement, and keeps a client's text apart from control data.
//!
//! In log entries and messages, certain SQL comments carry control data. A client may send the same
//! comments, so each has a second spelling, which contains the Unicode noncharacter U+FFFF:
//!
//! | | in memory | encoded |
//! | --- | --- | --- |
//! | control data | internal spelling | plain spelling |
//! | a client's text | plain spelling | internal spelling, which every release ignores |
//!
//! Encoding and decoding both exchange the spellings, so every text survives a round trip. The
//! spellings have the same length and differ only inside a comment, so neither SQLite nor a size
//! limit can distinguish them. [`Statement::new`] never produces the internal spelling.

use crate::{Parameter, Statement};
use serde::{Deserialize, Deserializer, Serializer};
use std::borrow::Cow;

/// The two spellings of a text that carries control data.
pub(super) struct Marker {
    plain: &'static str,
    pub(super) internal: &'static str,
}

/// Starts a comment that precedes other text. The other markers are whole texts.
pub(super) const TIMEOUT: Marker = Marker::new("/*sqlrep_timeout_ns=", "/*sqlrep_timeout\u{ffff}=");
pub(super) const TIMEOUT_END: &str = "*/";

pub(super) const COUNTERS: Marker = Marker::new("--counters", "--count\u{ffff}");
pub(super) const RESET_POINT: Marker = Marker::new("--reset point", "--reset po\u{ffff}");

/// Indexed by the value of the pragma.
pub(super) const IGNORED_FOREIGN_KEYS: [Marker; 2] = [
    Marker::new(
        "PRAGMA foreign_keys=OFF --ignored",
        "PRAGMA foreign_keys=OFF --igno\u{ffff}",
    ),
    Marker::new(
        "PRAGMA foreign_keys=ON --ignored",
        "PRAGMA foreign_keys=ON --igno\u{ffff}",
    ),
];

impl Marker {
    const fn new(plain: &'static str, internal: &'static str) -> Self {
        assert!(plain.len() == internal.len() && may_have_marker(plain));
        Self { plain, internal }
    }

    pub(super) fn statement(&self, parameters: Vec<Parameter>) -> Statement {
        let sql = self.internal.to_owned();
        Statement { sql, parameters }
    }

    /// Returns the other spelling, if `text` is one of the two.
    fn opposite(&self, text: &str) -> Option<&'static str> {
        let internal = (text == self.plain).then_some(self.internal);
        internal.or((text == self.internal).then_some(self.plain))
    }
}

fn whole_texts() -> impl Iterator<Item = Marker> {
    IGNORED_FOREIGN_KEYS
        .into_iter()
        .chain([COUNTERS, RESET_POINT])
}

/// The only check that an ordinary statement needs.
#[inline]
const fn may_have_marker(sql: &str) -> bool {
    matches!(sql.as_bytes(), [b'-' | b'/' | b'P', ..])
}

/// Returns `sql` with each marker in its other spelling, or `None` if it has no marker. This
/// function is its own inverse.
fn exchange(sql: &str) -> Option<Cow<'static, str>> {
    let whole = |text| whole_texts().find_map(|marker| marker.opposite(text));
    if let Some(other) = whole(sql) {
        return Some(other.into());
    }
    let (start, rest) = sql.split_at_checked(TIMEOUT.plain.len())?;
    let start = TIMEOUT.opposite(start)?;
    let end = rest.find(TIMEOUT_END);
    let (limit, text) = rest.split_at(end.map_or(rest.len(), |at| at + TIMEOUT_END.len()));
    Some([start, limit, whole(text).unwrap_or(text)].concat().into())
}

fn is_control(sql: &str) -> bool {
    sql.starts_with(TIMEOUT.internal) || whole_texts().any(|marker| marker.internal == sql)
}

/// Returns a text that has the same meaning to SQLite, and carries no control data.
#[inline]
pub(crate) fn escape(sql: String) -> String {
    match may_have_marker(&sql) && is_control(&sql) {
        true => exchange(&sql).map_or(sql, Cow::into_owned),
        false => sql,
    }
}

pub(crate) fn serialize<S: Serializer>(sql: &str, serializer: S) -> Result<S::Ok, S::Error> {
    match may_have_marker(sql) {
        true => serializer.serialize_str(exchange(sql).as_deref().unwrap_or(sql)),
        false => serializer.serialize_str(sql),
    }
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let sql = String::deserialize(deserializer)?;
    Ok(match may_have_marker(&sql) {
        true => exchange(&sql).map_or(sql, Cow::into_owned),
        false => sql,
    })
}
