//! Checks that this machine can connect to the port of a singleton's program.
//!
//! Many programs log each connection, and some ban an address that makes many. A standby therefore
//! checks each instance only until it succeeds, which shows a firewall or a wrong address. The
//! active machine keeps checking, at a low rate.

use crate::supervisor::forward::on_this_machine;
use crate::supervisor::lease::Active;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// Time that a program has to begin listening.
const START_MAX: Duration = Duration::from_secs(25);

/// The pause after a successful check on the active machine.
const REPEAT_AFTER: Duration = Duration::from_secs(20);

const CONNECT_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct PortCheck {
    /// The instance that was checked last.
    generation: Option<u64>,
    succeeded: Option<Instant>,
    failing_since: Option<Instant>,
}

fn connect(registered: SocketAddr, is_here: bool) -> Result<(), String> {
    let address = match is_here {
        true => on_this_machine(registered)?,
        false => registered,
    };
    let connected = TcpStream::connect_timeout(&address, CONNECT_MAX);
    connected.map(drop).map_err(|error| {
        format!(
            "doesn't accept this machine's connections at {address}: {error}; the program must \
             listen on that address and port, and no firewall may block them"
        )
    })
}

impl PortCheck {
    /// Returns the rest of a sentence about the application, if the port has failed for long.
    pub(super) fn step(&mut self, active: Option<&Active>) -> Option<String> {
        self.step_at(Instant::now(), active)
    }

    fn step_at(&mut self, now: Instant, active: Option<&Active>) -> Option<String> {
        let generation = active.map(|it| it.generation);
        if self.generation != generation {
            *self = Self {
                generation,
                ..Self::default()
            };
        }
        let active = active?;
        let is_due = |last| active.is_here && now - last >= REPEAT_AFTER;
        if !self.succeeded.is_none_or(is_due) {
            return None;
        }
        let failure = connect(active.address?, active.is_here).err();
        let since = self.failing_since.unwrap_or(now);
        self.failing_since = failure.is_some().then_some(since);
        self.succeeded = failure.is_none().then_some(now);
        failure.filter(|_| now - since >= START_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use socket2::{Domain, Socket, Type};

    #[test]
    fn a_closed_port_is_reported_once_the_program_has_had_time_to_start() {
        // A socket that is bound refuses connections until it listens.
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        socket.bind(&any.into()).unwrap();
        let mut active = Active {
            generation: 1,
            is_here: true,
            address: socket.local_addr().unwrap().as_socket(),
        };
        let mut check = PortCheck::default();
        let began = Instant::now();
        let mut step = |periods: u32, active: &Active| {
            check.step_at(began + START_MAX * periods, Some(active))
        };
        assert_eq!(step(0, &active), None);
        assert!(step(1, &active).unwrap().contains("refused"));
        active.generation = 2;
        assert_eq!(step(1, &active), None);
        socket.listen(8).unwrap();
        assert_eq!(step(2, &active), None);

        // Only the active machine checks again.
        socket.shutdown(std::net::Shutdown::Both).unwrap();
        active.is_here = false;
        assert_eq!([step(3, &active), step(4, &active)], [None, None]);
        active.is_here = true;
        assert_eq!(step(5, &active), None);
        assert!(step(6, &active).is_some());
    }
}
