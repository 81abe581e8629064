//! Round trips, damaged files, and fuzzing of the reader with fixed seeds.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write},
    os::unix::fs::FileExt,
};

use bytes::Bytes;
use fastrand::Rng;
use tempfile::NamedTempFile;

use crate::{
    digest::{DigestCheck, Hasher},
    format::{BRANCH, FREELIST, LEAF, MetaPage, PageHeader},
    *,
};

const PAGE: usize = 4096;

type Model = BTreeMap<Bytes, BTreeMap<Bytes, Bytes>>;

fn fill(model: &Model, writer: &mut BoltWriter<impl Write>) -> io::Result<()> {
    for (name, records) in model {
        writer.bucket(name)?;
        records.iter().try_for_each(|(key, value)| writer.put(key, value))?;
    }
    Ok(())
}

fn image(model: &Model) -> Vec<u8> {
    let mut writer = BoltWriter::new(Vec::new());
    fill(model, &mut writer).unwrap();
    let (pages, head) = writer.finish().unwrap();
    [head.pages(), pages].concat()
}

fn file(bytes: &[u8]) -> NamedTempFile {
    let mut file = NamedTempFile::new().unwrap();
    file.write_all(bytes).unwrap();
    file
}

fn load(reader: &BoltReader) -> Result<Model, Error> {
    let mut model = Model::new();
    for name in reader.buckets()? {
        let records = reader.records(&name)?.collect::<Result<Vec<_>, _>>()?;
        assert!(records.is_sorted_by(|a, b| a.0 < b.0));
        assert_eq!(reader.last(&name)?.as_ref(), records.last());
        for (key, value) in records.iter().step_by(17) {
            assert_eq!(reader.get(&name, key)?.as_ref(), Some(value));
        }
        model.insert(name, records.into_iter().collect());
    }
    Ok(model)
}

fn read(bytes: &[u8]) -> Result<Model, Error> {
    let reader = BoltReader::open(file(bytes).path())?;
    reader.check()?;
    load(&reader)
}

#[track_caller]
fn assert_rejected(bytes: &[u8], expected: &str) {
    let file = file(bytes);
    let error = BoltReader::open(file.path()).and_then(|reader| reader.check()).unwrap_err();
    assert!(error.to_string().starts_with(&format!("{:?}: {expected}", file.path())), "{error}");
}

/// Returns a model with one bucket, `key`, whose records all have the same size.
fn uniform(count: usize, key_bytes: usize, value_bytes: usize) -> Model {
    let record = |n| (format!("{n:0key_bytes$}").into(), vec![7; value_bytes].into());
    Model::from([("key".into(), (0..count).map(record).collect())])
}

fn headers(image: &[u8]) -> Vec<PageHeader> {
    let at = |page: u64| image.chunks(PAGE).nth(page as usize).map(PageHeader::decode);
    std::iter::successors(at(2), |header| at(header.page + header.pages())).collect()
}

fn patched(image: &[u8], offset: usize, bytes: &[u8]) -> Vec<u8> {
    let mut image = image.to_vec();
    image[offset..offset + bytes.len()].copy_from_slice(bytes);
    image
}

#[test]
fn random_buckets_are_read_as_they_were_written() {
    fn bytes(rng: &mut Rng, length_min: usize, bits: u32) -> Bytes {
        let length_max = 1 << rng.u32(..=bits);
        let mut bytes = vec![0; rng.usize(length_min..=length_max)];
        rng.fill(&mut bytes);
        bytes.into()
    }
    for seed in 0..30 {
        let rng = &mut Rng::with_seed(seed);
        let mut model = Model::new();
        for _ in 0..seed {
            let count = rng.choice([0, 1, 5, 100]).unwrap();
            let bits = rng.u32(..=15);
            let records = (0..count).map(|_| (bytes(rng, 1, bits), bytes(rng, 0, bits))).collect();
            model.insert(bytes(rng, 1, 12), records);
        }
        assert!(read(&image(&model)).unwrap() == model, "seed {seed}");
    }
}

