//! The first message on the socket of a mount.

use crate::{Hello, singleton};

/// The first message of a connection. Only a greeting leaves the connection open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Opening {
    /// [`Request::Hello`](crate::Request::Hello), from a library before release 0.1.5. A node
    /// rejects it.
    Earlier(Hello),
    /// A greeting, with the generation of a singleton that each commit must still have.
    Hello(Hello, Option<u64>),
    /// The response is a [`singleton::Reply`].
    Supervise(singleton::Request),
    /// Reports the unreplicated databases of a directory. The response is an empty status.
    Unreplicated {
        /// The directory, as the client sees it.
        directory: String,
        /// The message of the problem, or `None` if there no longer is one.
        problem: Option<String>,
    },
    /// Creates the mount's database unless it exists, for a file that is about to move in. The
    /// response is an empty status.
    Create,
    /// Reports the state of a mount's application. The response is the status [`OPENED`] if the
    /// mount has had a connection since the program started, and otherwise an empty status.
    Application(Application),
    /// Reports what is wrong with that application. The response is a status with the paths of the
    /// [`Written`](Self::Written) messages since the last response, each followed by a NUL.
    Troubles(Troubles),
    /// Reports that a program of the mount's application writes the ordinary database at this path.
    /// The response is an empty status.
    Written(String),
}

/// The response to [`Opening::Application`] for a program that has opened its mount.
pub const OPENED: &str = "opened";

/// What a supervisor knows about its program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Application {
    /// The path that the program is expected to open.
    pub path: String,
    /// The time since the program started, if it is running.
    pub running_ms: Option<u64>,
    /// Whether an earlier response was [`OPENED`]. A node forgets that when it restarts.
    pub has_opened: bool,
}

/// What a supervisor has found wrong. Each text completes a sentence about the application.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Troubles {
    /// Why the program doesn't keep running here.
    pub failure: Option<String>,
    /// Why the program couldn't start here.
    pub obstacle: Option<String>,
    /// Why clients can't be forwarded to the program.
    pub port: Option<String>,
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::Message;
    use singleton::{Action, Incumbent, Reply, Request, Watch};

    pub(crate) fn check<M: Message + PartialEq + std::fmt::Debug>(message: &M, body: &[u8]) {
        let mut frame = Vec::new();
        message.encode(&mut frame);
        assert_eq!(&frame[4..], body);
        assert_eq!(M::decode(body).unwrap(), *message);
        assert!(M::decode(&[body, &[0]].concat()).is_err());
    }

    /// Checks that the encodings are stable.
    #[test]
    fn encodings_are_stable() {
        let hello = Hello {
            cluster: String::new(),
            process: 0,
            program: String::new(),
            sqlite_version: 0,
            wait_ms: 0,
            wants_slot: false,
        };
        let (seven, text) = (&7_u64.to_le_bytes()[..], &b"\x01\0\0\0a"[..]);
        check(
            &Opening::Earlier(hello.clone()),
            &[&[1, 1][..], &[0; 24]].concat(),
        );
        check(
            &Opening::Hello(hello, Some(7)),
            &[&[11][..], &[0; 21], &[1], seven].concat(),
        );
        let (address, address_bytes) = ("[::1]:8".parse().ok(), &b"\x01\x07\0\0\0[::1]:8"[..]);
        let watch = Watch {
            address,
            age_ms: Some(7),
            waits: true,
            ..Watch::default()
        };
        let watch_bytes = [address_bytes, &[1], seven, &[1, 0, 0]].concat();
        for (tag, action, rest) in [
            (12, Action::Acquire(7), &seven[..4]),
            (13, Action::Renew(7), seven),
            (14, Action::Release, &[]),
            (20, Action::Watch(watch), &watch_bytes),
            (21, Action::Locate, &[]),
        ] {
            let (name, holder) = ("a".to_owned(), 7);
            let request = Opening::Supervise(Request {
                name,
                holder,
                action,
            });
            check(&request, &[&[tag], text, seven, rest].concat());
        }
        let (directory, problem) = ("a".to_owned(), None);
        check(
            &Opening::Unreplicated { directory, problem },
            &[&[15], text, &[0]].concat(),
        );
        check(&Opening::Create, &[16]);
        let application = Application {
            path: "a".to_owned(),
            running_ms: Some(7),
            has_opened: true,
        };
        check(
            &Opening::Application(application),
            &[&[22], text, &[1], seven, &[1]].concat(),
        );
        let troubles = Troubles {
            obstacle: Some("a".to_owned()),
            ..Troubles::default()
        };
        check(
            &Opening::Troubles(troubles),
            &[&[25, 0, 1], text, &[0]].concat(),
        );
        check(&Opening::Written("a".to_owned()), &[&[26], text].concat());
        check(&Reply::Granted(7), &[&[139], seven].concat());
        check(&Reply::Taken("a".to_owned()), &[&[140], text].concat());
        check(&Reply::Ended, &[141]);
        let (generation, node, is_due) = (7, "a".to_owned(), false);
        let other = Some(Incumbent {
            generation,
            node,
            address,
        });
        let bytes = [&[143, 1], seven, text, address_bytes, &[0]].concat();
        check(&Reply::Standing { other, is_due }, &bytes);
        check(&Reply::Located("a".to_owned()), &[&[144], text].concat());
    }
}
