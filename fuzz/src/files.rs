//! Fuzz targets for file formats: etcd's WAL, bbolt databases, backup manifests, maps from
//! revisions to times, and the LSM engine's redo records.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use backup::Manifest;
use fastrand::Rng;
use raftlog::Opened;
use raftlog_wal::Wal;
use raftlog_wal::files::{Files, SimulatedDisk};
use recovery::times::{RevisionTimes, TimeMap, TimeSample};
use serde_json::json;
use tempfile::NamedTempFile;
use units::{Entry, Index};

use crate::input::{join, number, pick, pick_word, split};
use crate::protobuf::{delimited, numbers};

/// The WAL record types.
const METADATA: u8 = 1;
const ENTRY: u8 = 2;
const STATE: u8 = 3;
const CHECKSUM: u8 = 4;
const MARKER: u8 = 5;
/// A pseudo record type for raw bytes that are written without a frame.
const UNFRAMED: u8 = 0;
/// The segment size is small, because the WAL preallocates its last segment.
const SEGMENT_BYTES: u64 = 512;

/// The page size that `bolt` writes.
const PAGE_BYTES: usize = 4096;
/// Twice the number of pages in the largest generated database.
const PAGES_MAX: usize = 32;

/// Generates a WAL. Each section is the type and data of one record, and a checksum record starts a
/// new segment.
pub(crate) fn log(random: &mut Rng) -> Vec<u8> {
    let record = |kind, fields: &[u64]| [vec![kind], numbers(fields)].concat();
    let head = [vec![CHECKSUM], record(METADATA, &[1, 2])];
    let mut term = 1;
    let mut index = number(random);
    let mut records = head.to_vec();
    records.extend([record(MARKER, &[index, term]), record(STATE, &[term, 1, index])]);
    for _ in 0..random.u8(..12) {
        match random.u8(..8) {
            0 => records.extend(head.clone()),
            1 => records
                .push([record(MARKER, &[index, term]), delimited(3, numbers(&[1, 2]))].concat()),
            2 => records.push(record(STATE, &[term, 1, index])),
            _ => {
                term += random.u64(..2);
                index = index.wrapping_add(1);
                records.push([record(ENTRY, &[0, term, index]), delimited(4, "data")].concat());
            }
        }
    }
    records.extend(random.bool().then(|| vec![UNFRAMED, 16, 0, 0, 0, 0, 0, 0, 0, 8, ENTRY]));
    join(&records)
}

/// Checks that a WAL that opens can be read, and has the same contents when it is reopened.
pub(crate) fn check_log(input: &[u8]) -> bool {
    let disk = SimulatedDisk::new(0);
    let directory = Path::new("/wal");
    disk.create_dir(directory).expect("the disk has no faults");
    for (sequence, bytes) in segments(input).iter().enumerate() {
        // The indexes in the file names are chosen so that no segment counts as trimmed.
        let first = if sequence == 0 { 0 } else { u64::MAX };
        let file = disk.create(&directory.join(format!("{sequence:016x}-{first:016x}.wal")));
        file.and_then(|file| file.write_at(bytes, 0)).expect("the disk has no faults");
    }
    let salvaged = Wal::salvage(Arc::new(disk.clone()), directory, Index(0));
    let salvaged = salvaged.expect("the disk has no faults").entries;
    assert!(salvaged.is_sorted_by(|one, next| one.index.next() == next.index), "{salvaged:?}");
    let open = || Wal::open(Arc::new(disk.clone()), directory, SEGMENT_BYTES);
    let contents = |opened: Opened| (entries_of(&opened), opened.hard_state, opened.marker);
    let Ok(first) = open().map(contents) else { return false };
    let again = open().expect("a log that was opened can be opened again");
    assert_eq!(again.repaired, None);
    assert_eq!(contents(again), first);
    true
}

