//! Reads frames from a connection.

use std::io::ErrorKind;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;

use crate::wire::frame::{FrameError, HEADER_BYTES, Header};

/// Reads a frame with a payload of at most `limit` bytes. Fails if no byte arrives for `silence`, but has no total
/// timeout.
pub(crate) async fn read_frame(
    reader: &mut (impl AsyncRead + Unpin),
    limit: usize,
    silence: Duration,
) -> Result<Bytes, FrameError> {
    let mut header = [0; HEADER_BYTES];
    fill(reader, &mut header, silence).await?;
    let header = Header::parse(header, limit)?;
    let mut payload = vec![0; header.payload_bytes()];
    fill(reader, &mut payload, silence).await?;
    header.check(&payload)?;
    Ok(payload.into())
}

async fn fill(reader: &mut (impl AsyncRead + Unpin), buffer: &mut [u8], silence: Duration) -> std::io::Result<()> {
    let mut filled = 0;
    while filled < buffer.len() {
        match timeout(silence, reader.read(&mut buffer[filled..])).await? {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            read => filled += read?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::wire::frame::{FRAME_BYTES_MAX, put_frame};

    const LIMIT: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn a_slow_frame_is_waited_for_and_a_silent_one_is_not() {
        let silence = Duration::from_secs(2);
        let (mut writer, mut reader) = tokio::io::duplex(16);
        let mut frame = BytesMut::new();
        put_frame(&mut frame, &[7; 100]);
        let slowly = async {
            for part in frame.chunks(8) {
                tokio::time::sleep(silence / 5).await;
                tokio::io::AsyncWriteExt::write_all(&mut writer, part).await.expect("is read");
            }
        };
        let (read, ()) = tokio::join!(read_frame(&mut reader, FRAME_BYTES_MAX, silence), slowly);
        assert_eq!(read.expect("it gets on"), [7; 100].as_slice());
        let error = read_frame(&mut reader, FRAME_BYTES_MAX, silence).await.expect_err("nothing comes");
        assert!(matches!(&error, FrameError::Ended(why) if why.kind() == ErrorKind::TimedOut), "{error}");
    }

    #[tokio::test]
    async fn frames_come_out_as_they_went_in() {
        let mut buffer = BytesMut::new();
        let large = vec![9; 1 << 20];
        for payload in [b"".as_slice(), b"a", &large] {
            put_frame(&mut buffer, payload);
        }
        let mut reader = buffer.as_ref();
        for payload in [b"".as_slice(), b"a", &large] {
            let read = read_frame(&mut reader, FRAME_BYTES_MAX, LIMIT).await.expect("own frame");
            assert_eq!(read, payload);
        }
        let end = read_frame(&mut reader, FRAME_BYTES_MAX, LIMIT).await.expect_err("nothing is left");
        assert!(matches!(end, FrameError::Ended(_)), "{end}");
    }

    #[tokio::test]
    async fn a_request_of_another_protocol_is_an_impossible_length() {
        let mut request = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".as_slice();
        let error = read_frame(&mut request, FRAME_BYTES_MAX, LIMIT).await.expect_err("not a frame");
        assert!(matches!(error, FrameError::TooLarge { bytes: 0x2054_4547, .. }), "{error}");
        assert!(error.is_bad_frame());
    }

    #[tokio::test]
    async fn a_flipped_bit_is_found() {
        let mut buffer = BytesMut::new();
        put_frame(&mut buffer, b"payload");
        for bit in 0..buffer.len() * 8 {
            let mut damaged = buffer.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(read_frame(&mut damaged.as_ref(), FRAME_BYTES_MAX, LIMIT).await.is_err(), "bit {bit}");
        }
    }
}
