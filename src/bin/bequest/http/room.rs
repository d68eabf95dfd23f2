//! Room for answers on their way: each takes memory until its client has read it, however long that takes.

use std::sync::Arc;

use axum::body::{to_bytes, Body, Bytes, HttpBody};
use axum::response::{IntoResponse, Response};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::refusal::Refusal;

/// Answers up to this many bytes take no room: there are no more of them than connections.
const SMALL_BYTES: u64 = 4 << 10;
/// What room is given out in.
const UNIT_BYTES: u64 = 1 << 10;

/// Bounds the bytes of large answers that clients have not read yet.
#[derive(Debug)]
pub(super) struct Room(Arc<Semaphore>);

/// An answer, and the room it takes until the last of it was written.
struct Held {
    bytes: Bytes,
    _room: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Room {
    /// For so many bytes.
    pub(super) fn new(bytes: u64) -> Self {
        Self(Arc::new(Semaphore::new((bytes / UNIT_BYTES) as usize)))
    }

    /// Gives an answer its room, or refuses it: no request that has an effect is answered with that much.
    pub(super) async fn hold(&self, response: Response) -> Response {
        let size = response.body().size_hint().lower();
        if size <= SMALL_BYTES {
            return response;
        }
        let units = u32::try_from(size.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX);
        let Ok(room) = Arc::clone(&self.0).try_acquire_many_owned(units) else {
            return Refusal::Busy { reason: "responses that clients have not read" }.into_response();
        };
        let (head, body) = response.into_parts();
        match to_bytes(body, usize::MAX).await {
            Ok(bytes) => Response::from_parts(head, Body::from(Bytes::from_owner(Held { bytes, _room: room }))),
            Err(error) => Refusal::Unreadable { reason: error.to_string() }.into_response(),
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use super::*;

    #[tokio::test]
    async fn an_answer_takes_its_room_until_all_of_it_was_written() {
        let room = Room::new(10 << 10);
        let answer = |bytes| vec![7_u8; bytes].into_response();
        let first = room.hold(answer(6 << 10)).await;
        assert_eq!(first.status(), StatusCode::OK);
        let written = to_bytes(first.into_body(), usize::MAX).await.expect("whole");
        assert_eq!(room.hold(answer(5 << 10)).await.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(room.hold(answer(4 << 10)).await.status(), StatusCode::OK, "a small one takes none");
        let rest = written.slice(1..);
        drop(written);
        assert_eq!(room.hold(answer(5 << 10)).await.status(), StatusCode::SERVICE_UNAVAILABLE);
        drop(rest);
        assert_eq!(room.hold(answer(5 << 10)).await.status(), StatusCode::OK);
    }
}
