//! Round trips, fixed bytes and fuzzing of the messages and of the marker file.

use std::fmt::Debug;
use std::time::Duration;

use proptest::prelude::*;
use proptest::sample::Index;
use sqlrep_pages_wire::{
    BODY_BYTES_MAX, BeginMode, CHANGED_PAGES_MAX, Commit, CommitKey, Failure, FailureKind,
    HEADER_BYTES, Hello, IMAGE_BYTES_MAX, Level, Marker, Message, Pages, Pinned, Request, Response,
    State, TEXT_BYTES_MAX, Welcome, WireError, body_length, page_digest, read_message,
};

const STATE: State = State {
    generation: 1,
    term: 2,
    index: 3,
    checksum: 4,
    pages: 5,
    page_size: 512,
};

const KEY: CommitKey = CommitKey([9; 16]);

fn pages(count: usize) -> Pages {
    Pages {
        numbers: (1..).take(count).collect(),
        images: vec![7; count * 512],
    }
}

fn requests() -> Vec<Request> {
    vec![
        Request::Hello(Hello {
            cluster: "c".into(),
            process: 1,
            program: "é".into(),
            sqlite_version: 2,
            wait_ms: 3,
            wants_slot: true,
        }),
        Request::Begin {
            level: Level::Local,
            since: Some(STATE),
        },
        Request::End,
        Request::Read {
            state: STATE,
            first: 5,
            count: 2,
        },
        Request::Reserve {
            base: None,
            offer: true,
        },
        Request::Release,
        Request::Write(pages(2)),
        Request::Commit(Commit {
            key: KEY,
            base: STATE,
            size: 6,
            written: 7,
            digest: 8,
        }),
        Request::Settle {
            key: KEY,
            base: STATE,
        },
        Request::Status,
    ]
}

fn responses() -> Vec<Response> {
    vec![
        Response::Failed(Failure::new(FailureKind::Unknown, "f")),
        Response::Welcome(Welcome {
            read_only: true,
            page_size: 4096,
            transaction_pages_max: 1,
            board_id: 2,
            slot: Some(3),
        }),
        Response::Pinned(Pinned {
            state: STATE,
            counter: 6,
            changed: Some(vec![2, 1]),
            pages: pages(0),
        }),
        Response::Pages(pages(1)),
        Response::Queued,
        Response::Granted,
        Response::Outdated,
        Response::Released,
        Response::Committed(Some(STATE)),
        Response::NotCommitted,
        Response::Status("s".into()),
    ]
}

fn frame(message: &impl Message) -> Vec<u8> {
    let mut frame = Vec::new();
    message.encode(&mut frame);
    frame
}

fn check_round_trip<M: Message + Debug + PartialEq>(message: &M) {
    let frame = frame(message);
    let decoded = read_message::<M>(&mut frame.as_slice(), &mut Vec::new());
    assert_eq!(decoded.ok().as_ref(), Some(message));
    assert!(M::decode(&frame[HEADER_BYTES..frame.len() - 1]).is_err());
    assert!(M::decode(&[&frame[HEADER_BYTES..], &[0]].concat()).is_err());
}

#[test]
fn messages_round_trip_up_to_the_limits() {
    requests().iter().for_each(check_round_trip);
    responses().iter().for_each(check_round_trip);
    check_round_trip(&Response::Pinned(Pinned {
        state: STATE,
        counter: 0,
        changed: Some(vec![1; CHANGED_PAGES_MAX]),
        pages: pages(IMAGE_BYTES_MAX / 512),
    }));
}

#[test]
fn encoding_is_stable() {
    let tags = |frames: Vec<Vec<u8>>| frames.iter().map(|f| f[HEADER_BYTES]).collect::<Vec<_>>();
    let (requests, responses) = (requests(), responses());
    assert!(
        tags(requests.iter().map(frame).collect())
            .into_iter()
            .eq(1..=10)
    );
    assert!(
        tags(responses.iter().map(frame).collect())
            .into_iter()
            .eq(128..=138)
    );
    let hello = b"\x1d\0\0\0\x01\x01\0\0\0\x01\0\0\0c\x01\0\0\0\x02\0\0\0\xc3\xa9\
                  \x02\0\0\0\x03\0\0\0\x01";
    assert_eq!(frame(&requests[0]), hello);
    let words = [1_u64, 2, 3, 4, 5 | (512 << 32)].map(u64::to_le_bytes);
    let begin = [b"\x2b\0\0\0\x02\x01\x01", words.as_flattened()].concat();
    assert_eq!(frame(&requests[1]), begin);
    assert_eq!(frame(&responses[0]), b"\x07\0\0\0\x80\x06\x01\0\0\0f");
    assert_eq!(page_digest(3, &[7; 512]), 0xa3d3_8218_14ed_2b14);
}

