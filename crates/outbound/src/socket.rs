//! Connects to other brokers.

use posthouse_tls::client::ClientSettings;
use posthouse_tls::outgoing;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// A socket, with TLS or without it.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// Connects without a time limit, and with `tls` expects a certificate for this name. Its files are read each time, so
/// that renewed certificates need no restart.
///
/// # Errors
/// A file cannot be used, the server is out of reach, or it is another one.
pub async fn connect(
    host: &str,
    port: u16,
    tls: Option<(ClientSettings, &str)>,
) -> Result<Box<dyn Socket>, String> {
    let cannot = |problem: std::io::Error| format!("cannot connect: {problem}");
    let socket = TcpStream::connect((host, port)).await.map_err(cannot)?;
    socket.set_nodelay(true).map_err(cannot)?;
    let Some((settings, name)) = tls else { return Ok(Box::new(socket)) };
    let loaded = tokio::task::spawn_blocking(move || settings.load()).await;
    let config = loaded.map_err(|problem| problem.to_string())?.map_err(|problem| problem.to_string())?;
    let secured = outgoing::connect(config, name, socket).await;
    Ok(Box::new(secured.map_err(|problem| format!("TLS handshake failed: {problem}"))?))
}
