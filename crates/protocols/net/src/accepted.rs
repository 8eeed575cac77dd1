//! A connection before login: TLS, and the protocol's handshake.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use posthouse_node::session::audit::Handshake;
use posthouse_node::session::logins;
use posthouse_node::session::logins::pending::PendingLogin;
use posthouse_sockets::wrong_port::{OPENWIRE_CURE, is_openwire};
use posthouse_sockets::{Source, Stream};
use posthouse_tls::server::Tls;
use posthouse_vhosts::connection::info::{Peer, TlsTerms};
use tokio::net::lookup_host;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::connection::{out, wait_for_answer};
use super::events;
use super::io::Io;
use super::listen::{Ends, ListenerSettings, OpenCount, Shared};
use super::protocol::{Agreed, Opened, Opening, Session, Step};
use super::sasl::Mechanisms;

/// The further time of a client that [may idle](Opening::may_idle). Kafka closes an idle connection after as long.
const IDLE_TIME: Duration = Duration::from_mins(10);

/// How long a client that has logged in waits for the lookup of the host name in its TLS handshake.
const LOOKUP_TIME: Duration = Duration::from_secs(2);

/// A connection that is not authenticated yet.
pub(super) struct Accepted<O> {
    /// Its socket.
    pub(super) io: Box<Io>,
    /// The settings before it is open.
    pub(super) settings: Arc<ListenerSettings>,
    /// Both ends.
    pub(super) ends: Ends,
    /// See [`posthouse_tls::handed_over::HandedOver::is_unlisted_page`].
    pub(super) is_unlisted_page: bool,
    /// The terms of its encryption, if the opening of another protocol has had the TLS handshake.
    pub(super) tls: Option<Box<TlsTerms>>,
    /// The opening of its protocol.
    pub(super) opening: O,
}

/// An authenticated connection.
pub(super) struct Open<S: Session> {
    pub(super) io: Box<Io>,
    pub(super) name: String,
    pub(super) opened: Box<Opened<S::Agreed>>,
    pub(super) tls: Option<Box<TlsTerms>>,
}

/// Opens the connection; `None` when it was refused or lost, or took too long.
pub(super) async fn open<O: Opening>(
    accepted: Box<Accepted<O>>,
    pending: PendingLogin,
    count: &OpenCount,
) -> Option<Box<Open<O::Session>>> {
    let shared = &*count.0;
    let Accepted { mut io, settings, ends: (peer, local), is_unlisted_page, mut tls, mut opening } =
        *accepted;
    if let Ok(local) = local.parse::<SocketAddr>() {
        opening.called(match io.socket() {
            Stream::Tcp(socket) if local.ip().is_unspecified() => socket.local_addr().unwrap_or(local),
            _ => local,
        });
    }
    let name = format!("{peer} -> {local}");
    let may_idle = AtomicBool::new(false);
    let time_is_over = async {
        sleep(settings.handshake_timeout).await;
        if may_idle.load(Ordering::Relaxed) {
            sleep(IDLE_TIME).await;
        }
    };
    let opened = run_handshakes(
        (&mut io, &mut tls),
        &name,
        (peer, is_unlisted_page),
        (opening, &settings, &may_idle),
        shared,
    );
    let opened = tokio::select! {
        opened = opened => opened,
        () = time_is_over => {
            info!(%name, "connection closed: handshake timeout");
            return None;
        }
        () = shared.stop_began() => {
            debug!(%name, "connection closed during handshake: broker is stopping");
            return None;
        }
    };
    drop(pending);
    match opened {
        Ok(Some(Step::Open(opened))) => return Some(Box::new(Open { io, name, opened, tls })),
        Ok(Some(Step::Switch(successor))) => {
            let ends = (peer, local);
            successor.take_over(Accepted { io, settings, ends, is_unlisted_page, tls, opening: () }, count);
        }
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            info!(%name, %error, "connection refused during handshake");
        }
        Err(error) => debug!(%name, %error, "connection lost during handshake"),
    }
    None
}

