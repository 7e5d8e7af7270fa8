//! Accepts connections from TCP and Unix sockets. Each socket and each connection has a task.

use super::connection;
use super::server::Server;
use crate::io::handle;
use crate::link;
use crate::peer::Peer;
use crate::socket::{duplicate, first_byte, Socket};
use crate::tls::{ServerTls, ALPN_LINK};
use socket2::{Domain, Type};
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::watch;
use tokio::time::{timeout_at, Instant};

/// The first byte of a link without TLS. An HTTP/2 connection begins with another one.
const LINK_FIRST_BYTE: u8 = b'F';
/// The type of a handshake record (RFC 8446, section 5.1).
const TLS_FIRST_BYTE: u8 = 0x16;
const BACKLOG: i32 = 1_024;
const PORTS_TRIED: u32 = 16;
/// Pause after a failed accept. The usual cause is a lack of file descriptors.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Whether the sockets of a server are to close, and how many are open.
#[derive(Default)]
pub struct Listening {
    closing: watch::Sender<bool>,
    open: AtomicUsize,
}

impl Listening {
    pub fn close(&self) {
        self.closing.send_replace(true);
    }

    pub fn is_closed(&self) -> bool {
        self.open.load(SeqCst) == 0
    }
}

enum Bound {
    Tcp(std::net::TcpListener),
    Unix(std::os::unix::net::UnixListener, PathBuf),
}

/// Listen on those addresses of `host:port` that this machine has, or on `unix:/path`. Returns the bound port, or 0 for
/// a path. `shared`: other processes of this user may listen on the port too (`SO_REUSEPORT`), and the kernel gives
/// each new connection to one of them.
pub fn listen(server: &Arc<Server>, address: &str, shared: bool) -> io::Result<u16> {
    let (bound, port) = match address.strip_prefix("unix:") {
        Some(path) => (vec![bind_unix(Path::new(path))?], 0),
        None => bind_tcp(address, shared)?,
    };
    let _entered = handle().enter();
    for socket in bound {
        let listener = match socket {
            Bound::Tcp(socket) => Listener::Tcp(TcpListener::from_std(socket)?),
            Bound::Unix(socket, path) => Listener::Unix(UnixListener::from_std(socket)?, path),
        };
        server.listening.open.fetch_add(1, SeqCst);
        handle().spawn(accept_all(server.clone(), listener));
    }
    Ok(port)
}

fn bind_tcp(address: &str, shared: bool) -> io::Result<(Vec<Bound>, u16)> {
    let mut addresses: Vec<SocketAddr> = address.to_socket_addrs()?.collect();
    addresses.dedup();
    let first = addresses.first().ok_or_else(|| {
        io::Error::new(io::ErrorKind::AddrNotAvailable, format!("{address} names no address"))
    })?;
    // For port 0 the system chooses one that is free at the first address that this machine has. At the next one it may
    // be taken.
    let mut tries = if first.port() == 0 { PORTS_TRIED } else { 1 };
    loop {
        tries -= 1;
        match bind_each(&addresses, shared) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && tries > 0 => continue,
            done => return done,
        }
    }
}

/// Bind all addresses to one port. Those that this machine lacks are left out, unless it lacks them all.
fn bind_each(addresses: &[SocketAddr], shared: bool) -> io::Result<(Vec<Bound>, u16)> {
    let mut bound = Vec::new();
    let mut missing = None;
    let mut port = 0;
    // A single IPv6 wildcard accepts IPv4 too. Of several addresses each accepts its own family.
    let dual = addresses.len() == 1;
    for address in addresses {
        let mut address = *address;
        if port != 0 {
            address.set_port(port);
        }
        match bind_one(address, dual, shared) {
            Ok(socket) => {
                port = socket.local_addr()?.port();
                bound.push(Bound::Tcp(socket));
            }
            // The machine may lack IPv6.
            Err(error) if matches!(error.raw_os_error(), Some(libc::EADDRNOTAVAIL | libc::EAFNOSUPPORT)) => {
                missing = Some(error);
            }
            Err(error) => return Err(error),
        }
    }
    match missing {
        Some(error) if bound.is_empty() => Err(error),
        _ => Ok((bound, port)),
    }
}

fn bind_one(address: SocketAddr, dual: bool, shared: bool) -> io::Result<std::net::TcpListener> {
    let socket = socket2::Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.set_reuse_address(true)?;
    if shared {
        socket.set_reuse_port(true)?;
    }
    if address.is_ipv6() {
        socket.set_only_v6(!dual)?;
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Listen on a path. A socket file that refuses a connection counts as left over from an ended process, and is removed.
fn bind_unix(path: &Path) -> io::Result<Bound> {
    let is_socket = path.symlink_metadata().is_ok_and(|data| data.file_type().is_socket());
    if is_socket && std::os::unix::net::UnixStream::connect(path).is_err() {
        std::fs::remove_file(path)?;
    }
    let socket = std::os::unix::net::UnixListener::bind(path)?;
    socket.set_nonblocking(true)?;
    Ok(Bound::Unix(socket, path.to_owned()))
}

enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener, PathBuf),
}

