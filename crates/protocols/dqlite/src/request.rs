//! Request types and their decoding.

use crate::wire::{CountWidth, Fields, Header, Malformed};
use sqlrep_sql::Value;

/// A decoded request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Request {
    Leader,
    Client,
    Open {
        name: String,
    },
    Prepare {
        database: u64,
        sql: String,
        /// Whether the SQL may contain more statements after the first.
        takes_tail: bool,
    },
    /// EXEC or QUERY, which run a prepared statement.
    Run {
        database: u64,
        statement: u32,
        values: Vec<Value>,
        result_kind: ResultKind,
    },
    /// `EXEC_SQL` or `QUERY_SQL`, which run SQL text.
    RunSql {
        database: u64,
        sql: String,
        values: Vec<Value>,
        result_kind: ResultKind,
    },
    Finalize {
        database: u64,
        statement: u32,
    },
    Interrupt,
    Add,
    Assign {
        node: u64,
        role: u64,
    },
    Remove {
        node: u64,
    },
    Dump {
        name: String,
    },
    Cluster {
        roles: bool,
    },
    Transfer {
        node: u64,
    },
    Describe,
    Weight(u64),
}

/// The kind of result that the client expects from a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResultKind {
    Counts,
    Rows,
}

/// An error from decoding a request. The connection remains usable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecodeError {
    /// The request type is unknown or unsupported. This includes CONNECT, which dqlite nodes use to
    /// talk to each other.
    #[error("unrecognized request type")]
    Kind,
    #[error("unrecognized schema version")]
    Schema {
        /// Whether the request concerns a statement. dqlite uses a different error code for those.
        of_statement: bool,
    },
    #[error(transparent)]
    Malformed(#[from] Malformed),
}

/// Type code of the INTERRUPT request, which stops a response in progress.
pub(crate) const INTERRUPT: u8 = 10;

const PREPARE: u8 = 4;
const EXEC: u8 = 5;
const QUERY: u8 = 6;
const EXEC_SQL: u8 = 8;
const QUERY_SQL: u8 = 9;

/// dqlite's role for a voting member.
pub(crate) const VOTER: u64 = 0;

impl Request {
    /// Decodes a request from its header and body.
    pub(crate) fn read(header: Header, body: &[u8]) -> Result<Self, DecodeError> {
        let of_statement = matches!(header.kind, PREPARE | EXEC | QUERY | EXEC_SQL | QUERY_SQL);
        let newest = u8::from(of_statement);
        if header.kind > 19 || matches!(header.kind, 2 | 11) {
            return Err(DecodeError::Kind);
        }
        if header.schema > newest {
            return Err(DecodeError::Schema { of_statement });
        }
        let count_width = match header.schema {
            0 => CountWidth::Byte,
            _ => CountWidth::Word,
        };
        let result_kind = match header.kind {
            QUERY | QUERY_SQL => ResultKind::Rows,
            _ => ResultKind::Counts,
        };
        let mut fields = Fields::new(body);
        Ok(match header.kind {
            0 => Self::Leader,
            1 => Self::Client,
            3 => Self::Open {
                name: fields.text("name")?.to_owned(),
            },
            PREPARE => Self::Prepare {
                database: fields.word("database")?,
                sql: fields.text("SQL")?.to_owned(),
                takes_tail: header.schema > 0,
            },
            EXEC | QUERY => {
                let (database, statement) = fields.pair("statement")?;
                Self::Run {
                    database: database.into(),
                    statement,
                    values: fields.parameters(count_width)?,
                    result_kind,
                }
            }
            7 => {
                let (database, statement) = fields.pair("statement")?;
                Self::Finalize {
                    database: database.into(),
                    statement,
                }
            }
            EXEC_SQL | QUERY_SQL => Self::RunSql {
                database: fields.word("database")?,
                sql: fields.text("SQL")?.to_owned(),
                values: fields.parameters(count_width)?,
                result_kind,
            },
            INTERRUPT => Self::Interrupt,
            12 => Self::Add,
            13 => Self::Assign {
                node: fields.word("node")?,
                // ASSIGN replaced the older PROMOTE request, which has no role field.
                role: match fields.is_empty() {
                    true => VOTER,
                    false => fields.word("role")?,
                },
            },
            14 => Self::Remove {
                node: fields.word("node")?,
            },
            15 => Self::Dump {
                name: fields.text("name")?.to_owned(),
            },
            16 => Self::Cluster {
                roles: fields.word("format")? != 0,
            },
            17 => Self::Transfer {
                node: fields.word("node")?,
            },
            18 => Self::Describe,
            _ => Self::Weight(fields.word("weight")?),
        })
    }

    /// Returns whether only the leader can serve the request.
    pub(crate) const fn needs_leader(&self) -> bool {
        matches!(
            self,
            Self::Open { .. }
                | Self::Prepare { .. }
                | Self::Run { .. }
                | Self::RunSql { .. }
                | Self::Add
                | Self::Assign { .. }
                | Self::Remove { .. }
                | Self::Transfer { .. }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn read(kind: u8, schema: u8, body: &[u8]) -> Result<Request, DecodeError> {
        let body_bytes = body.len() as u64;
        Request::read(
            Header {
                body_bytes,
                kind,
                schema,
            },
            body,
        )
    }

    #[test]
    fn decodes_requests_from_real_clients() {
        let open = b"test\0\0\0\0\0\0\0\0\0\0\0\0volatile\0\0\0\0\0\0\0\0";
        let name = "test".to_owned();
        assert_eq!(read(3, 0, open), Ok(Request::Open { name }));
        let insert = b"\0\0\0\0\0\0\0\0X ?\0\0\0\0\0\x01\x01\0\0\0\0\0\0\x07\0\0\0\0\0\0\0";
        let expected = Request::RunSql {
            database: 0,
            sql: "X ?".to_owned(),
            values: vec![Value::Integer(7)],
            result_kind: ResultKind::Rows,
        };
        assert_eq!(read(9, 0, insert), Ok(expected));
        let promote = 3_u64.to_le_bytes();
        assert_eq!(
            read(13, 0, &promote),
            Ok(Request::Assign {
                node: 3,
                role: VOTER
            })
        );
    }

    #[test]
    fn unknown_types_and_schemas_are_rejected() {
        for kind in [2, 11, 20, 255] {
            assert_eq!(read(kind, 0, &[0; 8]), Err(DecodeError::Kind), "{kind}");
        }
        for (kind, schema, of_statement) in [(0, 1, false), (4, 2, true), (9, 9, true)] {
            let expected = Err(DecodeError::Schema { of_statement });
            assert_eq!(read(kind, schema, &[0; 8]), expected, "{kind}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_message_does_not_panic(kind in 0..22_u8, schema in 0..3_u8, body in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _read = read(kind, schema, &body);
        }
    }
}
