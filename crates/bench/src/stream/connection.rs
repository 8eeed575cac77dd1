//! An open connection, and its requests.

use anyhow::{Context, Result, bail, ensure};
use posthouse_client::uri::Uri;
use posthouse_stream::wire::{Frame, Reader, Writer};
use posthouse_stream::{Code, key};

use crate::queues::wire::Wire;

/// An open connection, without heartbeats.
pub(super) struct Connection {
    pub(super) wire: Wire,
    /// Bytes of the largest frame that the broker takes.
    pub(super) frame_max: u32,
}

/// Returns the frame at the start of the input, if it is complete. Fails for one that ends the run.
#[inline]
pub(super) fn next_frame(input: &[u8]) -> Result<Option<Frame<'_>>> {
    let Some(frame) = Frame::parse(input, u32::MAX)? else { return Ok(None) };
    let mut fields = Reader(frame.content);
    match frame.key {
        key::CLOSE => {
            bail!("the broker has closed the connection: {}", fields.take(6).and_then(|_| fields.string())?)
        }
        key::METADATA_UPDATE => bail!("the stream is deleted, or has another leader"),
        key::PUBLISH_ERROR => {
            bail!(
                "the broker has refused a message with the code {}",
                fields.take(13).and_then(|_| fields.u16())?
            )
        }
        _ => Ok(Some(frame)),
    }
}

impl Connection {
    pub(super) fn open(uri: &Uri) -> Result<Self> {
        let open = || {
            let mut it = Self { wire: Wire::connect(uri)?, frame_max: 0 };
            it.call(key::PEER_PROPERTIES, |fields| _ = fields.pairs(&[("product", "posthouse bench")]))?;
            it.call(key::SASL_HANDSHAKE, |_| ())?;
            let login = format!("\0{}\0{}", uri.user, uri.password);
            it.call(key::SASL_AUTHENTICATE, |fields| _ = fields.string("PLAIN").bytes(login.as_bytes()))
                .context("logging in")?;
            it.frame_max = Reader(&it.wait_for(key::TUNE)?).u32()?;
            let mut tune = Vec::new();
            Writer::new(&mut tune, key::TUNE | key::RESPONSE).u32(it.frame_max).u32(0);
            it.wire.send(&tune)?;
            it.call(key::OPEN, |fields| _ = fields.string(&uri.vhost)).context("opening the virtual host")?;
            anyhow::Ok(it)
        };
        open().with_context(|| uri.address())
    }

    /// Makes a request that must succeed.
    pub(super) fn call(&mut self, key: u16, fill: impl FnOnce(&mut Writer<'_>)) -> Result<()> {
        let code = Reader(&self.ask(key, fill)?).u16()?;
        ensure!(code == Code::Ok as u16, "expected the code 1 for the command {key}, got {code}");
        Ok(())
    }

    /// Creates a stream in place of any that has its name, and returns where its leader is.
    pub(super) fn create(&mut self, stream: &str, uri: &Uri) -> Result<Uri> {
        self.ask(key::DELETE, |fields| _ = fields.string(stream))?;
        self.call(key::CREATE, |fields| _ = fields.string(stream).pairs(&[])).context("creating a stream")?;
        let metadata = self.ask(key::METADATA, |fields| _ = fields.strings(&[stream]))?;
        let mut fields = Reader(&metadata);
        let nodes = fields.array(|node| Ok((node.u16()?, node.string()?, node.u32()?)))?;
        let (_, _, code, leader) = (fields.u32()?, fields.string()?, fields.u16()?, fields.u16()?);
        let found = nodes.into_iter().find(|(reference, ..)| *reference == leader);
        let (_, host, port) =
            found.with_context(|| format!("expected a leader of {stream}, got the code {code}"))?;
        Ok(Uri { host: host.to_owned(), port: port.try_into()?, ..uri.clone() })
    }

    pub(super) fn delete(&mut self, stream: &str) -> Result<()> {
        self.call(key::DELETE, |fields| _ = fields.string(stream))
    }

    pub(super) fn close(mut self) -> Result<()> {
        self.call(key::CLOSE, |fields| _ = fields.u16(Code::Ok as u16).string("OK"))
    }

    /// Makes a request, and returns what follows the correlation id in its response.
    fn ask(&mut self, key: u16, fill: impl FnOnce(&mut Writer<'_>)) -> Result<Vec<u8>> {
        let mut out = Vec::new();
        fill(Writer::new(&mut out, key).u32(1));
        self.wire.send(&out)?;
        Ok(self.wait_for(key | key::RESPONSE)?.into_iter().skip(4).collect())
    }

    fn wait_for(&mut self, key: u16) -> Result<Vec<u8>> {
        self.wire.wait_for(&format!("a frame with the key {key:#06x}"), |input| {
            Ok(next_frame(input)?
                .map(|frame| (frame.bytes(), (frame.key == key).then(|| frame.content.to_vec()))))
        })
    }
}
