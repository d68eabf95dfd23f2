//! What a read-only caller cannot do to a writer.

use super::*;

#[tokio::test]
async fn a_writer_gets_into_a_port_that_readers_have_filled() {
    let (security, _file) = with_token();
    let port = Port::ready(security).await;
    let mut readers = Vec::new();
    for _ in 0..24 {
        readers.push(port.get("/echo", READER).await.0);
    }
    assert!(port.get("/echo", READER).await.1.contains(" 503 "));
    let mut writers = Vec::new();
    for mut reader in readers {
        writers.push(port.get("/echo", TOKEN).await);
        assert_eq!(soon(reader.read(&mut [0])).await.expect("a close"), 0);
    }
    assert!(writers.iter().all(|(_, head)| head.contains(" 200 ")));
    assert!(port.get("/echo", TOKEN).await.1.contains(" 503 "));
    assert_eq!(port.overloads("reader_evicted"), 24);
}

#[tokio::test]
async fn the_unread_responses_of_readers_get_no_writer_refused() {
    let (security, _file) = with_token();
    let port = Port::ready(security).await;
    let mut held = Vec::new();
    for _ in 0..5 {
        let mut slow = port.http2(0).await;
        for _ in 0..60 {
            let request = Request::get("http://h/large").header("authorization", READER).body(Body::empty());
            held.push(soon(slow.send_request(request.expect("valid"))).await.expect("a response"));
        }
    }
    assert!(port.get("/large", READER).await.1.contains(" 503 "));
    assert!(port.get("/large", TOKEN).await.1.contains(" 200 "));
}

#[tokio::test]
async fn a_label_ends_only_the_connections_that_have_it() {
    let port = Port::ready(ClientPort::default()).await;
    let [own, other] = [(); 2].map(|()| Label::random());
    let mut streams = Vec::new();
    for (preamble, is_asked) in [(own.preamble(), true), (other.preamble(), false), (Vec::new(), false)] {
        let mut stream = port.send([&preamble[..], b"GET /echo HTTP/1.1\r\n\r\n"].concat()).await;
        assert!(read_head(&mut stream).await.contains(" 200 "));
        streams.push((stream, is_asked));
    }
    soon(port.server.ask_to_reconnect(Some(own), None)).await;
    for (mut stream, is_asked) in streams {
        stream.write_all(b"GET /echo HTTP/1.1\r\n\r\n").await.expect("it is open");
        assert_eq!(read_head(&mut stream).await.contains("connection: close"), is_asked);
    }
}
