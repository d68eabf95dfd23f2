//! Sends and receives the handshake's messages.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::frame::read_frame;
use crate::wire::frame::{FrameError, HEADER_BYTES, put_frame};
use crate::wire::handshake::{HANDSHAKE_BYTES_MAX, HandshakeError, Hello, Welcome};

/// Only a backstop: callers put a shorter timeout on the whole handshake.
const SILENCE_MAX: Duration = Duration::from_secs(60);

pub(crate) async fn read_hello(stream: &mut (impl AsyncRead + Unpin)) -> Result<Hello, HandshakeError> {
    Hello::decode_checked(read(stream).await?)
}

/// Sends `hello` and reads the answer.
pub(crate) async fn greet(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    hello: &Hello,
) -> Result<Welcome, HandshakeError> {
    write(stream, hello).await?;
    Welcome::decode_checked(read(stream).await?)
}

pub(crate) async fn write(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Message,
) -> Result<(), HandshakeError> {
    let mut frame = BytesMut::new();
    put_frame(&mut frame, &message.encode_to_vec());
    stream.write_all(&frame).await.map_err(FrameError::Ended)?;
    stream.flush().await.map_err(FrameError::Ended)?;
    Ok(())
}

async fn read(stream: &mut (impl AsyncRead + Unpin)) -> Result<Bytes, HandshakeError> {
    // Read no more than a handshake's bytes. Nothing else is sent before it is answered, so no later data is lost.
    let limit = (HANDSHAKE_BYTES_MAX + HEADER_BYTES) as u64;
    Ok(read_frame(&mut stream.take(limit), HANDSHAKE_BYTES_MAX, SILENCE_MAX).await?)
}