/// Encodes the records of an input as WAL segments, with correct lengths and checksums.
fn segments(input: &[u8]) -> Vec<Vec<u8>> {
    let mut segments = Vec::<Vec<u8>>::new();
    let mut checksum = 0;
    for (kind, data) in split(input).into_iter().filter_map(<[u8]>::split_first) {
        segments.extend((*kind == CHECKSUM || segments.is_empty()).then(Vec::new));
        let segment = segments.last_mut().expect("there is a segment");
        if *kind == UNFRAMED {
            segment.extend(data);
            continue;
        }
        checksum = crc32c::crc32c_append(checksum, data);
        let record = [numbers(&[(*kind).into(), checksum.into()]), delimited(3, data)].concat();
        let padding = record.len().wrapping_neg() % 8;
        let mut length = (record.len() as u64).to_le_bytes();
        length[7] = if padding == 0 { 0 } else { 0x80 | padding as u8 };
        segment.extend([&length[..], &record, &vec![0; padding]].concat());
    }
    segments
}

fn entries_of(opened: &Opened) -> Vec<Entry> {
    let reader = opened.log.reader();
    let (first, last) = reader.bounds();
    let read = |index| reader.read(index, index, usize::MAX).expect("the log contains the entry");
    (first.0..=last.0).map(Index).flat_map(read).collect()
}

/// Generates a bbolt database. Each section is one page without its trailing zeros.
pub(crate) fn database(random: &mut Rng) -> Vec<u8> {
    let mut writer = bolt::BoltWriter::new(Vec::new());
    for bucket in ["key", "meta"] {
        writer.bucket(bucket.as_bytes()).expect("the names ascend");
        for key in 0..random.u8(..5) {
            let value = vec![0; pick(random, &[0, 1, 2, 8, 8, 4100])];
            writer.put(&[key], &value).expect("the keys ascend");
        }
    }
    let (body, head) = writer.finish().expect("a vector grows");
    let mut file = [head.pages(), body].concat();
    if random.bool() {
        add_freelist(&mut file);
    }
    let used = |page: &[u8]| page.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    join(&file.chunks(PAGE_BYTES).map(|page| &page[..used(page)]).collect::<Vec<_>>())
}

/// Appends a freelist with one free page, and that page. etcd can write a freelist, but our `bolt`
/// writer cannot.
fn add_freelist(file: &mut Vec<u8>) {
    const KIND_AND_COUNT: u64 = 0x1_0010;
    let length = file.len();
    let page = (file.len() / PAGE_BYTES) as u64;
    file.extend([page, KIND_AND_COUNT, page + 1].map(u64::to_le_bytes).concat());
    file.resize(length + 2 * PAGE_BYTES, 0);
    for meta in file.chunks_mut(PAGE_BYTES).take(2) {
        meta[48..64].copy_from_slice(&[page, page + 2].map(u64::to_le_bytes).concat());
    }
}

/// Checks that a database that passes its consistency check can be read by scans and by lookups.
pub(crate) fn check_database(input: &[u8]) -> bool {
    let mut file = NamedTempFile::new().expect("a temporary file can be created");
    for (number, section) in split(input).into_iter().take(PAGES_MAX).enumerate() {
        let mut page = [0; PAGE_BYTES];
        let length = section.len().min(PAGE_BYTES);
        page[..length].copy_from_slice(&section[..length]);
        if number < 2 {
            // The checksum of a meta page is FNV-1a.
            let step =
                |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
            let checksum = page[16..72].iter().fold(0xcbf2_9ce4_8422_2325, step);
            page[72..80].copy_from_slice(&checksum.to_le_bytes());
        }
        file.write_all(&page).expect("a temporary file can be written");
    }
    let Ok(reader) = bolt::BoltReader::open(file.path()) else { return false };
    let is_valid = reader.check().is_ok();
    let read = compare_reads(&reader);
    assert!(!is_valid || read.is_ok(), "{read:?}");
    is_valid
}

