use super::{AuthToken, Decoder, Encoder, ResponseStatus};

fn ok() -> ResponseStatus {
    ResponseStatus { code: Some(0), ..ResponseStatus::default() }
}

#[test]
fn a_repeated_header_is_replaced_by_its_index() {
    let mut encoder = Encoder::new("127.0.0.1:2379".to_owned());
    let mut sizes = Vec::new();
    for path in ["/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Put"] {
        let mut block = Vec::new();
        encoder.encode(path, &mut block);
        sizes.push(block.len());
    }
    assert!(sizes[0] > 60, "{sizes:?}");
    assert_eq!(sizes[1], 6 + 2 + "/etcdserverpb.KV/Range".len());
    assert_eq!(sizes[2], 7);
}

/// Encodes the next request, and decodes it as a server would. Returns the header values, and the
/// size of the block.
fn received(encoder: &mut Encoder, server: &mut Decoder, path: &'static str) -> (String, usize) {
    let mut block = Vec::new();
    encoder.encode(path, &mut block);
    let headers = server.0.decode(&block).expect("the block is valid");
    let values: Vec<_> = headers.iter().map(|(_, value)| String::from_utf8_lossy(value)).collect();
    (values.join(" "), block.len())
}

#[test]
fn indices_stay_correct_as_the_dynamic_table_grows() {
    let mut encoder = Encoder::new("host".to_owned());
    let mut server = Decoder::default();
    for path in ["/a", "/b", "/a", "/c", "/b"] {
        let expected = format!("POST http host {path} application/grpc etcdd-load trailers");
        assert_eq!(received(&mut encoder, &mut server, path).0, expected);
    }
}

#[test]
fn a_token_is_sent_once_and_then_replaced_by_its_index() {
    let mut encoder = Encoder::new("host".to_owned());
    let mut server = Decoder::default();
    let (others, _) = received(&mut encoder, &mut server, "/a");
    for token in ["xyzzy.12", "plugh.345"] {
        encoder.set_token(AuthToken(token.to_owned()));
        assert!(!format!("{encoder:?}").contains(token));
        for size in [7 + b"\x40\x05token\x08".len() + token.len(), 8] {
            let expected = (format!("{others} {token}"), size);
            assert_eq!(received(&mut encoder, &mut server, "/a"), expected);
        }
    }
}

#[test]
fn literal_and_indexed_trailers_are_decoded() {
    let mut decoder = Decoder::default();
    let literal = b"\x40\x0bgrpc-status\x010\x40\x0cgrpc-message\x00";
    assert_eq!(decoder.decode(literal), Some(ok()));
    assert_eq!(decoder.decode(&[0x80 | 63, 0x80 | 62]), Some(ok()));
    // An indexed name with a literal value. The entry is not stored.
    let failed = decoder.decode(b"\x0f\x30\x0214\x0f\x2f\x0bis%20gone%4");
    let expected = ResponseStatus { code: Some(14), message: "is gone%4".to_owned(), http: None };
    assert_eq!(failed, Some(expected));
}

#[test]
fn http_statuses_other_than_200_are_reported() {
    let mut decoder = Decoder::default();
    assert_eq!(decoder.decode(&[0x88]), Some(ResponseStatus::default()));
    let http = |block: &[u8]| Decoder::default().decode(block).and_then(|status| status.http);
    assert_eq!(http(&[0x8d]).as_deref(), Some("HTTP status 404"));
    assert_eq!(http(b"\x48\x03503").as_deref(), Some("HTTP status 503"));
}

#[test]
fn a_truncated_block_is_rejected() {
    let whole = b"\x40\x0bgrpc-status\x010";
    for len in 1..whole.len() {
        assert_eq!(Decoder::default().decode(&whole[..len]), None, "{len}");
    }
    assert_eq!(Decoder::default().decode(&[0x80 | 62]), None);
}
