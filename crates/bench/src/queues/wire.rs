//! A connection's socket and input, and waiting for a frame outside the event loop.

use std::time::Instant;

use anyhow::{Context, Result, bail};

use posthouse_client::PATIENCE;
use posthouse_client::input::Input;
use posthouse_client::socket::Socket;
use posthouse_client::uri::Uri;

/// An open connection.
pub(crate) struct Wire {
    /// Its socket.
    pub(crate) socket: Socket,
    /// Bytes that were read and not processed.
    pub(crate) input: Input,
}

impl Wire {
    /// Connects.
    pub(crate) fn connect(uri: &Uri) -> Result<Self> {
        Ok(Self { socket: Socket::connect_to_anybody(uri)?, input: Input::new() })
    }

    /// Reads once; returns whether there was any input.
    pub(crate) fn read(&mut self) -> Result<bool> {
        self.input.fill(&self.socket)
    }

    /// Writes everything.
    pub(crate) fn send(&self, bytes: &[u8]) -> Result<()> {
        self.socket.send(bytes).context("writing to the broker")
    }

    /// Passes over frames until one gives a result. `next` reads the one at the start of its bytes if that is complete,
    /// and returns its length and the result.
    pub(crate) fn wait_for<T>(
        &mut self,
        what: &str,
        mut next: impl FnMut(&[u8]) -> Result<Option<(usize, Option<T>)>>,
    ) -> Result<T> {
        let mut progress = Instant::now();
        loop {
            while let Some((used, result)) = next(self.input.data())? {
                self.input.consume(used);
                if let Some(result) = result {
                    return Ok(result);
                }
            }
            if self.read().with_context(|| format!("expected {what}"))? {
                progress = Instant::now();
            } else if progress.elapsed() > PATIENCE {
                bail!("expected {what} within {} s, got nothing", PATIENCE.as_secs());
            }
        }
    }
}
