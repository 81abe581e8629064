//! Tests of the encoding of a Raft log as keys and values.

use super::*;

#[test]
fn all_values_round_trip() {
    let written = Entry {
        kind: EntryKind::ConfChange,
        term: Term(u64::MAX),
        index: Index(7),
        data: Bytes::from_static(b"data"),
    };
    let bytes = encode_entry(&written);
    assert_eq!(parse_entry(Index(7), &bytes), Some(written));
    assert_eq!(parse_term(&bytes), Some(Term(u64::MAX)));
    for vote in [None, Some(NodeId(9))] {
        let written = HardState { term: Term(3), vote, commit: Index(4) };
        assert_eq!(parse_hard_state(&encode_hard_state(written)), Some(written));
    }
    let written = Identity { node: NodeId(1), cluster: ClusterId(2) };
    assert_eq!(parse_identity(&encode_identity(written)), Some(written));
    let conf_state = ConfState {
        voters: vec![NodeId(1), NodeId(2)],
        learners: vec![],
        voters_outgoing: vec![NodeId(3)],
        learners_next: vec![NodeId(4), NodeId(5)],
        auto_leave: true,
    };
    let position = Position { term: Term(6), index: Index(7) };
    let written = Marker { position, conf_state };
    assert_eq!(
        parse_marker(&encode_marker(LogGeneration(8), &written)),
        Some((LogGeneration(8), written))
    );
    assert_eq!(
        parse_key(&entry_key(LogGeneration(1), Index(2))),
        Some((LogGeneration(1), Index(2)))
    );
}

#[test]
fn entry_keys_sort_by_generation_and_index_after_all_metadata() {
    let keys = [(1, 5), (1, 256), (1, u64::MAX), (2, 0)];
    let keys = keys.map(|(generation, index)| entry_key(LogGeneration(generation), Index(index)));
    assert!(keys.is_sorted());
    assert!(
        [GROUP_COUNT_KEY, HARD_STATE_KEY, IDENTITY_KEY, MARKER_KEY]
            .iter()
            .all(|metadata_key| *metadata_key < &keys[0][..])
    );
    assert!(
        [GROUP_COUNT_KEY, HARD_STATE_KEY, IDENTITY_KEY, MARKER_KEY]
            .iter()
            .all(|metadata_key| parse_key(metadata_key).is_none())
    );
}

#[test]
fn truncated_values_are_rejected() {
    let encoded = encode_marker(LogGeneration(1), &Marker::default());
    for end in 0..encoded.len() {
        assert_eq!(parse_marker(&encoded[..end]), None);
    }
    assert_eq!(parse_marker(&[&encoded[..], &[0]].concat()), None);
    // A list whose length exceeds the data.
    let mut oversized = encoded;
    oversized[24] = 0xff;
    assert_eq!(parse_marker(&oversized), None);
    assert_eq!(parse_entry(Index(1), &[3, 0, 0, 0, 0, 0, 0, 0, 1]), None, "invalid kind");
    assert_eq!(parse_entry(Index(1), &[0, 0, 0]), None);
}