/// Runs the TLS and protocol handshakes, without a timeout. Returns their last step, unless the connection has ended.
async fn run_handshakes<O: Opening>(
    (io, secured): (&mut Io, &mut Option<Box<TlsTerms>>),
    name: &str,
    (peer, is_unlisted_page): (Source, bool),
    (mut opening, settings, may_idle): (O, &ListenerSettings, &AtomicBool),
    shared: &Shared,
) -> io::Result<Option<Step<Agreed<O>>>> {
    let from = Peer { protocol: O::Session::METRICS_NAME, address: peer.ip(), is_unlisted_page };
    if let Some(tls) = settings.tls.as_ref().filter(|_| secured.is_none()) {
        *secured = Some(secure(io, tls, &mut opening, from, shared).await?);
    }
    let mut audit = Handshake::new(&shared.broker, O::Session::METRICS_NAME, peer.ip());
    let mut is_new = true;
    loop {
        // Not a refusal of the login, after which clients would not try another node.
        shared.broker.until_leased().await.map_err(io::Error::other)?;
        if is_new && O::Session::METRICS_NAME != "openwire" && is_openwire(&io.input) {
            warn!(%peer, reason = hint_for_openwire(O::Session::PROTOCOL), "connection refused");
            return Ok(None);
        }
        let (bytes, mut step) = opening.input(&io.input, out(&mut io.out));
        may_idle.store(opening.may_idle(), Ordering::Relaxed);
        io.consume(bytes);
        is_new &= bytes == 0;
        let has_advanced = bytes > 0 || matches!(step, Step::Login(_));
        if let Step::Login(proof) = step {
            let mechanism = proof.mechanism().to_owned();
            let broker = &shared.broker;
            let proof = proof.or_token(broker.authorities());
            let outcome = logins::verifying::log_in(broker, from, proof, opening.device()).await;
            let connection = (name, O::Session::PROTOCOL, secured.is_some());
            events::login(broker, connection, &mechanism, outcome.as_deref());
            audit.has_refusal = outcome.is_err();
            step = match outcome {
                Ok(identity) => {
                    opening.logged_in(identity, out(&mut io.out));
                    Step::More
                }
                Err(refusal) => opening.refused(&refusal, out(&mut io.out)),
            };
        }
        if let Step::Admit { vhost, identity } = step {
            let admitted =
                logins::admission::admit(&shared.broker, &vhost, identity.clone(), from.protocol).await;
            audit.admission(&identity, &vhost, admitted.as_ref().err());
            if let Some(name) = io.transport.server_name().map(str::to_owned)
                && let Some(ip) = opening.advertised_ip()
                && Box::pin(resolves_to(&name, ip)).await
            {
                opening.called_by_name(&name);
            }
            step = opening.admitted(admitted, out(&mut io.out));
        }
        io.write_all().await?;
        match step {
            Step::More if has_advanced => {}
            Step::More | Step::Login(_) | Step::Admit { .. } => {
                if !io.may_have_more {
                    io.socket().readable().await?;
                }
                if io.try_read()? == Some(0) {
                    return Ok(None);
                }
            }
            Step::Open(_) => return Ok(Some(step)),
            Step::Switch(_) => return Ok(Some(step)),
            Step::Close { reason, after_error } => {
                warn!(%peer, %reason, "connection refused");
                if after_error {
                    audit.refusal(&reason);
                    wait_for_answer(io, Box::new(|input: &[u8]| (input.len(), false))).await;
                }
                return Ok(None);
            }
        }
    }
}

fn hint_for_openwire(protocol: &str) -> String {
    format!("an OpenWire client is on a port for {protocol}: {OPENWIRE_CURE}")
}

/// Whether a host name leads to an address. A client may connect by address and use a name only to verify the
/// certificate; that client could not connect to the name.
async fn resolves_to(name: &str, ip: IpAddr) -> bool {
    match timeout(LOOKUP_TIME, lookup_host((name, 0))).await {
        Ok(Ok(mut addresses)) => addresses.any(|address| address.ip().to_canonical() == ip),
        _ => false,
    }
}

/// Runs the TLS handshake, and gives the names in the client's certificate to its protocol.
async fn secure(
    io: &mut Io,
    tls: &Tls,
    opening: &mut impl Opening,
    from: Peer,
    shared: &Shared,
) -> io::Result<Box<TlsTerms>> {
    if io.socket().begins_with_openwire().await {
        return Err(io::Error::new(io::ErrorKind::InvalidData, hint_for_openwire("TLS")));
    }
    let (terms, names) = io.transport.secure(tls, &mut io.input).await?;
    if let Some(names) = names {
        // Until then the node may not know all users.
        shared.broker.until_leased().await.map_err(io::Error::other)?;
        let exists = |user: &str| shared.broker.authorities().identity(user).is_some();
        let mut names = names.of_existing_user(exists);
        if !shared.broker.authorities().settings().certificate_logins.contains(from.protocol) {
            names.user = None;
        }
        opening.certified(names);
        if let Some(Mechanisms { certified: Some(user), offers_external }) = opening.mechanisms() {
            // Boxed, to keep the future of every connection small.
            *offers_external =
                Box::pin(logins::verifying::may_accept_certified(&shared.broker, from, user)).await;
            if !*offers_external {
                info!(peer = %from.address, ?user, "EXTERNAL is not offered: the certificate's user cannot log in");
            }
        }
    }
    Ok(Box::new(terms))
}
