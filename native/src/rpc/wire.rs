//! The stream below HTTP/2: joins the frames of a turn into few writes, and notes when bytes move.
//!
//! h2 flushes after every larger frame. A flush does nothing here. Instead the connection calls `poll_drain` when h2
//! has written everything of this turn. At most `GATHER_BYTES` wait here, and count as written. Received bytes pass
//! through `frames`. A connection reads only a limited amount in a turn, so that others are read too.

use super::connection::Conn;
use super::frames::Frames;
use crate::locks::lock;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{ready, Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const GATHER_BYTES: usize = 64 << 10;
const READ_BYTES: usize = 8 << 10;
/// A connection that has read this much, or so many frames, waits for the next turn.
const TURN_BYTES: usize = 64 << 10;
const TURN_FRAMES: u32 = 1_024;

struct Gathered<T> {
    io: T,
    out: Vec<u8>,
    /// The written bytes of `out`.
    sent: usize,
    /// The layer below may hold written bytes, as TLS does for a record.
    unflushed: bool,
    conn: Arc<Conn>,
    frames: Frames,
    /// Bytes that went through `frames` and that h2 has not read yet. Empty unless `frames.filters()`.
    passing: Vec<u8>,
    /// The beginning of a frame's head.
    held: Vec<u8>,
    turn_bytes: usize,
    turn_frames: u32,
}

/// A handle. h2 owns one, and the driver of the connection drains through another.
pub struct Wire<T>(Arc<Mutex<Gathered<T>>>);

impl<T> Clone for Wire<T> {
    fn clone(&self) -> Self {
        Wire(self.0.clone())
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> Wire<T> {
    pub fn new(io: T, conn: Arc<Conn>) -> Wire<T> {
        Wire(Arc::new(Mutex::new(Gathered {
            io,
            out: Vec::new(),
            sent: 0,
            unflushed: false,
            conn,
            frames: Frames::default(),
            passing: Vec::new(),
            held: Vec::new(),
            turn_bytes: 0,
            turn_frames: 0,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, Gathered<T>> {
        lock(&self.0)
    }

    /// Begin a turn, in which the connection may read again.
    pub fn begin_turn(&self) {
        let mut inner = self.lock();
        inner.turn_bytes = 0;
        inner.turn_frames = 0;
    }

    /// Write the joined frames. Ready: the kernel has all of them.
    pub fn poll_drain(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.lock().poll_drain(cx)
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> Gathered<T> {
    fn poll_out(&mut self, cx: &mut Context<'_>, direct: Option<&[u8]>) -> Poll<io::Result<usize>> {
        self.unflushed = true;
        let bytes = direct.unwrap_or(&self.out[self.sent..]);
        let polled = Pin::new(&mut self.io).poll_write(cx, bytes);
        self.conn.note_write(&polled);
        match ready!(polled)? {
            0 => Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            written => Poll::Ready(Ok(written)),
        }
    }

    fn count(&mut self) {
        let counted = self.frames.take_counted();
        self.turn_frames += counted.frames;
        if counted.idle > 0 {
            self.conn.note_idle_frames(counted.idle);
        }
    }

    fn poll_in(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(cx, buf))?;
        let after = buf.filled().len();
        self.turn_bytes += after - before;
        self.conn.note_read(after - before);
        let back = self.frames.look(&mut buf.filled_mut()[before..]);
        self.held.extend_from_slice(&buf.filled()[after - back..]);
        // h2 would take an empty read for the end of the stream. This one is not empty, because the held bytes follow
        // the frame after which frames are hidden.
        buf.set_filled(after - back);
        Poll::Ready(Ok(()))
    }

    /// Read as `poll_in` does, if frames may have to be hidden.
    fn poll_in_filtered(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.passing.is_empty() {
            let mut room = [0; READ_BYTES];
            let mut chunk = ReadBuf::new(&mut room);
            ready!(Pin::new(&mut self.io).poll_read(cx, &mut chunk))?;
            let read = chunk.filled();
            self.turn_bytes += read.len();
            self.conn.note_read(read.len());
            self.passing.append(&mut self.held);
            if read.is_empty() {
                break; // the peer sends no more
            }
            self.passing.extend_from_slice(read);
            let back = self.frames.look(&mut self.passing);
            self.held = self.passing.split_off(self.passing.len() - back);
        }
        let passed = self.passing.len().min(buf.remaining());
        buf.put_slice(&self.passing[..passed]);
        self.passing.drain(..passed);
        Poll::Ready(Ok(()))
    }

    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.out.len() {
            self.sent += ready!(self.poll_out(cx, None))?;
        }
        self.out.clear();
        self.sent = 0;
        if self.unflushed {
            ready!(Pin::new(&mut self.io).poll_flush(cx))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncRead for Wire<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.lock();
        if inner.turn_bytes >= TURN_BYTES || inner.turn_frames >= TURN_FRAMES {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let polled =
            if inner.frames.filters() { inner.poll_in_filtered(cx, buf) } else { inner.poll_in(cx, buf) };
        inner.count();
        polled
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Wire<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut inner = self.lock();
        if inner.out.len() + bytes.len() > GATHER_BYTES {
            ready!(inner.poll_drain(cx))?;
            if bytes.len() >= GATHER_BYTES / 2 {
                return inner.poll_out(cx, Some(bytes));
            }
        }
        inner.out.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.lock();
        ready!(inner.poll_drain(cx))?;
        Pin::new(&mut inner.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::super::limits::Options;
    use super::super::server::Server;
    use super::*;
    use crate::peer::Peer;
    use std::task::Waker;
    use tokio::io::{empty, join};

    /// Takes everything, as TLS does over a full socket, and has given it on when it is flushed a second time.
    #[derive(Default)]
    struct Holding {
        flushes: usize,
    }

    impl AsyncWrite for Holding {
        fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.flushes += 1;
            if self.flushes == 1 {
                Poll::Pending
            } else {
                Poll::Ready(Ok(()))
            }
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[test]
    fn intermediate_buffers_are_flushed_completely() {
        let server = Server::new(Vec::new(), Options::default(), None, None, None).unwrap();
        let conn = Arc::new(Conn::new(1, Peer::unix(), server));
        // Gathered, and big enough to pass at once.
        for bytes in [10, GATHER_BYTES + 1] {
            let mut wire = Wire::new(join(empty(), Holding::default()), conn.clone());
            let mut cx = Context::from_waker(Waker::noop());
            assert!(Pin::new(&mut wire).poll_write(&mut cx, &vec![0; bytes]).is_ready());
            assert!(wire.poll_drain(&mut cx).is_pending());
            assert!(wire.poll_drain(&mut cx).is_ready());
            assert!(wire.poll_drain(&mut cx).is_ready());
            assert_eq!(wire.lock().io.writer().flushes, 2, "{bytes} bytes");
        }
    }
}