#[test]
fn invalid_messages_are_rejected() {
    let is_rejected = |request| Request::decode(&frame(&request)[HEADER_BYTES..]).is_err();
    assert!(is_rejected(Request::Write(pages(513))));
    for numbers in [vec![], vec![0, 1], vec![2, 2], vec![1, 2, 3]] {
        let images = vec![0; 1024];
        assert!(is_rejected(Request::Write(Pages { numbers, images })));
    }
    for (first, count) in [(0, 1), (6, 1), (1, 0)] {
        let state = STATE;
        assert!(is_rejected(Request::Read {
            state,
            first,
            count
        }));
    }
    assert_eq!(
        Request::decode(&[1, 2, 0, 0, 0]),
        Err(WireError::Version(2))
    );
    let too_long = u32::try_from(BODY_BYTES_MAX + 1).unwrap();
    assert!(body_length(too_long.to_le_bytes()).is_err());
}

#[test]
fn long_text_is_truncated_at_a_character() {
    let frame = frame(&Response::Status("€".repeat(TEXT_BYTES_MAX)));
    let expected = Response::Status("€".repeat(TEXT_BYTES_MAX / 3));
    assert_eq!(Response::decode(&frame[HEADER_BYTES..]), Ok(expected));
}

fn marker() -> Marker {
    let mut marker = Marker::new("/srv/a = #b.db", "/run/sock");
    marker.cluster = "ab".into();
    (marker.level, marker.begin) = (Level::Local, BeginMode::Immediate);
    (marker.wait, marker.cache_mib) = (Duration::from_millis(5), 6);
    marker
}

#[test]
fn marker_is_stable_and_survives_an_editor() {
    let text = "sqlrep marker 1\npath = /srv/a = #b.db\nsocket = /run/sock\ncluster = ab\n\
                level = none\nbegin = immediate\nwait_ms = 5\ncache_mib = 6\n";
    let edited = format!("\u{feff}{}\r\n", text.replace('\n', " \r\n"));
    for text in [text, &edited, &marker().to_text().unwrap()] {
        assert!(Marker::is_marker(text.as_bytes()));
        assert_eq!(Marker::parse(text.as_bytes()), Ok(marker()));
    }
}

#[test]
fn invalid_marker_names_the_cause() {
    for (rest, cause) in [
        ("2", "unsupported version \"2\""),
        ("1\npath = /a", "socket must be set"),
        ("1\npath = /a\npath = /b", "path is set twice"),
        ("1\nlevel = weak", "expected linearizable or none"),
        ("1\nwait_ms = 5s", "expected a whole number"),
        ("1\nlevle = none", "unknown option \"levle\""),
    ] {
        let error = Marker::parse(format!("sqlrep marker {rest}").as_bytes()).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
    for path in ["relative", "/a\nlevel = none", "/a "] {
        assert!(Marker::new(path, "/s").to_text().is_err());
    }
}

/// Replaces, inserts and deletes bytes. Most edits are near the start, where the structure is.
fn mutate(mut bytes: Vec<u8>, edits: &[(u8, Index, u8)]) -> Vec<u8> {
    for (kind, position, byte) in edits {
        let position = position.index(bytes.len().min(300) + 1);
        let removed = (position + usize::from(kind % 4 != 0)).min(bytes.len());
        let inserted = (kind % 4 != 1).then_some(byte >> (kind / 32));
        bytes.splice(position..removed, inserted);
    }
    bytes
}

/// A message has only one encoding, so whatever the decoder accepts must encode to the same bytes.
fn check_mutation<M: Message>(message: &M, edits: &[(u8, Index, u8)]) {
    let body = mutate(frame(message).split_off(HEADER_BYTES), edits);
    if let Ok(decoded) = M::decode(&body) {
        assert_eq!(frame(&decoded)[HEADER_BYTES..], body);
    }
}

fn fuzzing() -> ProptestConfig {
    let is_full = std::env::var_os("SQLREP_TEST_FULL").is_some();
    ProptestConfig {
        cases: if is_full { 300_000 } else { 2_000 },
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

proptest! {
    #![proptest_config(fuzzing())]

    #[test]
    fn decoders_survive_mutated_input(
        edits in prop::collection::vec(any::<(u8, Index, u8)>(), 1..6),
    ) {
        requests().iter().for_each(|request| check_mutation(request, &edits));
        responses().iter().for_each(|response| check_mutation(response, &edits));
        let text = mutate(marker().to_text().unwrap().into_bytes(), &edits);
        if let Ok(marker) = Marker::parse(&text) {
            prop_assert!(marker.path.is_absolute() && marker.socket.is_absolute());
        }
    }

    #[test]
    fn digest_detects_a_flipped_bit(bit in 0..4096_usize, fill: u8) {
        let mut image = [fill; 512];
        let original = page_digest(1, &image);
        prop_assert_ne!(original, page_digest(2, &image));
        image[bit / 8] ^= 1 << (bit % 8);
        prop_assert_ne!(original, page_digest(1, &image));
    }
}