#[test]
fn write_file_produces_the_same_bytes_as_the_streaming_writer() {
    let model = uniform(500, 8, 100);
    let file = file(&[1; 100 * PAGE]);
    let head = write_file(file.as_file(), |writer| fill(&model, writer)).unwrap();
    assert!(fs::read(file.path()).unwrap() == image(&model));
    let reader = BoltReader::open(file.path()).unwrap();
    assert_eq!([head.size(), reader.size()], [image(&model).len() as u64; 2]);
    for absent in ["0", "00000100x", "z"] {
        assert_eq!(reader.get(b"key", absent.as_bytes()).unwrap(), None);
        assert_eq!(reader.records(absent.as_bytes()).unwrap().count(), 0);
    }
}

#[test]
fn pages_are_well_filled_with_values_of_any_size() {
    for value_bytes in (1000..10_000).step_by(173) {
        let size = image(&uniform(300, 17, value_bytes)).len();
        assert!(size < 300 * value_bytes * 5 / 4, "{size} bytes for values of {value_bytes}");
    }
}

#[test]
fn every_branch_has_two_children() {
    for count in 5..150 {
        let mut branches = headers(&image(&uniform(count, 1000, 0)));
        branches.retain(|header| header.kind == BRANCH);
        assert!(branches.iter().map(|header| header.count).min() >= Some(2), "{count} records");
    }
}

