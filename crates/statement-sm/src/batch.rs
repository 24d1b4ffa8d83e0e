//! The body of a log entry: a batch of requests that every node executes identically.
//!
//! | size | field |
//! | ---: | --- |
//! | 1 | format version, which is the number of the [`Rules`] that apply to the requests |
//! | varint | from version 5 on: the memory limit of the requests |
//! | rest | bincode (standard configuration) of [`Batch`] |
//!
//! A body is at most [`BODY_BYTES_MAX`] long. A long body is split across entries (`parts`), and a
//! body with many statements is compressed (`compression`).

use crate::StatementError;
use crate::compression::decompress;
use crate::parts::Part;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sqlrep_env::UnixMillis;
use sqlrep_sql::{ExecutionContext, Request, Rules};
use sqlrep_state_machine::{codec, request_seed};

/// Maximum size of a body. It fits the largest request that a cluster can allow, in a batch of its
/// own.
pub(crate) const BODY_BYTES_MAX: usize = 272 << 20;

/// Maximum size of a body, excluding its requests.
pub(crate) const HEADER_BYTES_MAX: usize = 64;

/// Minimum number of statements for which a batch is worth compressing and caching on the leader.
const BULK_STATEMENTS: usize = 100;

/// The requests of one log entry, with everything needed to execute them deterministically.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Batch {
    /// The rules under which the requests run, also in later releases.
    #[serde(skip)]
    pub(crate) rules: Rules,
    /// The memory that SQLite may use for each request. `None` before [`Rules::V5`].
    #[serde(skip)]
    pub(crate) memory_bytes_max: Option<u64>,
    /// The time that SQL sees, in milliseconds since the Unix epoch.
    pub(crate) stamp_unix_ms: u64,
    /// The seed of `random()` and `randomblob()`. Each request derives its own seed from this seed
    /// and its index.
    pub(crate) seed: u64,
    /// Whether the apply connection is reopened after this entry (safety rule 33: reset points).
    pub(crate) reset: bool,
    /// The index of an earlier entry and the leader's database checksum at that index. Each node
    /// compares the checksum with its own (safety rule 31: divergence).
    pub(crate) leader_checksum: Option<(u64, u64)>,
    /// The requests, in execution order.
    pub(crate) requests: Vec<Request>,
}

