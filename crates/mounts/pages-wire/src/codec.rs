//! The framing and the binary encoding of messages.
//!
//! A frame is the length of its body as a little-endian `u32`, followed by the body. A body is a
//! one-byte tag, followed by the message's fields in the order of their declaration.
//!
//! ```text
//! integer   little-endian
//! flag      one byte, 0 or 1
//! optional  a flag, and the value if the flag is 1
//! text      length (u32), UTF-8
//! list      count (u32), the elements
//! pages     list of ascending page numbers (u32), length of all images (u32), the images
//! ```

use std::io::{self, Read};
use std::net::SocketAddr;

use crate::chain::{Acquire, AnyRequest, AnyResponse, Undecided};
use crate::directory::{self, OpenMode};
use crate::hashes::{BLOCK_PAGES, HashRequest};
use crate::opening::{Application, Opening, Troubles};
use crate::singleton::{self, Action, Incumbent, Reply, Watch};
use crate::work::Work;
use crate::{
    CHANGED_PAGES_MAX, Commit, CommitKey, Failure, FailureKind, Hello, IMAGE_BYTES_MAX, Level,
    Pages, Pinned, Request, Response, State, VERSION, Welcome, WireError, board, is_page_size,
};

/// The size of a frame's header.
pub const HEADER_BYTES: usize = 4;

/// Maximum size of a frame's body. Every valid message fits.
pub const BODY_BYTES_MAX: usize = 384 << 10;

/// Maximum size of a text field. The encoder truncates longer text.
pub const TEXT_BYTES_MAX: usize = 8 << 10;

/// A [`Request`] or a [`Response`].
pub trait Message: Sized {
    /// Appends the message to `out` as a complete frame.
    fn encode(&self, out: &mut Vec<u8>);

    /// Decodes the body of a frame.
    ///
    /// # Errors
    ///
    /// Returns an error unless `body` is exactly one valid message.
    fn decode(body: &[u8]) -> Result<Self, WireError>;
}

/// Returns the length of the body that follows a frame's header.
///
/// # Errors
///
/// Returns an error if the length exceeds [`BODY_BYTES_MAX`].
pub fn body_length(header: [u8; HEADER_BYTES]) -> Result<usize, WireError> {
    let length = u32::from_le_bytes(header) as usize;
    check(length <= BODY_BYTES_MAX, "the frame is too large")?;
    Ok(length)
}

/// Reads one message from a blocking stream. `buffer` is scratch space that calls can share.
///
/// # Errors
///
/// Returns the stream's error, or [`io::ErrorKind::InvalidData`] for an invalid message.
pub fn read_message<M: Message>(stream: &mut impl Read, buffer: &mut Vec<u8>) -> io::Result<M> {
    let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header)?;
    let length = body_length(header).map_err(invalid)?;
    if buffer.len() < length {
        buffer.resize(length, 0);
    }
    stream.read_exact(&mut buffer[..length])?;
    M::decode(&buffer[..length]).map_err(invalid)
}

fn check(is_valid: bool, reason: &'static str) -> Result<(), WireError> {
    is_valid.then_some(()).ok_or(WireError::Malformed(reason))
}

const TRUNCATED: WireError = WireError::Malformed("the message is truncated");

/// A value with an encoding. `take` removes the value from the start of `input`.
trait Field: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn take(input: &mut &[u8]) -> Result<Self, WireError>;
}

impl<const N: usize> Field for [u8; N] {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn take(input: &mut &[u8]) -> Result<Self, WireError> {
        let (bytes, rest) = input.split_first_chunk().ok_or(TRUNCATED)?;
        *input = rest;
        Ok(*bytes)
    }
}

macro_rules! integers {
    ($($integer:ty),*) => {$(
        impl Field for $integer {
            fn put(&self, out: &mut Vec<u8>) {
                self.to_le_bytes().put(out);
            }

            fn take(input: &mut &[u8]) -> Result<Self, WireError> {
                Field::take(input).map(Self::from_le_bytes)
            }
        }
    )*};
}
integers!(u8, u32, u64);