impl Listener {
    async fn accept(&self, server: &Arc<Server>) -> io::Result<()> {
        match self {
            Listener::Tcp(listener) => {
                let (stream, address) = listener.accept().await?;
                // Only a dead socket refuses this option.
                let _ = stream.set_nodelay(true);
                take_in(server, Socket::Left(stream), Peer::tcp(address));
            }
            Listener::Unix(listener, _) => {
                take_in(server, Socket::Right(listener.accept().await?.0), Peer::unix())
            }
        }
        Ok(())
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Listener::Unix(_, path) = self {
            // The file may be gone already.
            let _ = std::fs::remove_file(path);
        }
    }
}

/// Accept connections until the server drains, and then those that wait in the backlog: closing the socket would cut
/// them, even on a shared port.
async fn accept_all(server: Arc<Server>, listener: Listener) {
    let mut closing = server.listening.closing.subscribe();
    loop {
        let accepted = tokio::select! {
            biased;
            accepted = listener.accept(&server) => accepted,
            // An error would mean that the server is gone, but this task holds it.
            _ = closing.wait_for(|closing| *closing) => break,
        };
        if let Err(error) = accepted {
            server.notices.note("accept_failed", &error.to_string());
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
    drop(listener);
    server.listening.open.fetch_sub(1, SeqCst);
}

/// Serve a connection within the limit for connections.
fn take_in(server: &Arc<Server>, socket: Socket, peer: Peer) {
    if !server.connection_capacity.try_take(1) {
        server.notices.note("too_many_connections", &peer.address);
        return;
    }
    let server = server.clone();
    handle().spawn(async move {
        serve(&server, socket, peer).await;
        server.connection_capacity.give_back(1);
    });
}

async fn serve(server: &Arc<Server>, socket: Socket, peer: Peer) {
    // For the first byte of a peer, and its TLS handshake.
    let deadline = Instant::now() + server.options.stall;
    let Ok(Ok(Some(first))) = timeout_at(deadline, first_byte(&socket)).await else {
        return server.counters.failed_handshakes.add(1);
    };
    match (&server.tls, first == TLS_FIRST_BYTE) {
        (None, false) => serve_plaintext(server, socket, peer, first).await,
        (Some(tls), true) => serve_tls(server, tls, socket, peer, deadline).await,
        (Some(tls), false) if tls.is_optional => {
            let _open = server.plaintext_hosts.open(&peer);
            serve_plaintext(server, socket, peer, first).await;
        }
        // Both mismatches fail in the port's own protocol, whose answer shows the client what the port speaks.
        (Some(tls), false) => {
            server.notices.note("tls_missing", &peer.address);
            server.counters.failed_handshakes.add(1);
            let _ = timeout_at(deadline, tls.accept(socket)).await;
        }
        (None, true) => {
            server.notices.note("tls_unexpected", &peer.address);
            serve_grpc(server, socket, peer).await;
        }
    }
}

async fn serve_plaintext(server: &Arc<Server>, socket: Socket, peer: Peer, first: u8) {
    if first == LINK_FIRST_BYTE && server.links.is_some() {
        let duplicate = duplicate(&socket);
        serve_link(server, socket, duplicate, peer).await;
    } else {
        serve_grpc(server, socket, peer).await;
    }
}

async fn serve_tls(server: &Arc<Server>, tls: &ServerTls, socket: Socket, peer: Peer, deadline: Instant) {
    let Ok(Ok(stream)) = timeout_at(deadline, tls.accept(socket)).await else {
        server.counters.failed_handshakes.add(1);
        server.notices.note("tls_failed", &peer.address);
        return;
    };
    if stream.get_ref().1.alpn_protocol() == Some(ALPN_LINK) {
        serve_link(server, stream, None, peer).await;
    } else {
        let peer = peer.with_certificate(tls.verified_certificate(&stream));
        serve_grpc(server, stream, peer).await;
    }
}

async fn serve_link<T: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    server: &Server,
    io: T,
    socket: Option<socket2::Socket>,
    peer: Peer,
) {
    if let Some(hub) = &server.links {
        link::dial::serve(hub.clone(), io, socket, peer).await;
    }
}

async fn serve_grpc<T: AsyncRead + AsyncWrite + Unpin>(server: &Arc<Server>, io: T, peer: Peer) {
    let conn = server.add_connection(peer);
    connection::serve(io, conn.clone()).await;
    server.remove_connection(&conn);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_the_machine_lacks_is_left_out() {
        let here = "127.0.0.1:0".parse().unwrap();
        let missing = "[::2]:0".parse().unwrap();
        for addresses in [[here, missing], [missing, here]] {
            let (bound, port) = bind_each(&addresses, false).unwrap();
            assert!(bound.len() == 1 && port > 0);
        }
        let lacking = bind_each(&[missing], false);
        assert!(lacking.is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable));
    }
}
