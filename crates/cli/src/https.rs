//! TLS for the blocking client. Certificates are verified in the same way as between nodes, so a
//! self-signed certificate is accepted if it is given as the CA certificate.

use sqlrep_access::Connector as Certificates;
use std::fmt;
use std::io::{Read, Write};
use std::sync::Arc;
use ureq::Error;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport, TransportAdapter,
};

/// The cause of a failed handshake. Its type tells the client that no request was sent.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct HandshakeFailed(String);

fn handshake_failed(cause: impl fmt::Display) -> Error {
    Error::Other(Box::new(HandshakeFailed(cause.to_string())))
}

/// Performs the TLS handshake on an established connection.
pub(crate) struct Https(pub(crate) Arc<Certificates>);

impl fmt::Debug for Https {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Https")
    }
}

type Stream = rustls::StreamOwned<rustls::ClientConnection, TransportAdapter>;

impl<In: Transport> Connector<In> for Https {
    type Out = Encrypted;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        chained: Option<In>,
    ) -> Result<Option<Encrypted>, Error> {
        let Some(transport) = chained else {
            return Ok(None);
        };
        let host = details.uri.host().unwrap_or_default();
        let name = rustls::pki_types::ServerName::try_from(host.trim_matches(['[', ']']))
            .map_err(|_| handshake_failed("the host is not a valid TLS server name"))?;
        let client = rustls::ClientConnection::new(self.0.config(), name.to_owned());
        let mut conn = client.map_err(handshake_failed)?;
        let mut sock = TransportAdapter::new(transport.boxed(), details.current_time.clone());
        sock.set_timeout(details.timeout);
        conn.complete_io(&mut sock).map_err(handshake_failed)?;
        let config = details.config;
        Ok(Some(Encrypted {
            buffers: LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size()),
            stream: Stream { conn, sock },
        }))
    }
}

/// A TLS connection that has completed its handshake.
pub(crate) struct Encrypted {
    buffers: LazyBuffers,
    stream: Stream,
}

impl fmt::Debug for Encrypted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Encrypted")
    }
}

impl Transport for Encrypted {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.stream.sock.set_timeout(timeout);
        self.stream.write_all(&self.buffers.output()[..amount])?;
        self.stream.flush()?;
        Ok(())
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.stream.sock.set_timeout(timeout);
        let read = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(read);
        Ok(read > 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}