/// Encodes a value as one byte, which is its position in the list.
macro_rules! choices {
    ($name:ty: $($value:expr),*) => {
        impl Field for $name {
            fn put(&self, out: &mut Vec<u8>) {
                let tags = (0..).zip([$($value),*]);
                out.extend(tags.filter(|(_, value)| value == self).map(|(tag, _): (u8, _)| tag));
            }

            fn take(input: &mut &[u8]) -> Result<Self, WireError> {
                let value = [$($value),*].get(usize::from(u8::take(input)?)).copied();
                value.ok_or(WireError::Malformed("a field has an unknown value"))
            }
        }
    };
}
choices!(bool: false, true);
choices!(Level: Level::Linearizable, Level::Local);
choices!(OpenMode: OpenMode::Create, OpenMode::Existing);
choices!(FailureKind:
    FailureKind::Unavailable, FailureKind::SnapshotLost, FailureKind::Conflict,
    FailureKind::ReadOnly, FailureKind::TooLarge, FailureKind::Rejected, FailureKind::Unknown,
    FailureKind::Incompatible
);

impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn take(input: &mut &[u8]) -> Result<Self, WireError> {
        bool::take(input)?.then(|| T::take(input)).transpose()
    }
}

/// A length that doesn't fit is encoded as one that every decoder rejects.
fn encoded_length(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    encoded_length(bytes.len()).put(out);
    out.extend_from_slice(bytes);
}

/// Takes a count of at most `count_max`, and that many items of `item_bytes` bytes.
fn take_items<'a>(
    input: &mut &'a [u8],
    item_bytes: usize,
    count_max: usize,
) -> Result<&'a [u8], WireError> {
    let count = u32::take(input)? as usize;
    check(count <= count_max, "a field is too long")?;
    input.split_off(..count * item_bytes).ok_or(TRUNCATED)
}

impl Field for String {
    fn put(&self, out: &mut Vec<u8>) {
        let end = self.floor_char_boundary(TEXT_BYTES_MAX);
        put_bytes(&self.as_bytes()[..end], out);
    }

    fn take(input: &mut &[u8]) -> Result<Self, WireError> {
        let text = str::from_utf8(take_items(input, 1, TEXT_BYTES_MAX)?);
        let text = text.map_err(|_| WireError::Malformed("a text field isn't UTF-8"))?;
        Ok(text.to_owned())
    }
}

impl Field for SocketAddr {
    fn put(&self, out: &mut Vec<u8>) {
        self.to_string().put(out);
    }

    fn take(input: &mut &[u8]) -> Result<Self, WireError> {
        let address = <String as Field>::take(input)?.parse();
        address.map_err(|_| WireError::Malformed("a socket address is invalid"))
    }
}

/// A list of page numbers.
impl Field for Vec<u32> {
    fn put(&self, out: &mut Vec<u8>) {
        encoded_length(self.len()).put(out);
        out.extend(self.iter().flat_map(|number| number.to_le_bytes()));
    }

    fn take(input: &mut &[u8]) -> Result<Self, WireError> {
        let (numbers, _) = take_items(input, 4, CHANGED_PAGES_MAX)?.as_chunks();
        let numbers: Self = numbers.iter().copied().map(u32::from_le_bytes).collect();
        check(!numbers.contains(&0), "a page number is 0")?;
        Ok(numbers)
    }
}

/// The hashes of a block.
impl Field for Vec<u64> {
    fn put(&self, out: &mut Vec<u8>) {
        encoded_length(self.len()).put(out);
        out.extend(self.iter().flat_map(|hash| hash.to_le_bytes()));
    }

    fn take(input: &mut &[u8]) -> Result<Self, WireError> {
        let (hashes, _) = take_items(input, 8, BLOCK_PAGES as usize)?.as_chunks();
        Ok(hashes.iter().copied().map(u64::from_le_bytes).collect())
    }
}

impl Field for Pages {
    fn put(&self, out: &mut Vec<u8>) {
        self.numbers.put(out);
        put_bytes(&self.images, out);
    }

