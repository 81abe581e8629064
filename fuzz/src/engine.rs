//! Fuzz targets for the snapshots between members, and for the `lsm` engine's manifest and files.

use std::io::{Cursor, Write};
use std::iter;
use std::sync::LazyLock;

use backend::{Fault, Records};
use backend_lsm::fuzzing::{
    Record, TABLE, count_manifest_entries, encode_change, install_image, write_file,
};
use bytes::{Buf, Bytes};
use fastrand::Rng;
use hosting::SnapshotDecoder;
use tempfile::TempDir;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::input::{join, number, pick, several, split};

/// The tags of an image's chunks.
const FILE: u8 = 0;
const DATA: u8 = 1;
const CHANGES: u8 = 2;

/// The size of a file's entry in a manifest.
const MANIFEST_ENTRY_BYTES: usize = 33;

/// An uncompressed and a compressed SST file, each with several blocks, and their records.
static FILES: LazyLock<[(Vec<u8>, Vec<Record>); 2]> = LazyLock::new(|| {
    [u8::MAX, 0].map(|highest_byte| {
        let mut random = Rng::with_seed(1);
        let mut value =
            || Vec::from_iter(iter::repeat_with(|| random.u8(..=highest_byte)).take(1_100));
        let records = Vec::from_iter((0..24).map(|key| (vec![key], value())));
        (write_file(temp_dir().path(), &records), records)
    })
});

/// Generates snapshot content. Each section is the records of a block, and the last is their count.
pub(crate) fn snapshot(random: &mut Rng) -> Vec<u8> {
    let mut count = 0_u64;
    let mut record = |random: &mut Rng| {
        count += 1;
        snapshot_record(&vec![b'k'; random.usize(..4)], &vec![b'v'; random.usize(..20)])
    };
    let mut sections = several(random, 3, |random| several(random, 3, &mut record).concat());
    sections.push(count.to_le_bytes().to_vec());
    join(&sections)
}

/// Checks that accepted content consists of exactly the decoded records, and that it is rejected
/// once it is truncated.
pub(crate) fn check_snapshot(input: &[u8]) -> bool {
    const MAGIC: &[u8] = b"etcddsn1";
    let read = |content: &[u8]| {
        let mut decoder = SnapshotDecoder::new(String::new(), content, &[TABLE]);
        iter::from_fn(|| decoder.next().transpose()).collect::<Result<Vec<_>, _>>().ok()
    };
    // Without the framing below, the input reaches the lengths and checksums.
    read(&[MAGIC, input].concat());
    let sections = split(input);
    let mut content = MAGIC.to_vec();
    let mut checksum = 0;
    let [blocks @ .., count] = &sections[..] else { return false };
    if count.len() != size_of::<u64>() || blocks.iter().any(|block| block.is_empty()) {
        return false;
    }
    for (length, body) in blocks.iter().map(|block| (block.len(), block)).chain([(0, count)]) {
        checksum = crc32c::crc32c_append(checksum, body);
        content.extend([&(length as u32).to_le_bytes(), &checksum.to_le_bytes(), *body].concat());
    }
    let Some(records) = read(&content) else { return false };
    assert_eq!((records.len() as u64).to_le_bytes(), **count);
    let encoded = records.iter().flat_map(|(_, key, value)| snapshot_record(key, value));
    assert_eq!(Vec::from_iter(encoded), blocks.concat());
    assert_eq!(read(&content[..xxh3_64(input) as usize % content.len()]), None);
    true
}

fn snapshot_record(key: &[u8], value: &[u8]) -> Vec<u8> {
    let [key_length, value_length] = [key, value].map(|bytes| (bytes.len() as u32).to_le_bytes());
    [&[TABLE.id], &key_length[..], &value_length, key, value].concat()
}

/// Generates a whole manifest, or only its list of files.
pub(crate) fn manifest(random: &mut Rng) -> Vec<u8> {
    let count = random.usize(..3);
    let files =
        [&[2, 0, 1, count as u8, 0, 0, 0], &*vec![7; count * MANIFEST_ENTRY_BYTES]].concat();
    if random.bool() { manifest_with(&files) } else { files }
}

/// Checks that a manifest lists no more files than its size allows.
pub(crate) fn check_manifest(input: &[u8]) -> bool {
    let count = count_manifest_entries(input).or(count_manifest_entries(&manifest_with(input)));
    count.inspect(|count| assert!(count * MANIFEST_ENTRY_BYTES <= input.len())).is_some()
}

