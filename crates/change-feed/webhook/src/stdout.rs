//! Writes bodies to standard output, one per line.

use crate::body::Body;
use std::io::{self, Write};
use std::sync::Arc;
use tokio::sync::Mutex;

/// Standard output as an endpoint.
#[derive(Default)]
pub(crate) struct Stdout {
    /// Whether a failed write may have left a partial line. The lock is held during a write, so a
    /// reader that stalls blocks one thread at most.
    is_torn: Arc<Mutex<bool>>,
}

impl Stdout {
    /// Writes one line. There is no timeout, because a write can't be canceled, and abandoning a
    /// partial line would corrupt the output.
    pub(crate) async fn write_line(&self, body: &Body) -> Result<(), String> {
        let mut is_torn = self.is_torn.clone().lock_owned().await;
        let mut blocks = body.blocks();
        let written = tokio::task::spawn_blocking(move || {
            let mut out = io::stdout().lock();
            if std::mem::replace(&mut *is_torn, true) {
                out.write_all(b"\n")?;
            }
            while let Some(block) = blocks.read()? {
                out.write_all(&block)?;
            }
            out.write_all(b"\n")?;
            out.flush()?;
            *is_torn = false;
            Ok(())
        });
        let written = written.await.map_err(io::Error::other).flatten();
        written.map_err(|error| format!("failed to write to standard output: {error}"))
    }
}