    fn take(input: &mut &[u8]) -> Result<Self, WireError> {
        let numbers = <Vec<u32> as Field>::take(input)?;
        let ascend = numbers.is_sorted_by(|earlier, later| earlier < later);
        check(ascend, "the page numbers don't ascend")?;
        let images = take_items(input, 1, IMAGE_BYTES_MAX)?.to_vec();
        let is_whole = match images.len().checked_div(numbers.len()) {
            Some(size) => is_page_size(size) && size * numbers.len() == images.len(),
            None => images.is_empty(),
        };
        check(is_whole, "the page images have an invalid size")?;
        Ok(Self { numbers, images })
    }
}

impl Field for CommitKey {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(input: &mut &[u8]) -> Result<Self, WireError> {
        Field::take(input).map(Self)
    }
}

/// Encodes a struct as its fields. The decoder rejects a value that fails the optional test.
macro_rules! record {
    ($name:ident { $($field:ident),* } $(, $is_valid:expr, $reason:literal)?) => {
        impl Field for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
            }

            fn take(input: &mut &[u8]) -> Result<Self, WireError> {
                $(let $field = Field::take(input)?;)*
                let value = Self { $($field),* };
                $(check($is_valid(&value), $reason)?;)?
                Ok(value)
            }
        }
    };
}
record! {
    State { generation, term, index, checksum, pages, page_size },
    |state: &State| is_page_size(state.page_size as usize),
    "the page size is invalid"
}
record! {
    Welcome { read_only, page_size, transaction_pages_max, board_id, slot },
    |welcome: &Welcome| {
        is_page_size(welcome.page_size as usize) && welcome.slot.unwrap_or(0) < board::SLOTS
    },
    "the page size or the slot is invalid"
}
record! {
    HashRequest { state, block },
    |request: &HashRequest| request.first_page().is_some(),
    "the block is outside the database"
}
record! { Hello { cluster, process, program, sqlite_version, wait_ms, wants_slot } }
record! { Pinned { state, counter, changed, pages } }
record! { Commit { key, base, size, written, digest } }
record! { Failure { kind, message } }
record! { Watch { address, age_ms, waits, seen, has_seen_address } }
record! { Incumbent { generation, node, address } }
record! { Acquire { level, since, may_chain, is_prompt } }
record! { Undecided { state, predecessor, has_same_header, pages } }

/// Appends a frame with the given tag and fields.
macro_rules! frame {
    ($out:ident, $tag:literal $(, $field:expr)*) => {{
        let start = $out.len();
        $out.extend_from_slice(&[0, 0, 0, 0, $tag]);
        $($field.put($out);)*
        let length = encoded_length($out.len() - start - HEADER_BYTES);
        $out[start..start + HEADER_BYTES].copy_from_slice(&length.to_le_bytes());
    }};
}

impl Message for directory::Request {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Open {
                name,
                mode,
                id,
                is_writer,
            } => frame!(out, 128, name, mode, id, is_writer),
            Self::Delete { name } => frame!(out, 129, name),
            Self::Rename { from, to, replaces } => frame!(out, 130, from, to, replaces),
        }
    }

    fn decode(mut body: &[u8]) -> Result<Self, WireError> {
        let input = &mut body;
        let tag = u8::take(input)?;
        let reason = "the socket belongs to a mounted directory; open a file in it with libsqlrep";
        check(matches!(tag, 128..=130), reason)?;
        let name = Field::take(input)?;
        let request = match tag {
            128 => Self::Open {
                name,
                mode: Field::take(input)?,
                id: Field::take(input)?,
                is_writer: Field::take(input)?,
            },
            129 => Self::Delete { name },
            _ => Self::Rename {
                from: name,
                to: Field::take(input)?,
                replaces: Field::take(input)?,
            },
        };
        check(input.is_empty(), "the message is too long").map(|()| request)
    }
}

