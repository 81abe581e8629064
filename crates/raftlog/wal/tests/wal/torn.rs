//! Tests that the WAL repairs torn writes, and reports other damage as corruption.

use std::ops::Range;
use std::path::PathBuf;

use raftlog::Fault;
use units::Entry;

use super::test_env::{
    WalTestEnv, append_and_sync, append_entries, entry, frame_offsets, hard_state, read_all_entries,
};

const SEGMENT_BYTES: u64 = 16_384;

/// A log in one segment, with its entries and the offsets of its frames.
struct WrittenLog {
    env: WalTestEnv,
    path: PathBuf,
    image: Vec<u8>,
    entries: Vec<Entry>,
    frame_offsets: Vec<usize>,
}

/// The result of opening a log.
enum OpenOutcome {
    Intact(Vec<Entry>),
    Repaired(Vec<Entry>),
    Rejected { offset: usize },
}

/// Writes groups of entries with data of the given lengths, with or without a hard state in every
/// group.
fn write_log(groups: &[&[usize]], hard_state_mode: HardStateMode) -> WrittenLog {
    let env = WalTestEnv::new(1, SEGMENT_BYTES);
    let mut log = env.create().expect("creates").log;
    let mut entries: Vec<Entry> = Vec::new();
    for group in groups {
        let begin = entries.len();
        for length in *group {
            entries.push(entry(1, entries.len() as u64 + 1, *length));
        }
        let hard_state =
            (hard_state_mode == HardStateMode::InEveryGroup).then(|| hard_state(1, begin as u64));
        append_and_sync(&mut *log, &entries[begin..], hard_state);
    }
    drop(log);
    let path = env.segments().pop().expect("there is a segment");
    let image = env.bytes(&path);
    let frame_offsets = frame_offsets(&image);
    WrittenLog { env, path, image, entries, frame_offsets }
}

#[derive(Clone, Copy, PartialEq)]
enum HardStateMode {
    InEveryGroup,
    Omitted,
}

impl WrittenLog {
    /// Replaces the segment's content with `image`, and opens the log.
    fn open_with(&self, image: &[u8]) -> OpenOutcome {
        self.env.overwrite_file(&self.path, image);
        match self.env.open() {
            Ok(opened) if opened.repaired.is_none() => {
                OpenOutcome::Intact(read_all_entries(&*opened.log.reader()))
            }
            Ok(opened) => OpenOutcome::Repaired(read_all_entries(&*opened.log.reader())),
            Err(Fault::Corrupt { file, offset, what }) => {
                assert_eq!(file, self.path.display().to_string());
                assert!(what.contains("replace this member"), "{what}");
                OpenOutcome::Rejected { offset: usize::try_from(offset).expect("fits in usize") }
            }
            Err(other) => panic!("{other}"),
        }
    }

    /// Returns a copy of the segment's content in which a byte range is zeroed.
    fn with_zeroed(&self, zeroed: Range<usize>) -> Vec<u8> {
        let mut image = self.image.clone();
        image[zeroed].fill(0);
        image
    }

    /// Returns the byte range of the frame that is `before_last` frames before the last one.
    fn frame_from_end(&self, before_last: usize) -> Range<usize> {
        let last = self.frame_offsets.len() - 2 - before_last;
        self.frame_offsets[last]..self.frame_offsets[last + 1]
    }
}

#[test]
fn a_file_truncated_anywhere_in_the_last_record_is_repaired() {
    let log = write_log(&[&[30, 30], &[700]], HardStateMode::Omitted);
    let last = log.frame_from_end(0);
    for cut in last.clone() {
        match log.open_with(&log.image[..cut]) {
            OpenOutcome::Intact(surviving) if cut == last.start => {
                assert_eq!(surviving, log.entries[..2])
            }
            OpenOutcome::Repaired(surviving) if cut > last.start => {
                assert_eq!(surviving, log.entries[..2])
            }
            _ => panic!("cut at {cut} of {last:?}"),
        }
    }
    match log.open_with(&log.image[..last.end]) {
        OpenOutcome::Intact(surviving) => assert_eq!(surviving, log.entries),
        _ => panic!("an intact log was repaired or rejected"),
    }
}

#[test]
fn a_last_record_within_one_sector_counts_as_torn_only_if_it_is_all_zeros() {
    let log = write_log(&[&[30, 30], &[40]], HardStateMode::Omitted);
    let last = log.frame_from_end(0);
    assert_eq!(last.start / 512, (last.end - 1) / 512, "the record lies in one sector");
    for begin in last.clone() {
        match log.open_with(&log.with_zeroed(begin..last.end)) {
            OpenOutcome::Intact(surviving) if begin == last.start => {
                assert_eq!(surviving, log.entries[..2])
            }
            // A length field that lost its upper bytes, followed by a record of zeros.
            OpenOutcome::Repaired(surviving) if begin <= last.start + 8 => {
                assert_eq!(surviving, log.entries[..2], "zeros from {begin} on");
            }
            OpenOutcome::Rejected { offset } if begin > last.start => {
                assert_eq!(offset, last.start)
            }
            // Only padding is missing.
            OpenOutcome::Intact(surviving) if begin > last.start + 8 => {
                assert_eq!(surviving, log.entries)
            }
            _ => panic!("zeros from {begin} of {last:?} on"),
        }
    }
}

