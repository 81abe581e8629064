use std::convert::Infallible;

use futures_util::stream;

use super::*;

/// Returns a body that yields `text` in chunks of `bytes` bytes.
fn chunked_body(text: &[u8], bytes: usize) -> axum::body::Body {
    let chunks: Vec<_> = text
        .chunks(bytes)
        .map(|chunk| Ok::<_, Infallible>(Bytes::copy_from_slice(chunk)))
        .collect();
    axum::body::Body::from_stream(stream::iter(chunks))
}

async fn objects(text: &str, bytes: usize) -> Vec<String> {
    let mut objects =
        JsonObjectReader::new(chunked_body(text.as_bytes(), bytes), 100, &Arc::default());
    let mut found = Vec::new();
    while let Some(object) = objects.next().await.expect("no object is too long") {
        found.push(str::from_utf8(&object).expect("it is text").trim().to_owned());
    }
    found
}

#[tokio::test]
async fn objects_are_split_across_any_chunk_boundaries() {
    let all = [r#"{"a":[{},{"b":"}\"]"}]}"#, "{}", r#"{"c":"\\"}"#, "{rest"];
    let text = format!("\n {} {}\n{}{} ", all[0], all[1], all[2], all[3]);
    for bytes in 1..=text.len() {
        assert_eq!(objects(&text, bytes).await, all, "{bytes}");
    }
    for nothing in ["", " \n"] {
        assert_eq!(objects(nothing, 1).await, [""; 0]);
    }
}

#[tokio::test]
async fn an_oversized_object_is_rejected() {
    let endless = format!("{{\"a\":\"{}", "x".repeat(1_000));
    let mut objects =
        JsonObjectReader::new(chunked_body(endless.as_bytes(), 10), 100, &Arc::default());
    let status = objects.next().await.expect_err("it is too long");
    assert_eq!(status.code(), Code::ResourceExhausted);
    assert!(objects.text.len() <= 110, "the rest is not stored");
}

#[tokio::test]
async fn messages_are_split_across_any_chunk_boundaries() {
    let all = [&b"one"[..], b"", b"and two"];
    let text = all.map(frame_message).concat();
    for bytes in 1..=text.len() {
        let body = Response::new(GrpcBody::from(chunked_body(&text, bytes)));
        let mut messages = GrpcMessageReader::new(body);
        for expected in all {
            let message = messages.next().await.expect("there is one more");
            assert_eq!(message.expect("the call succeeds"), expected);
        }
        assert!(messages.next().await.is_none());
    }
}

#[tokio::test]
async fn an_error_status_ends_the_stream() {
    let refused = Status::not_found("why").into_http::<GrpcBody>();
    let mut messages = GrpcMessageReader::new(refused);
    let status = messages.next().await.expect("there is a status").expect_err("it is an error");
    assert_eq!((status.code(), status.message()), (Code::NotFound, "why"));
    assert!(messages.next().await.is_none());
}

#[tokio::test]
async fn an_oversized_watch_response_is_rejected_before_it_is_buffered() {
    let prefix = grpc::buffer_with_prefix(WATCH_MESSAGE_BYTES_MAX + 1, 0).expect("gRPC allows it");
    let body = Response::new(GrpcBody::from(chunked_body(&prefix, 2)));
    let mut messages = GrpcMessageReader::for_method(Method::WatchWatch, body);
    let status = messages.next().await.and_then(Result::err).expect("it is refused");
    assert_eq!(status.code(), Code::ResourceExhausted);
    assert!(messages.next().await.is_none());
}