impl Message for Opening {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Earlier(hello) => frame!(out, 1, VERSION, hello),
            Self::Hello(hello, generation) => frame!(out, 11, hello, generation),
            Self::Supervise(it) => match it.action {
                Action::Acquire(lease_ms) => frame!(out, 12, it.name, it.holder, lease_ms),
                Action::Renew(generation) => frame!(out, 13, it.name, it.holder, generation),
                Action::Release => frame!(out, 14, it.name, it.holder),
                Action::Watch(watch) => frame!(out, 20, it.name, it.holder, watch),
                Action::Locate => frame!(out, 21, it.name, it.holder),
            },
            Self::Unreplicated { directory, problem } => frame!(out, 15, directory, problem),
            Self::Create => frame!(out, 16),
            Self::Application(it) => frame!(out, 22, it.path, it.running_ms, it.has_opened),
            Self::Troubles(it) => frame!(out, 25, it.failure, it.obstacle, it.port),
            Self::Written(path) => frame!(out, 26, path),
        }
    }

    fn decode(body: &[u8]) -> Result<Self, WireError> {
        let input = &mut &*body;
        let opening = match u8::take(input)? {
            11 => Self::Hello(Field::take(input)?, Field::take(input)?),
            tag @ (12..=14 | 20 | 21) => Self::Supervise(singleton::Request {
                name: Field::take(input)?,
                holder: Field::take(input)?,
                action: match tag {
                    12 => Action::Acquire(Field::take(input)?),
                    13 => Action::Renew(Field::take(input)?),
                    14 => Action::Release,
                    20 => Action::Watch(Field::take(input)?),
                    _ => Action::Locate,
                },
            }),
            15 => Self::Unreplicated {
                directory: Field::take(input)?,
                problem: Field::take(input)?,
            },
            16 => Self::Create,
            22 => Self::Application(Application {
                path: Field::take(input)?,
                running_ms: Field::take(input)?,
                has_opened: Field::take(input)?,
            }),
            25 => Self::Troubles(Troubles {
                failure: Field::take(input)?,
                obstacle: Field::take(input)?,
                port: Field::take(input)?,
            }),
            26 => Self::Written(Field::take(input)?),
            _ => {
                return match Request::decode(body)? {
                    Request::Hello(hello) => Ok(Self::Earlier(hello)),
                    _ => Err(WireError::Malformed("the first request must be Hello")),
                };
            }
        };
        check(input.is_empty(), "the request has trailing bytes").map(|()| opening)
    }
}

impl Message for Reply {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Failed(failure) => frame!(out, 128, failure),
            Self::Granted(generation) => frame!(out, 139, generation),
            Self::Taken(node) => frame!(out, 140, node),
            Self::Ended => frame!(out, 141),
            Self::Standing { other, is_due } => frame!(out, 143, other, is_due),
            Self::Located(address) => frame!(out, 144, address),
        }
    }

    fn decode(mut body: &[u8]) -> Result<Self, WireError> {
        let input = &mut body;
        let reply = match u8::take(input)? {
            128 => Self::Failed(Field::take(input)?),
            139 => Self::Granted(Field::take(input)?),
            140 => Self::Taken(Field::take(input)?),
            141 => Self::Ended,
            143 => Self::Standing {
                other: Field::take(input)?,
                is_due: Field::take(input)?,
            },
            144 => Self::Located(Field::take(input)?),
            _ => return Err(WireError::Malformed("the response has an unknown tag")),
        };
        check(input.is_empty(), "the response has trailing bytes").map(|()| reply)
    }
}

impl Message for AnyRequest {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Common(request) => request.encode(out),
            Self::BeginWriting { level, since } => frame!(out, 17, level, since),
            Self::Work(Work::Continues(base)) => frame!(out, 18, base),
            Self::Work(Work::Uploads(bytes)) => frame!(out, 19, bytes),
            Self::Hashes(request) => frame!(out, 23, request),
            Self::Exclude(base) => frame!(out, 24, base),
            Self::Acquire(request) => frame!(out, 27, request),
        }
    }

    fn decode(body: &[u8]) -> Result<Self, WireError> {
        let input = &mut &*body;
        let request = match u8::take(input)? {
            17 => Self::BeginWriting {
                level: Field::take(input)?,
                since: Field::take(input)?,
            },
            18 => Self::Work(Work::Continues(Field::take(input)?)),
            19 => Self::Work(Work::Uploads(Field::take(input)?)),
            23 => Self::Hashes(Field::take(input)?),
            24 => Self::Exclude(Field::take(input)?),
            27 => Self::Acquire(Field::take(input)?),
            _ => return Request::decode(body).map(Self::Common),
        };
        check(input.is_empty(), "the request has trailing bytes").map(|()| request)
    }
}