#[test]
fn the_last_group_is_truncated_at_a_missing_sector() {
    let log = write_log(&[&[30, 30], &[100, 700, 20, 600, 90, 2000]], HardStateMode::InEveryGroup);
    let group = log.frame_from_end(6).start..log.frame_from_end(0).end;
    for sector in group.start / 512..=(group.end - 1) / 512 {
        let missing = (sector * 512).max(group.start)..((sector + 1) * 512).min(group.end);
        match log.open_with(&log.with_zeroed(missing.clone())) {
            // The group's last sector may contain only bytes of the hard state.
            OpenOutcome::Repaired(surviving) | OpenOutcome::Intact(surviving) => {
                assert!(surviving.len() >= 2, "zeroing {missing:?} lost a synced entry");
                assert_eq!(surviving, log.entries[..surviving.len()], "zeroed {missing:?}");
                let complete_frames =
                    log.frame_offsets.iter().filter(|end| **end <= missing.start).count();
                assert!(
                    surviving.len() + 6 >= complete_frames,
                    "zeroing {missing:?} lost complete records"
                );
            }
            OpenOutcome::Rejected { offset } => panic!("zeroed {missing:?}, fault at {offset}"),
        }
        // A repaired log accepts appends.
        let mut reopened = log.env.open().expect("opens again");
        assert_eq!(reopened.repaired, None, "the log is repaired only once");
        let last = reopened.last.index.0;
        append_and_sync(&mut *reopened.log, &[entry(2, last + 1, 50)], None);
        drop(reopened);
        assert_eq!(log.env.open().expect("opens").last.index.0, last + 1);
    }
}

#[test]
fn a_missing_sector_in_a_synced_group_is_corruption() {
    let log = write_log(&[&[30], &[1500, 700], &[600], &[20], &[30]], HardStateMode::InEveryGroup);
    let synced = log.frame_offsets[3]..log.frame_from_end(3).start;
    for sector in synced.start / 512..synced.end / 512 {
        let missing = (sector * 512).max(synced.start)..(sector + 1) * 512;
        match log.open_with(&log.with_zeroed(missing.clone())) {
            OpenOutcome::Rejected { offset } => {
                assert!(offset <= missing.start, "{offset} {missing:?}")
            }
            _ => panic!("zeroing {missing:?} was not reported as corruption"),
        }
    }
}

#[test]
fn every_flipped_bit_before_the_last_group_is_detected() {
    let log = write_log(&[&[5], &[0, 17], &[40, 3]], HardStateMode::InEveryGroup);
    let last_group = log.frame_from_end(2).start;
    for at in 0..log.frame_from_end(0).end {
        for bit in 0..8 {
            let mut image = log.image.clone();
            image[at] ^= 1 << bit;
            match log.open_with(&image) {
                // The bit has no meaning, for example in padding.
                OpenOutcome::Intact(surviving) if surviving == log.entries => {}
                // The fault may be at a later frame: if the changed record is no longer parsed as
                // an entry, only a later record shows that an entry is missing.
                OpenOutcome::Rejected { offset } => {
                    assert!(log.frame_offsets.contains(&offset), "{offset}")
                }
                OpenOutcome::Intact(surviving) | OpenOutcome::Repaired(surviving) => {
                    assert!(at >= last_group, "byte {at} bit {bit}: lost synced entries");
                    assert_eq!(surviving, log.entries[..surviving.len()]);
                    assert!(surviving.len() >= 3, "byte {at} bit {bit}: lost synced entries");
                }
            }
        }
    }
}

#[test]
fn a_torn_segment_is_saved_as_a_broken_file() {
    let log = write_log(&[&[30], &[700]], HardStateMode::Omitted);
    let last = log.frame_from_end(0);
    let torn = &log.image[..last.end - 100];
    log.env.overwrite_file(&log.path, torn);
    let opened = log.env.open().expect("opens");
    let message = opened.repaired.expect("the log was repaired");
    let offset = format!("offset {}", last.start);
    assert!(message.contains(&offset) && message.contains(".broken"), "{message}");
    let broken = PathBuf::from(format!("{}.broken", log.path.display()));
    assert_eq!(log.env.bytes(&broken), torn);
    let surviving = log.env.bytes(&log.path);
    assert_eq!(surviving.len() as u64, SEGMENT_BYTES, "the segment is allocated again");
    assert!(
        surviving[last.start..].iter().all(|byte| *byte == 0),
        "only zeros follow the last record"
    );
}

#[test]
fn a_torn_write_before_the_last_segment_is_corruption() {
    let env = WalTestEnv::new(1, 512);
    append_entries(&mut *env.create().expect("creates").log, 3, 600);
    let segments = env.segments();
    assert_eq!(segments.len(), 3);
    for path in &segments[..2] {
        let image = env.bytes(path);
        env.overwrite_file(path, &image[..image.len() - 40]);
        assert!(matches!(env.open(), Err(Fault::Corrupt { .. })));
        let offsets = frame_offsets(&image);
        env.overwrite_file(path, &image[..offsets[offsets.len() - 3]]);
        assert!(matches!(env.open(), Err(Fault::Corrupt { .. })), "whole records are missing");
        env.overwrite_file(path, &image);
    }
    env.open().expect("opens with the original segments");
}
