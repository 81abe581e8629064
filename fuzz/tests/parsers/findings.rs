//! Regression tests for inputs that libFuzzer has found, each minimized to its cause.

use fuzz::{Target, join};

/// `u64::MAX`, encoded as a varint.
const HIGHEST: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";

fn accepts(target: &str, sections: &[&[u8]]) -> bool {
    Target::named(target).expect("the target exists").check(&join(sections))
}

#[test]
fn a_wal_with_index_u64_max_is_rejected() {
    // Each record ends with the protobuf tag of its index field, and the value is appended below.
    let (entry, hard_state, marker) = (b"\x02\x18", b"\x03\x18", b"\x05\x08");
    for records in [[entry, entry], [marker, hard_state]] {
        for (index, is_valid) in [(&[1][..], true), (HIGHEST, false)] {
            let [first, second] = records.map(|record| [record, index].concat());
            assert_eq!(accepts("wal", &[b"\x04", b"\x01", b"\x05", &first, &second]), is_valid);
        }
    }
}

#[test]
fn a_bogus_length_in_a_revocation_list_causes_no_large_allocation() {
    let head = b"\x30\x26\x30\x24\x02\x01\x01\x30\x05\x06\x03\x2b\x65\x70\x30\x00";
    let (date, long_serial) = (b"\x17\x0d290101000000Z", b"\x30\x07\x30\x05\x02\x83\xff\xff\xff");
    assert!(!accepts("revocations", &[&[&head[..], date, long_serial].concat()]));
}