#[test]
fn the_writer_rejects_invalid_keys_and_reports_a_full_disk() {
    let mut writer = BoltWriter::new(io::sink());
    assert!(writer.put(b"b", b"").is_err());
    writer.bucket(b"b").unwrap();
    writer.put(b"b", b"").unwrap();
    for key in [&b""[..], b"a", b"b", &[b'z'; 32769]] {
        assert_eq!(writer.put(key, b"").unwrap_err().kind(), io::ErrorKind::InvalidInput);
        assert_eq!(writer.bucket(key).unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
    let full = fill(&uniform(100, 8, 1000), &mut BoltWriter::new(&mut [0; PAGE][..]));
    assert_eq!(full.unwrap_err().kind(), io::ErrorKind::WriteZero);
}

#[test]
fn each_kind_of_unusable_file_has_its_own_error() {
    let good = image(&uniform(12, 8, 900));
    let in_both = |offset, byte| patched(&patched(&good, offset, &[byte]), PAGE + offset, &[byte]);
    assert_rejected(b"", "the file is empty");
    assert_rejected(b"text", "not a bbolt database");
    assert_rejected(&[b'x'; 5 * PAGE], "not a bbolt database");
    assert_rejected(&in_both(20, 3), "page 0 has version 3");
    assert_rejected(&in_both(32, 99), "page 0 is damaged: its checksum");
    assert_rejected(&good[..40], "the file is truncated at page 0");
    assert_rejected(&good[..3 * PAGE + 1], "the file is truncated at page 3");
    assert!(read(&[&good[..], b"trailer"].concat()).is_ok());
}

#[test]
fn damage_is_reported_with_its_page() {
    // Pages 2 to 4 are leaves with four records each, 5 is their branch, and 6 is the bucket tree.
    let good = image(&uniform(12, 8, 900));
    for (page, offset, byte, expected) in [
        (3, 0, 9, "page 3 is damaged: its header has the number 9"),
        (3, 8, 4, "page 3 is damaged: its kind"),
        (3, 10, 0, "page 3 is damaged: it has no elements"),
        (3, 10, 3, "page 3 is damaged: the key of element 0"),
        (3, 12, 1, "page 4 is damaged: it is used twice"),
        (3, 15, 1, "page 3 is damaged: its 16777216 overflow pages"),
        (3, 16, 1, "not a database of etcd: page 3"),
        (3, 79, 1, "page 3 is damaged: element 3 ends"),
        (3, 80, b'9', "page 3 is damaged: its keys are not in ascending order"),
        (3, 80, b' ', "page 3 is damaged: its keys exceed"),
        (5, 24, 5, "page 5 is damaged: its keys exceed"),
        (5, 24, 7, "page 5 is damaged: it points to page 7"),
        (6, 16, 0, "page 6 is damaged: \"key\" is not a bucket"),
    ] {
        assert_rejected(&patched(&good, page * PAGE + offset, &[byte]), expected);
    }
    let mut cycle = Vec::new();
    PageHeader { page: 5, kind: BRANCH, count: 1, overflow: 0 }.encode(&mut cycle);
    cycle.extend([16, 0, 0, 0, 1, 0, 0, 0, 5]);
    assert_rejected(&patched(&good, 5 * PAGE, &cycle), "page 5 is damaged: it belongs to a cycle");
}

/// Builds a file with two transactions, as bbolt would. The first has no buckets. The second has
/// the buckets of `model`, and a freelist with the page `free`.
fn two_transactions(page_bytes: u32, model: &Model, free: u64) -> Vec<u8> {
    let meta = |transaction, root, freelist| {
        MetaPage { page_bytes, root, freelist, pages: 5, transaction }.encode()
    };
    let mut empty = Vec::new();
    let mut list = Vec::new();
    PageHeader { page: 3, kind: LEAF, count: 0, overflow: 0 }.encode(&mut empty);
    PageHeader { page: 4, kind: FREELIST, count: 1, overflow: 0 }.encode(&mut list);
    list.extend(free.to_le_bytes());
    let root = image(model).split_off(FileHead::BYTES);
    let mut pages = [meta(8, 3, u64::MAX), meta(9, 2, 4), root, empty, list];
    pages.iter_mut().for_each(|page| page.resize(page_bytes as usize, 0));
    pages.concat()
}

#[test]
fn the_newest_valid_meta_page_is_used_with_any_page_size() {
    let model = uniform(3, 8, 8);
    for page_bytes in [1024, 4096, 65536] {
        let good = two_transactions(page_bytes, &model, 3);
        assert_eq!(read(&good).unwrap(), model);
        assert_eq!(read(&patched(&good, 0, &[0; 80])).unwrap(), model);
        assert_eq!(read(&patched(&good, page_bytes as usize + 40, &[1])).unwrap(), Model::new());
        assert_rejected(&two_transactions(page_bytes, &model, 2), "page 2 is damaged: it is used");
    }
}

#[test]
fn fuzzed_files_are_rejected_or_consistent() {
    let mut deep = uniform(30, 900, 600);
    deep.insert("inline".into(), [("a".into(), "b".into())].into());
    for good in [image(&deep), two_transactions(4096, &uniform(3, 2, 2), 3)] {
        let file = file(&good);
        let nodes = headers(&good);
        let mut rejected = 0;
        for seed in 0..4000 {
            let mut rng = Rng::with_seed(seed);
            file.as_file().write_all_at(&good, 0).unwrap();
            for _ in 0..rng.u8(1..4) {
                let page = rng.choice(&nodes).unwrap().page;
                let offset = page * PAGE as u64 + rng.u64(..144);
                let byte = [0, 0xff, rng.u8(..24), rng.u8(..)][rng.usize(..4)];
                file.as_file().write_all_at(&[byte; 2][rng.usize(..2)..], offset).unwrap();
            }
            let reader = BoltReader::open(file.path()).unwrap();
            match (reader.check(), load(&reader)) {
                (Ok(()), loaded) => assert!(loaded.is_ok(), "seed {seed}: {loaded:?}"),
                (Err(error), _) => {
                    assert!(error.to_string().contains(" page "), "seed {seed}: {error}");
                    rejected += 1;
                }
            }
        }
        assert!((1000..4000).contains(&rejected), "{rejected} files were rejected");
    }
}

#[test]
fn the_digest_covers_the_database() {
    assert_eq!(Hasher::new().finish()[..4], [0xe3, 0xb0, 0xc4, 0x42]);
    let database = image(&uniform(100, 8, 3000));
    let mut hasher = Hasher::new();
    hasher.update(&database);
    let sum = hasher.finish();
    let snapshot = [&database[..], &sum].concat();
    let verify = |bytes: &[u8]| digest::verify(file(bytes).path()).unwrap();
    assert_eq!(verify(&snapshot), DigestCheck::Matches);
    assert_eq!(verify(&database), DigestCheck::Missing);
    let damaged = verify(&patched(&snapshot, database.len() - 1, &[1]));
    assert!(matches!(damaged, DigestCheck::Differs { stored, .. } if stored == sum));
}
