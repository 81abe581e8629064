use std::fs;

use tempfile::NamedTempFile;

use super::*;

fn open(file: &NamedTempFile) -> io::Result<ChecksummedFile> {
    ChecksummedFile::new(Box::new(LockableFile::from(file.reopen()?)))
}

fn bytes(file: &NamedTempFile) -> Vec<u8> {
    fs::read(file).expect("the file is the test's")
}

fn change(file: &NamedTempFile, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = bytes(file);
    change(&mut bytes);
    fs::write(file, bytes).expect("the file is the test's");
}

/// Creates a file of five pages. Pages 2 to 4 are written.
fn populated_file() -> NamedTempFile {
    let file = NamedTempFile::new().expect("there is room for a file");
    let pages = open(&file).expect("nothing is read");
    assert_eq!(pages.len().expect("it is known"), 0);
    pages.set_len(5 * PAGE_BYTES as u64).expect("there is room");
    pages.write(0, b"first").expect("there is room");
    pages.write(2 * PAGE_BYTES as u64, &[7; 3 * PAGE_BYTES]).expect("there is room");
    pages.sync_data().expect("it is synced");
    file
}

fn header(pages: &ChecksummedFile) -> [u8; 5] {
    let mut out = [0; 5];
    pages.read(0, &mut out).expect("it is in memory");
    out
}

#[test]
fn written_data_is_read_back() {
    let pages = open(&populated_file()).expect("it is whole");
    assert_eq!(pages.len().expect("it is known"), 5 * PAGE_BYTES as u64);
    assert_eq!(header(&pages), *b"first");
    let mut out = vec![0; 2 * PAGE_BYTES];
    pages.read(3 * PAGE_BYTES as u64, &mut out).expect("it is whole");
    assert!(out.iter().all(|byte| *byte == 7));
}

#[test]
fn a_bit_flip_anywhere_in_a_page_is_detected() {
    let page = usize::try_from(frame_offset(3)).expect("it is small");
    for at in [0, 1, PAGE_BYTES / 2, PAGE_BYTES - 1, PAGE_BYTES, FRAME_BYTES - 1] {
        let file = populated_file();
        change(&file, |bytes| bytes[page + at] ^= 1);
        let pages = open(&file).expect("the header is whole");
        let mut out = vec![0; PAGE_BYTES];
        let error = pages.read(3 * PAGE_BYTES as u64, &mut out).expect_err("it is damaged");
        assert!(matches!(error, BackendError::Io(error) if error.kind() == ErrorKind::InvalidData));
        pages.read(2 * PAGE_BYTES as u64, &mut out).expect("the previous page is valid");
    }
}

#[test]
fn a_page_at_the_wrong_offset_is_corruption() {
    let file = populated_file();
    let from = frame_offset(2) as usize;
    let to = frame_offset(3) as usize;
    change(&file, |bytes| bytes.copy_within(from..from + FRAME_BYTES, to));
    let pages = open(&file).expect("the header is whole");
    let mut out = vec![0; PAGE_BYTES];
    assert!(pages.read(3 * PAGE_BYTES as u64, &mut out).is_err());
}

#[test]
fn a_torn_header_is_ignored() {
    let file = populated_file();
    let before = bytes(&file);
    let pages = open(&file).expect("it is whole");
    pages.write(0, b"other").expect("there is room");
    pages.write(0, b"third").expect("there is room");
    let after = bytes(&file);
    let changed: Vec<usize> = (0..after.len()).filter(|at| before[*at] != after[*at]).collect();
    assert_eq!(header(&open(&file).expect("it is whole")), *b"third");
    for persisted in [&changed[..1], &changed[1..], &changed[changed.len() / 2..]] {
        let mut torn = before.clone();
        persisted.iter().for_each(|at| torn[*at] = after[*at]);
        change(&file, |bytes| *bytes = torn);
        assert_eq!(header(&open(&file).expect("one header is valid")), *b"first");
    }
}

#[test]
fn a_file_without_a_valid_header_is_corrupt() {
    let file = populated_file();
    change(&file, |bytes| {
        bytes[..HEADERS_BYTES as usize].iter_mut().for_each(|byte| *byte = byte.wrapping_add(1));
    });
    assert!(open(&file).is_err());
    change(&file, |bytes| bytes.truncate(100));
    assert!(open(&file).is_err());
}