impl Message for AnyResponse {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Common(response) => response.encode(out),
            Self::Undecided(pinned, undecided) => frame!(out, 146, pinned, undecided),
            Self::Hashes(hashes) => frame!(out, 145, hashes),
        }
    }

    fn decode(body: &[u8]) -> Result<Self, WireError> {
        let input = &mut &*body;
        let response = match u8::take(input)? {
            146 => Self::Undecided(Field::take(input)?, Field::take(input)?),
            145 => Self::Hashes(Field::take(input)?),
            _ => return Response::decode(body).map(Self::Common),
        };
        check(input.is_empty(), "the response has trailing bytes").map(|()| response)
    }
}

impl Message for Request {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Hello(hello) => frame!(out, 1, VERSION, hello),
            Self::Begin { level, since } => frame!(out, 2, level, since),
            Self::End => frame!(out, 3),
            Self::Read {
                state,
                first,
                count,
            } => frame!(out, 4, state, first, count),
            Self::Reserve { base, offer } => frame!(out, 5, base, offer),
            Self::Release => frame!(out, 6),
            Self::Write(pages) => frame!(out, 7, pages),
            Self::Commit(commit) => frame!(out, 8, commit),
            Self::Settle { key, base } => frame!(out, 9, key, base),
            Self::Status => frame!(out, 10),
        }
    }

    fn decode(mut body: &[u8]) -> Result<Self, WireError> {
        let input = &mut body;
        let request = match u8::take(input)? {
            1 => match u32::take(input)? {
                VERSION => Self::Hello(Field::take(input)?),
                other => return Err(WireError::Version(other)),
            },
            2 => Self::Begin {
                level: Field::take(input)?,
                since: Field::take(input)?,
            },
            3 => Self::End,
            4 => {
                let state = State::take(input)?;
                let (first, count) = (u32::take(input)?, u32::take(input)?);
                let is_inside = (1..=state.pages).contains(&first) && count > 0;
                check(is_inside, "the read is empty or outside the database")?;
                Self::Read {
                    state,
                    first,
                    count,
                }
            }
            5 => Self::Reserve {
                base: Field::take(input)?,
                offer: Field::take(input)?,
            },
            6 => Self::Release,
            7 => Self::Write(Field::take(input)?),
            8 => Self::Commit(Field::take(input)?),
            9 => Self::Settle {
                key: Field::take(input)?,
                base: Field::take(input)?,
            },
            10 => Self::Status,
            _ => return Err(WireError::Malformed("the request has an unknown tag")),
        };
        check(body.is_empty(), "the request has trailing bytes")?;
        Ok(request)
    }
}

impl Message for Response {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Failed(failure) => frame!(out, 128, failure),
            Self::Welcome(welcome) => frame!(out, 129, welcome),
            Self::Pinned(pinned) => frame!(out, 130, pinned),
            Self::Pages(pages) => frame!(out, 131, pages),
            Self::Queued => frame!(out, 132),
            Self::Granted => frame!(out, 133),
            Self::Outdated => frame!(out, 134),
            Self::Released => frame!(out, 135),
            Self::Committed(state) => frame!(out, 136, state),
            Self::NotCommitted => frame!(out, 137),
            Self::Status(text) => frame!(out, 138, text),
        }
    }

    fn decode(mut body: &[u8]) -> Result<Self, WireError> {
        let input = &mut body;
        let response = match u8::take(input)? {
            128 => Self::Failed(Field::take(input)?),
            129 => Self::Welcome(Field::take(input)?),
            130 => Self::Pinned(Field::take(input)?),
            131 => Self::Pages(Field::take(input)?),
            132 => Self::Queued,
            133 => Self::Granted,
            134 => Self::Outdated,
            135 => Self::Released,
            136 => Self::Committed(Field::take(input)?),
            137 => Self::NotCommitted,
            138 => Self::Status(Field::take(input)?),
            _ => return Err(WireError::Malformed("the response has an unknown tag")),
        };
        check(body.is_empty(), "the response has trailing bytes")?;
        Ok(response)
    }
}