fn manifest_with(files: &[u8]) -> Vec<u8> {
    let mut archive = sfa::Writer::from_writer(Cursor::new(Vec::new()));
    let sections: [(_, &[u8]); 4] =
        [("format_version", &[3]), ("tree_type", &[0]), ("tables", files), ("flush_id", &[1; 8])];
    for (name, bytes) in sections {
        archive.start(name).and_then(|()| archive.write_all(bytes)).expect("a vector grows");
    }
    archive.into_inner().expect("a vector grows").into_inner()
}

/// Generates a byte that selects one of [`FILES`], followed by damage to it. Three bytes are a
/// distance from the end of the file, and the bits to flip there. Two bytes cut off its end.
pub(crate) fn file_damage(random: &mut Rng) -> Vec<u8> {
    let flip = |random: &mut Rng| {
        // The index and the metadata are at the end.
        let distance_max = pick(random, &[256, 2_048, u16::MAX]);
        [&random.u16(..distance_max).to_le_bytes()[..], &[pick(random, &[0, 0, 1, 0x80])]].concat()
    };
    [vec![random.u8(..2)], several(random, 2, flip).concat()].concat()
}

/// Checks that a damaged SST file is either reported as corrupt, or returns the original records.
/// The checksums of its blocks are not fixed, because `lsm-tree` trusts a block that matches its
/// checksum.
pub(crate) fn check_file_damage(input: &[u8]) -> bool {
    let Some((choice, damage)) = input.split_first() else { return false };
    let (file, records) = &FILES[usize::from(choice % 2)];
    let mut file = file.clone();
    for change in damage.chunks(3) {
        let [low, high, ref bits @ ..] = *change else { continue };
        let position = file.len() - 1 - usize::from(u16::from_le_bytes([low, high])) % file.len();
        match bits {
            [bits] => file[position] ^= bits,
            _ => file.truncate(position),
        }
    }
    let chunks = vec![file_header(&file, 0), [&[DATA], &file[..]].concat().into()];
    install(chunks).inspect(|read| assert!(read == records, "the records differ")).is_some()
}

/// Generates the chunks of an image. Each section is one chunk, in a short form: a file's header
/// lacks its checksum, data is only a tag, and changes lack their framing.
pub(crate) fn image(random: &mut Rng) -> Vec<u8> {
    let mut sections = Vec::new();
    if random.bool() {
        sections.extend([[&[FILE], &number(random).to_le_bytes()[..]].concat(), vec![DATA]]);
    }
    let change = |random: &mut Rng| {
        encode_change(&[TABLE.id, random.u8(..40)], random.bool().then_some(b"value"))
    };
    let changes = |random: &mut Rng| [vec![CHANGES], several(random, 3, change).concat()].concat();
    sections.extend(several(random, 2, changes));
    join(&sections)
}

/// Checks that an accepted image can be read, and has its keys in order.
pub(crate) fn check_image(input: &[u8]) -> bool {
    let file = &FILES[1].0;
    let chunks = split(input).into_iter().map(|section| match section {
        [FILE, base @ ..] if base.len() == size_of::<u64>() => {
            file_header(file, { base }.get_u64_le())
        }
        [DATA] => [&[DATA], &file[..]].concat().into(),
        [CHANGES, changes @ ..] => {
            let length = changes.len() as u32;
            let checksum = xxh3_64(changes);
            [&[CHANGES], &length.to_le_bytes()[..], &checksum.to_le_bytes(), changes]
                .concat()
                .into()
        }
        raw => Bytes::copy_from_slice(raw),
    });
    let records = install(chunks.take(16).collect());
    records.inspect(|records| assert!(records.is_sorted_by(|one, next| one.0 < next.0))).is_some()
}

fn file_header(file: &[u8], base_seqno: u64) -> Bytes {
    let id = 0_u64;
    let checksum = xxh3_128(file);
    let length = file.len() as u64;
    let base_seqno = base_seqno.to_le_bytes();
    let length = length.to_le_bytes();
    [&[FILE], &id.to_le_bytes()[..], &checksum.to_le_bytes(), &base_seqno, &length].concat().into()
}

/// Returns the records of an image, or `None` if it is corrupt. A member treats any other fault as
/// a failure of its disk, so bad data must not cause one.
fn install(chunks: Vec<Bytes>) -> Option<Vec<Record>> {
    let result = install_image(temp_dir().path(), chunks);
    result.inspect_err(|fault| assert!(matches!(fault, Fault::Corrupt { .. }), "{fault}")).ok()
}

fn temp_dir() -> TempDir {
    TempDir::new().expect("a temporary directory can be created")
}