impl Batch {
    pub(crate) fn encode(&self) -> Bytes {
        let format = self.rules.number();
        debug_assert_eq!(self.memory_bytes_max.is_some(), self.rules >= Rules::V5);
        match self.memory_bytes_max {
            Some(limit) => codec::encode_in(format, &(limit, self)),
            None => codec::encode_in(format, self),
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, StatementError> {
        let newest = Rules::default().number();
        let bytes = decompress(bytes)?;
        let decoded = if bytes.first() >= Some(&Rules::V5.number()) {
            codec::decode_in::<(u64, Self), BODY_BYTES_MAX>(newest, &bytes)
                .map(|(format, (limit, batch))| (format, Some(limit), batch))
        } else {
            codec::decode_in::<Self, BODY_BYTES_MAX>(newest, &bytes)
                .map(|(format, batch)| (format, None, batch))
        };
        let (format, memory_bytes_max, batch) =
            decoded.map_err(|what| StatementError::Body { what })?;
        let rules = Rules::from_number(format).expect("every version up to the latest is known");
        Ok(Self {
            rules,
            memory_bytes_max,
            ..batch
        })
    }

    /// Returns the number of the rules in an entry's `body`. Returns `None` for a later part of a
    /// batch, and for a body that [`decode`](Self::decode) will reject.
    pub(crate) fn peek_rules(body: &Bytes) -> Option<u8> {
        match Part::read(body).ok()? {
            Some(part) => part.beginning()?.first().copied(),
            None => decompress(body).ok()?.first().copied(),
        }
    }

    pub(crate) fn is_bulk(&self) -> bool {
        let statements = self.requests.iter().map(|one| one.statements.len());
        statements.sum::<usize>() >= BULK_STATEMENTS
    }

    /// Returns the time and seed of the request at `index`.
    pub(crate) fn context(&self, index: usize) -> ExecutionContext {
        ExecutionContext {
            now: UnixMillis(self.stamp_unix_ms),
            seed: request_seed(self.seed, index),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compression::compress;
    use crate::parts::{Split, UNSPLIT_BYTES_MAX};
    use proptest::prelude::*;
    use sqlrep_sql::{Parameter, Replay, ReplayContext, Shape, Statement, Value};
    use sqlrep_state_machine::messages::request_bytes;

    fn batch(requests: Vec<Request>) -> Batch {
        Batch {
            rules: Rules::V5,
            memory_bytes_max: Some(u64::MAX),
            stamp_unix_ms: u64::MAX,
            seed: u64::MAX,
            reset: true,
            leader_checksum: Some((u64::MAX, u64::MAX)),
            requests,
        }
    }

    fn value() -> impl Strategy<Value = Value> {
        prop_oneof![
            Just(Value::Null),
            any::<i64>().prop_map(Value::Integer),
            any::<i32>().prop_map(|number| Value::Real(f64::from(number) / 3.0)),
            ".{0,20}".prop_map(Value::Text),
            proptest::collection::vec(any::<u8>(), 0..300).prop_map(Value::Blob),
        ]
    }

    fn request() -> impl Strategy<Value = Request> {
        let parameter =
            (proptest::option::of("[a-z]{1,5}"), value()).prop_map(|(name, value)| match name {
                Some(name) => Parameter::Named(name, value),
                None => Parameter::Positional(value),
            });
        let statement = ("[ -~]{0,300}", proptest::collection::vec(parameter, 0..5))
            .prop_map(|(sql, parameters)| Statement { sql, parameters });
        let context =
            (any::<u64>(), any::<u64>()).prop_map(|(stamp_unix_ms, seed)| ReplayContext {
                stamp_unix_ms,
                seed,
            });
        let replay = (proptest::collection::vec(context, 0..5), any::<[u8; 16]>())
            .prop_map(|(scenes, digest)| Replay { scenes, digest });
        (
            proptest::collection::vec(statement, 0..5),
            any::<bool>(),
            proptest::option::of(replay),
        )
            .prop_map(|(statements, transaction, replay)| Request {
                statements,
                transaction,
                replay: replay.map(Box::new),
                ..Request::default()
            })
    }

    /// The seeds of a released format never change: a node replays entries that an older release
    /// wrote.
    #[test]
    fn seeds_are_pinned() {
        let seeds: Vec<u64> = (0..3)
            .map(|index| batch(Vec::new()).context(index).seed)
            .collect();
        let one = Batch {
            seed: 1,
            ..batch(Vec::new())
        };
        assert_eq!(one.context(0).seed, 0x910a_2dec_8902_5cc1);
        assert!(seeds[0] != seeds[1] && seeds[1] != seeds[2]);
    }

    /// Rule 36: a body that no node can decode would permanently take every node out of service.
    /// bincode applies its limit to the in-memory size of values, which for the smallest parameters
    /// is five times their encoded size. Longer bodies are allowed eleven times their encoded size.
    #[test]
    fn largest_unsplit_body_of_smallest_parameters_decodes() {
        let one = Parameter::Named("a".to_owned(), Value::Integer(1));
        let each = request_bytes(&Request {
            statements: vec![Statement {
                sql: String::new(),
                parameters: vec![one.clone(); 2],
            }],
            ..Request::default()
        });
        let parameters = vec![one; 2 * (UNSPLIT_BYTES_MAX - HEADER_BYTES_MAX) / each];
        let statement = Statement {
            sql: String::new(),
            parameters,
        };
        let request = Request {
            statements: vec![statement],
            ..Request::default()
        };
        let batch = batch(vec![request]);
        assert!(Batch::decode(&batch.encode()).is_ok());
    }

    #[test]
    fn the_rules_are_found_in_every_form_of_a_body() {
        let body = |bytes| batch(vec![Request::execute(" ".repeat(bytes))]).encode();
        let mut split = Split::new(&body(UNSPLIT_BYTES_MAX), 1).unwrap();
        let mut part = || split.next().unwrap().0;
        let bodies = [body(1), compress(body(1000)), part(), part()];
        assert!(bodies[1].len() < 100);
        let found = bodies.map(|body| Batch::peek_rules(&body));
        assert_eq!(found, [Some(5), Some(5), Some(5), None]);
    }

    /// Checks that the encoding of a batch and a request is stable.
    #[test]
    fn encoding_is_stable() {
        let parameters = vec![
            Parameter::Positional(Value::Null),
            Parameter::Positional(Value::Integer(-2)),
            Parameter::Positional(Value::Real(1.0)),
            Parameter::Named("n".to_owned(), Value::Text("t".to_owned())),
            Parameter::Positional(Value::Blob(vec![0xff])),
        ];
        let statement = Statement {
            sql: "x".to_owned(),
            parameters,
        };
        let shapes = [Shape::Execute, Shape::Query, Shape::Request];
        let mut requests = shapes.map(|shape| Request {
            shape,
            ..Request::default()
        });
        requests[0].statements.push(statement);
        requests[1].transaction = true;
        requests[2].qualify_columns = true;
        requests[2].replay = Some(Box::new(Replay {
            scenes: vec![ReplayContext {
                stamp_unix_ms: 5,
                seed: 6,
            }],
            digest: [7; 16],
        }));
        let mut batch = Batch {
            rules: Rules::V1,
            memory_bytes_max: None,
            stamp_unix_ms: 1 << 40,
            seed: 251,
            reset: true,
            leader_checksum: Some((7, 8)),
            requests: requests.into(),
        };
        let expected = b"\x01\xfd\0\0\0\0\0\x01\0\0\xfb\xfb\0\x01\x01\x07\x08\x03\
            \x01\x01x\x05\0\0\0\x01\x03\0\x02\0\0\0\0\0\0\xf0\x3f\x01\x01n\x03\x01t\0\x04\x01\xff\0\0\0\0\
            \0\x01\x01\0\0\
            \0\0\x02\x01\x01\x01\x05\x06\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07";
        assert_eq!(batch.encode()[..], *expected);
        assert_eq!(Batch::decode(expected).unwrap(), batch);
        batch.rules = Rules::V2;
        assert_eq!(batch.encode()[..], [&[2], &expected[1..]].concat());
        (batch.rules, batch.memory_bytes_max) = (Rules::V5, Some(1 << 30));
        let expected = [b"\x05\xfc\0\0\0\x40", &expected[1..]].concat();
        assert_eq!(batch.encode()[..], expected);
        assert_eq!(Batch::decode(&expected).unwrap(), batch);
        batch.rules = Rules::V6;
        assert_eq!(batch.encode()[..], [&[6], &expected[1..]].concat());
        batch.rules = Rules::V7;
        assert_eq!(batch.encode()[..], [&[7], &expected[1..]].concat());
        batch.rules = Rules::V8;
        assert_eq!(batch.encode()[..], [&[8], &expected[1..]].concat());
        batch.rules = Rules::V9;
        assert_eq!(batch.encode()[..], [&[9], &expected[1..]].concat());
        batch.rules = Rules::V11;
        assert_eq!(batch.encode()[..], [&[11], &expected[1..]].concat());
    }

    proptest! {
        #[test]
        fn batch_round_trips_within_its_estimated_size(
            requests in proptest::collection::vec(request(), 0..6)
        ) {
            let batch = batch(requests);
            let counted: usize = batch.requests.iter().map(request_bytes).sum();
            let bytes = batch.encode();
            prop_assert!(bytes.len() <= counted + HEADER_BYTES_MAX);
            prop_assert_eq!(Batch::decode(&bytes).unwrap(), batch);
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let body = [&[2][..], &bytes].concat();
            if let Ok(batch) = Batch::decode(&body) {
                prop_assert!(batch.requests.len() < 200);
            }
        }
    }
}
