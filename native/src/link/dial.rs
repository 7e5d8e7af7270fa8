//! Sets up connections: outgoing ones to an address, and incoming ones that the RPC server has accepted.
//!
//! An address is `host:port`, `[::1]:port` or `unix:/path`. The addresses of a name are tried one after the other, each
//! for its share of the time. The time limit includes the handshake of the link. It begins after the name
//! lookup, which has a longer limit of its own.

use super::connection::{end, Connection, NOT_SPOKEN};
use super::endpoint::{Link, Phase};
use super::hub::Hub;
use super::lookup::resolve;
use super::wire::{self, Kind};
use crate::peer::Peer;
use crate::socket::{duplicate, Socket};
use crate::tls::ClientTls;
use bytes::BytesMut;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{timeout, Instant};
use tokio_rustls::client::TlsStream;

/// Serve an incoming link until it ends. The preface was not read yet. `socket`: for other threads that write.
pub async fn serve(
    hub: Arc<Hub>,
    io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    socket: Option<socket2::Socket>,
    peer: Peer,
) {
    let Some(link) = hub.add(peer) else {
        hub.counters.turned_away.add(1);
        // A peer that does not read the refusal in time goes without one.
        let _ = timeout(hub.options.hello_timeout, turn_away(io)).await;
        return;
    };
    link.lock().socket = socket;
    let deadline = Instant::now() + hub.options.hello_timeout;
    Connection::run(hub, link, io, true, deadline).await;
}

async fn turn_away(mut io: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    let mut refusal = BytesMut::new();
    wire::put(&mut refusal, Kind::Refuse, b"there are too many links");
    io.write_all(&refusal).await?;
    io.shutdown().await?;
    // A socket that is closed with unread bytes may drop the refusal.
    let mut unread = [0; 1024];
    while io.read(&mut unread).await? > 0 {}
    Ok(())
}

/// Make an outgoing link. Returns its number at once; events report its fate.
pub fn connect(
    hub: &Arc<Hub>,
    address: &str,
    tls: Option<Arc<ClientTls>>,
    purpose: &str,
    hello: &[u8],
    within: Duration,
) -> u64 {
    let Some(link) = hub.add(Peer::default()) else {
        let link = hub.spare_link(Peer::default());
        end(hub, &link, "there are too many links".to_owned());
        return link.number;
    };
    link.lock().queue.put_hello(purpose, hello);
    let number = link.number;
    let hub = hub.clone();
    let address = address.to_owned();
    crate::io::handle().spawn(async move { dial(hub, link, &address, tls, within).await });
    number
}

async fn dial(hub: Arc<Hub>, link: Arc<Link>, address: &str, tls: Option<Arc<ClientTls>>, within: Duration) {
    let made = tokio::select! {
        biased;
        reason = closed(&link) => Err(reason),
        made = resolve_and_reach(address, tls.as_deref(), within) => made,
    };
    match made {
        Err(reason) => end(&hub, &link, reason),
        Ok((Reached::Plaintext(socket), deadline)) => {
            link.lock().socket = duplicate(&socket);
            Connection::run(hub, link, socket, false, deadline).await
        }
        Ok((Reached::Secure(stream), deadline)) => Connection::run(hub, link, stream, false, deadline).await,
    }
}

/// Returns the connection, and the deadline of the link's handshake.
async fn resolve_and_reach(
    address: &str,
    tls: Option<&ClientTls>,
    within: Duration,
) -> Result<(Reached, Instant), String> {
    let target = match address.strip_prefix("unix:") {
        Some(path) => Target::Unix(path),
        None => {
            Target::Tcp(resolve(address).await.map_err(|why| format!("{address} cannot be reached: {why}"))?)
        }
    };
    let deadline = Instant::now() + within;
    let reached = reach(target, host_of(address), tls, deadline).await;
    Ok((reached.map_err(|error| unreachable(address, within, &error))?, deadline))
}

/// The text is the same for each attempt, so that repeated attempts log it once.
fn unreachable(address: &str, within: Duration, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::Unsupported => NOT_SPOKEN.to_owned(),
        io::ErrorKind::TimedOut => {
            format!("{address} cannot be reached: no answer in {} ms", within.as_millis())
        }
        _ => format!("{address} cannot be reached: {error}"),
    }
}

/// Wait until this side closes the link.
async fn closed(link: &Link) -> String {
    std::future::poll_fn(|cx| {
        let mut state = link.lock();
        state.watch(cx);
        if state.phase < Phase::Closing {
            return Poll::Pending;
        }
        Poll::Ready(state.reason.clone())
    })
    .await
}

enum Target<'a> {
    Unix(&'a str),
    Tcp(Vec<SocketAddr>),
}

enum Reached {
    Plaintext(Socket),
    Secure(Box<TlsStream<Socket>>),
}

async fn in_time<T>(time: Duration, making: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(time, making).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

async fn reach(
    target: Target<'_>,
    host: &str,
    tls: Option<&ClientTls>,
    deadline: Instant,
) -> io::Result<Reached> {
    let socket = open(target, deadline).await?;
    let Some(tls) = tls else { return Ok(Reached::Plaintext(socket)) };
    let left = deadline.saturating_duration_since(Instant::now());
    let stream = in_time(left, tls.connect(host, socket)).await?;
    Ok(Reached::Secure(Box::new(stream)))
}

/// The host that the certificate has to name, unless `ClientTls` has another name for it.
fn host_of(address: &str) -> &str {
    let host = match address.rsplit_once(':') {
        Some(("unix", _)) => "localhost",
        Some((host, _)) => host,
        None => address,
    };
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

async fn open(target: Target<'_>, deadline: Instant) -> io::Result<Socket> {
    let left = || deadline.saturating_duration_since(Instant::now());
    let found = match target {
        Target::Unix(path) => return in_time(left(), UnixStream::connect(path)).await.map(Socket::Right),
        Target::Tcp(found) => found,
    };
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for (at, one) in found.iter().enumerate() {
        match in_time(left() / (found.len() - at) as u32, TcpStream::connect(one)).await {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(Socket::Left(stream));
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

#[cfg(test)]
mod tests {
    use super::host_of;

    #[test]
    fn certificate_name_is_the_host_of_the_address() {
        assert_eq!(host_of("node-1.local:7000"), "node-1.local");
        assert_eq!(host_of("10.0.0.7:7000"), "10.0.0.7");
        assert_eq!(host_of("[::1]:7000"), "::1");
        assert_eq!(host_of("unix:/run/flotta.sock"), "localhost");
    }
}
