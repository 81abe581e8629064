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
    let entry = b"\x02\x18";
    let hard_state = b"\x03\x18";
    let marker = b"\x05\x08";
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
    let date = b"\x17\x0d290101000000Z";
    let long_serial = b"\x30\x07\x30\x05\x02\x83\xff\xff\xff";
    assert!(!accepts("revocations", &[&[&head[..], date, long_serial].concat()]));
}

#[test]
fn no_flipped_bit_near_the_end_of_an_sst_file_causes_a_large_allocation() {
    // The table of contents, with the number of sections, is in these bytes.
    for distance in 0..=255 {
        accepts("lsm-files", &[&[0, distance, 0, 0x80]]);
    }
    assert!(accepts("lsm-files", &[&[0]]));
}

#[test]
fn a_bogus_number_of_sections_in_a_manifest_causes_no_large_allocation() {
    let trailer = [&b"SFA!\x01"[..], &[0; 33]].concat();
    assert!(!accepts("lsm-manifests", &[&[b"TOC!\xff\xff\xff\x00", &trailer[..]].concat()]));
}

#[test]
fn an_image_whose_sequence_numbers_would_overflow_is_rejected() {
    for (base, is_valid) in [(1, true), (u64::MAX - 1, false), (u64::MAX, false)] {
        let header = [&[0], &u64::to_le_bytes(base)[..]].concat();
        assert_eq!(accepts("lsm-images", &[&header, &[1]]), is_valid);
    }
}

#[test]
fn a_bogus_length_in_a_rollback_plan_causes_no_large_allocation() {
    assert!(!accepts("rollback-plans", &[&[0xff; 16]]));
}

#[test]
fn an_image_with_the_same_file_twice_is_corrupt_rather_than_a_disk_failure() {
    assert!(!accepts("lsm-images", &[&[0; 9], &[1], &[0; 9]]));
}