/// Checks that point lookups return the same records as a scan.
fn compare_reads(reader: &bolt::BoltReader) -> Result<(), bolt::Error> {
    for bucket in reader.buckets()? {
        let last = reader.last(&bucket)?;
        let records = reader.records(&bucket)?.collect::<Result<Vec<_>, _>>()?;
        assert!(records.is_sorted_by(|one, next| one.0 < next.0));
        assert_eq!(last.as_ref(), records.last());
        for (key, value) in records {
            assert_eq!(reader.get(&bucket, &key)?, Some(value));
        }
    }
    Ok(())
}

/// Generates a backup manifest, with or without the envelope that contains its checksum.
pub(crate) fn manifest(random: &mut Rng) -> Vec<u8> {
    let time = pick_word(random, "2030-01-02T03:04:05.678Z 1969-12-31T23:59:59.9999+01:00");
    let fields = json!({
        "number": number(random),
        "kind": pick_word(random, "changes first due v2_changed limits_changed"),
        "time": time,
        "oldest_revision": 1,
        "revision": number(random).cast_signed(),
        "compact_revision": -1,
        "hash": random.bool().then_some(7),
        "file": "1.db",
        "bytes": number(random),
        "sha256": "00",
        "chain": {
            "first": number(random), "began": time, "snapshot_bytes": 1, "changes_bytes": 2,
        },
        "origin": { "cluster_id": "1f", "raft_index": 3, "auth": [true, 4], "v2_index": 5 },
        "sample": { "key": [97], "sha256": "00" },
    });
    match random.bool() {
        true => fields.to_string().into(),
        false => backup::fuzzing::encode(&serde_json::from_value(fields).expect("it is valid")),
    }
}

/// Checks that a manifest round-trips.
pub(crate) fn check_manifest(input: &[u8]) -> bool {
    let read =
        backup::fuzzing::decode(input).or_else(|_| serde_json::from_slice::<Manifest>(input));
    let Ok(manifest) = read else { return false };
    let again = backup::fuzzing::decode(&backup::fuzzing::encode(&manifest));
    assert_eq!(again.map(|again| again.to_json()).ok(), Some(manifest.to_json()));
    true
}

pub(crate) fn time_map(random: &mut Rng) -> Vec<u8> {
    let samples = (0..random.i64(1..20)).map(|at| TimeSample::new(random.i64(at..at + 8), at / 2));
    TimeMap::from_iter(samples).as_bytes().to_vec()
}

/// Checks that a time map round-trips, and that lookups return only revisions that it contains.
pub(crate) fn check_time_map(input: &[u8]) -> bool {
    let map = TimeMap::decode(input);
    assert_eq!(TimeMap::decode(map.as_bytes()), map);
    let times = RevisionTimes::new(&map);
    for probe in 0..30 {
        for revision in
            [map.revision_at(probe), map.revision_by_current_clock(probe)].into_iter().flatten()
        {
            assert!(map.samples().any(|sample| sample.revision == revision));
        }
        assert!(times.second_of(probe).is_none_or(|at| map.samples().any(|it| it.second == at)));
    }
    !input.is_empty() && map.as_bytes() == input
}

/// Generates the payload of a redo record. The checksum is omitted, because it would reject every
/// mutation.
pub(crate) fn redo_record(random: &mut Rng) -> Vec<u8> {
    let changes = (0..random.u8(1..5)).flat_map(|_| {
        let key = vec![random.u8(..); random.usize(1..20)];
        let value = random.bool().then(|| vec![b'v'; random.usize(..20)]);
        backend_lsm::fuzzing::encode_change(&key, value.as_deref())
    });
    changes.collect()
}

/// Checks that a valid payload re-encodes to the same bytes.
pub(crate) fn check_redo_record(input: &[u8]) -> bool {
    let again = backend_lsm::fuzzing::reencode_changes(input);
    again.inspect(|again| assert_eq!(again, input)).is_some()
}
