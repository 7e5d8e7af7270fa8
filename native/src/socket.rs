//! A connected TCP or Unix socket.

use socket2::SockRef;
use std::io;
use std::mem::MaybeUninit;
use tokio::io::Interest;
use tokio::net::{TcpStream, UnixStream};
use tokio_util::either::Either;

pub type Socket = Either<TcpStream, UnixStream>;

/// A second descriptor of the same socket. None: the process has too many open files.
pub fn duplicate(socket: &Socket) -> Option<socket2::Socket> {
    match socket {
        Either::Left(tcp) => SockRef::from(tcp).try_clone().ok(),
        Either::Right(unix) => SockRef::from(unix).try_clone().ok(),
    }
}

/// Wait for the first byte of the peer, without removing it. None: the peer closes without one.
pub async fn first_byte(socket: &Socket) -> io::Result<Option<u8>> {
    let mut byte = [MaybeUninit::new(0)];
    loop {
        let peeked = match socket {
            Either::Left(tcp) => {
                tcp.readable().await?;
                tcp.try_io(Interest::READABLE, || SockRef::from(tcp).peek(&mut byte))
            }
            Either::Right(unix) => {
                unix.readable().await?;
                unix.try_io(Interest::READABLE, || SockRef::from(unix).peek(&mut byte))
            }
        };
        match peeked {
            // SAFETY: the byte was initialised above.
            Ok(length) => return Ok((length > 0).then(|| unsafe { byte[0].assume_init() })),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => (),
            Err(error) => return Err(error),
        }
    }
}
