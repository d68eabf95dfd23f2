//! An established connection to a peer. It sends queued messages and delivers received ones, until it closes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::frame::read_frame;
use super::stream::Stream;
use crate::wire::frame::{FRAME_BYTES_MAX, FrameError, put_frame};

// The send queue's limits, for a peer that does not read. Raft resends what is dropped, so more would only add delay.
const QUEUE_MESSAGES_MAX: usize = 4096;
const QUEUE_BYTES_MAX: usize = 16 * 1024 * 1024;
const _: () = assert!(QUEUE_BYTES_MAX > FRAME_BYTES_MAX);

// The limit on one peer's messages that wait for the Raft thread. Further bytes stay in the socket.
const DELIVERED_UNITS_MAX: usize = 16 * 1024;
const DELIVERED_UNIT_BYTES: usize = 1024;
const _: () = assert!(DELIVERED_UNITS_MAX * DELIVERED_UNIT_BYTES > FRAME_BYTES_MAX);

// An idle link sends empty frames, so that silence means a broken connection. Otherwise, a connection that lost its
// network would wait for the kernel's next retransmission, up to two minutes after the network is back.
const KEEPALIVE: Duration = Duration::from_millis(500);
const SILENCE_MAX: Duration = Duration::from_secs(3);

const WRITE_BYTES_MAX: usize = 256 * 1024;

/// A link's send queue. It is bounded in messages and bytes, and never blocks.
#[derive(Debug)]
pub(crate) struct SendQueue {
    sender: mpsc::Sender<Bytes>,
    bytes: Arc<AtomicUsize>,
}

/// The receiving end of a [`SendQueue`], which [`run`] drains.
#[derive(Debug)]
pub(crate) struct Queued {
    receiver: mpsc::Receiver<Bytes>,
    bytes: Arc<AtomicUsize>,
}

pub(crate) fn queue() -> (SendQueue, Queued) {
    let (sender, receiver) = mpsc::channel(QUEUE_MESSAGES_MAX);
    let bytes = Arc::<AtomicUsize>::default();
    (SendQueue { sender, bytes: bytes.clone() }, Queued { receiver, bytes })
}

impl SendQueue {
    /// Queues a message. Returns `false` if the queue is full or closed.
    pub(crate) fn push(&self, message: Bytes) -> bool {
        let length = message.len();
        if self.bytes.load(Ordering::Relaxed) + length > QUEUE_BYTES_MAX {
            return false;
        }
        // Add first, because the writer may take the message and subtract before this function returns.
        self.bytes.fetch_add(length, Ordering::Relaxed);
        let queued = self.sender.try_send(message).is_ok();
        if !queued {
            self.bytes.fetch_sub(length, Ordering::Relaxed);
        }
        queued
    }
}

/// Runs the connection until it ends, and returns the cause. `deliver` returns `false` to end it.
pub(crate) async fn run(
    stream: Stream,
    queued: Queued,
    deliver: impl FnMut(Bytes, OwnedSemaphorePermit) -> bool + Send,
) -> FrameError {
    match stream {
        Stream::Plain(stream) => run_halves(stream.into_split(), queued, deliver).await,
        Stream::Tls(stream) => run_halves(tokio::io::split(stream), queued, deliver).await,
    }
}

async fn run_halves(
    (reader, writer): (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
    queued: Queued,
    deliver: impl FnMut(Bytes, OwnedSemaphorePermit) -> bool + Send,
) -> FrameError {
    tokio::select! {
        error = read(reader, deliver) => error,
        error = write(writer, queued) => error,
    }
}

async fn read(
    reader: impl AsyncRead + Unpin,
    mut deliver: impl FnMut(Bytes, OwnedSemaphorePermit) -> bool + Send,
) -> FrameError {
    let mut reader = BufReader::with_capacity(64 * 1024, reader);
    let units = Arc::new(Semaphore::new(DELIVERED_UNITS_MAX));
    loop {
        let message = match read_frame(&mut reader, FRAME_BYTES_MAX, SILENCE_MAX).await {
            Ok(message) => message,
            Err(error) => return error,
        };
        if message.is_empty() {
            continue;
        }
        let wanted = u32::try_from(message.len() / DELIVERED_UNIT_BYTES + 1).expect("bounded by FRAME_BYTES_MAX");
        let permit = units.clone().acquire_many_owned(wanted).await.expect("never closed");
        if !deliver(message, permit) {
            return FrameError::Ended(std::io::ErrorKind::ConnectionAborted.into());
        }
    }
}

async fn write(mut writer: impl AsyncWrite + Unpin, mut queued: Queued) -> FrameError {
    let mut buffer = BytesMut::with_capacity(WRITE_BYTES_MAX);
    loop {
        match tokio::time::timeout(KEEPALIVE, queued.receiver.recv()).await {
            Ok(Some(message)) => queued.put(&mut buffer, &message),
            Ok(None) => return FrameError::Ended(std::io::ErrorKind::ConnectionAborted.into()),
            Err(_) => put_frame(&mut buffer, b""),
        }
        while buffer.len() < WRITE_BYTES_MAX {
            match queued.receiver.try_recv() {
                Ok(message) => queued.put(&mut buffer, &message),
                Err(_) => break,
            }
        }
        // TLS buffers what the socket did not accept until it is flushed.
        let written = async {
            writer.write_all(&buffer).await?;
            writer.flush().await
        };
        if let Err(error) = written.await {
            return FrameError::Ended(error);
        }
        buffer.clear();
    }
}

impl Queued {
    fn put(&self, buffer: &mut BytesMut, message: &Bytes) {
        self.bytes.fetch_sub(message.len(), Ordering::Relaxed);
        put_frame(buffer, message);
    }
}
