//! Delays TCP connections, as the network between two zones does.
//!
//! A relay has two threads for each direction of a connection, because an asynchronous timer can be
//! a whole millisecond late. It runs until the process ends.

#![allow(clippy::disallowed_methods, reason = "the relay runs in real time")]

use crate::task::TaskResult;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

const CHUNK_BYTES: usize = 256 << 10;
const CHUNKS_MAX: usize = 256;

/// Returns an address that leads to `target`, with the given round-trip time.
pub(crate) fn distant(target: &str, round_trip: Duration) -> TaskResult<String> {
    let target = target.to_owned();
    if round_trip.is_zero() {
        return Ok(target);
    }
    let failed = |error| format!("failed to start a relay: {error}");
    let listener = TcpListener::bind("127.0.0.1:0").map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            // A failure closes the connection, which the caller reports.
            drop(connect(&near, &target, round_trip / 2));
        }
    });
    Ok(address.to_string())
}

fn connect(near: &TcpStream, target: &str, delay: Duration) -> io::Result<()> {
    let far = TcpStream::connect(target)?;
    for (from, to) in [(near, &far), (&far, near)] {
        to.set_nodelay(true)?;
        let (mut from, mut to) = (from.try_clone()?, to.try_clone()?);
        let (sender, chunks) = sync_channel(CHUNKS_MAX);
        thread::spawn(move || {
            let mut buffer = vec![0; CHUNK_BYTES];
            while let Ok(bytes @ 1..) = from.read(&mut buffer)
                && (sender.send((Instant::now() + delay, buffer[..bytes].to_vec()))).is_ok()
            {
            }
        });
        thread::spawn(move || {
            let copied = chunks
                .iter()
                .try_for_each(|(due, chunk): (Instant, Vec<u8>)| {
                    thread::sleep(due.saturating_duration_since(Instant::now()));
                    to.write_all(&chunk)
                });
            copied.and(to.shutdown(Shutdown::Both))
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_directions_are_delayed_and_the_end_is_passed_on() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let round_trip = Duration::from_millis(40);
        let address = distant(&server.local_addr().unwrap().to_string(), round_trip);
        let (mut near, began) = (
            TcpStream::connect(address.unwrap()).unwrap(),
            Instant::now(),
        );
        near.write_all(b"ping").unwrap();
        let far = server.accept().unwrap().0;
        io::copy(&mut (&far).take(4), &mut &far).unwrap();
        drop(far);
        assert_eq!(io::read_to_string(near).unwrap(), "ping");
        assert!(began.elapsed() >= round_trip);
    }
}
