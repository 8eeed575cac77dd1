//! Publishing and consuming by AMQP 1.0. Each connection has one session with one link.

mod receiver;
mod sender;
mod session;

use anyhow::Result;

use super::flags::QueueArgs;
use super::run::Protocol;
use crate::repeated::Repeated;
use posthouse_client::socket::Socket;
use posthouse_client::uri::Uri;
use receiver::Receiver;
use sender::Sender;
use session::Session;

/// The broker's address.
pub(crate) struct Amqp10<'a>(pub(crate) &'a Uri);

impl Protocol for Amqp10<'_> {
    type Publisher = Sender;
    type Consumer = Receiver;

    fn publisher(&self, args: &QueueArgs, number: usize) -> Result<(Sender, Repeated)> {
        let session = Session::begin(self.0)?;
        let messages = sender::transfers(args, number, session.frame_bytes_max)?;
        Ok((Sender::attach(session, args, number)?, messages))
    }

    fn consumer(&self, args: &QueueArgs, number: usize) -> Result<Receiver> {
        Receiver::attach(Session::begin(self.0)?, args, number)
    }

    fn idle(&self) -> Result<Socket> {
        Ok(Session::begin(self.0)?.wire.socket)
    }
}
