//! The console's key browser API calls: `tree`, `sizes`, `usage` and `object`.
//!
//! A listing shows one level under a prefix, like a directory. It reads a few keys, and then skips
//! past the last sub-prefix that it found. So its cost depends on the number of entries listed, not
//! on the number of keys under them. Unlike `etcdctl du`, these calls are paginated, and read only
//! the ranges that the user may read.

use std::time::{Duration, Instant};

use bytes::Bytes;
use client::{Client, Code, Error, Get};
use futures_util::future::try_join_all;
use port::offload_if_large;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use services::Status;
use tools::inspect::describe_object;

use crate::json::{ConsoleError, decode, decode_optional, encode};
use crate::ranges::{KeyInterval, KeySet};

/// The default and maximum number of entries per page. A screen shows fewer than a hundred.
const ENTRIES_DEFAULT: usize = 200;
const ENTRIES_MAX: usize = 1_000;

/// A listing returns a partial page once this much time has passed since its first read.
const LISTING_TIME_MAX: Duration = Duration::from_secs(1);

/// A page also ends when its names reach this size, because a single key can be a megabyte long.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// The thresholds for a slow read. etcd counts every key in the range on each read, which takes a
/// second for ten million keys. After a read that reaches both thresholds, a listing reads only
/// narrow ranges around its current position.
const SLOW_READ_KEYS: i64 = 200_000;
const SLOW_READ_TIME: Duration = Duration::from_millis(20);

/// The maximum narrowing depth. At depth `n`, a read covers only the keys that share about `n`
/// bytes after the listed prefix with the current position. Widening the range again can cost one
/// empty read per byte.
const NARROWING_DEPTH_MAX: usize = 24;

/// The smallest `limit` that a listing puts in a range request. This many keys cost little more
/// than one, and often cover several small prefixes.
const READ_KEYS_MIN: usize = 16;

/// The maximum number of entries in a `sizes` call. Each costs one request to the cluster.
const SIZES_MAX: usize = 100;

/// How many entries are measured concurrently. More would delay other clients.
const MEASURE_CONCURRENCY: usize = 8;

/// How many keys are sampled to estimate a range's size on etcd. At etcd's default request limit,
/// they total at most 24 MiB.
const SAMPLE_KEYS: i64 = 16;

/// Requests one page of the listing of `prefix`, starting at the key `from`. `within` is the set of
/// keys that the user may read.
#[derive(Deserialize)]
pub(crate) struct TreeRequest {
    #[serde(deserialize_with = "decode")]
    prefix: Bytes,
    #[serde(default, deserialize_with = "decode_optional")]
    from: Option<Bytes>,
    limit: Option<usize>,
    separator: Option<char>,
    #[serde(default)]
    within: KeySet,
}

#[derive(Deserialize)]
pub(crate) struct SizesRequest {
    entries: Vec<TreeEntry>,
    #[serde(default)]
    within: KeySet,
}

#[derive(Deserialize)]
pub(crate) struct ObjectRequest {
    #[serde(deserialize_with = "decode")]
    key: Bytes,
    revision: Option<String>,
}

/// An entry in a listing: a single key, or all keys under a prefix.
#[derive(Debug, Deserialize, PartialEq)]
struct TreeEntry {
    #[serde(deserialize_with = "decode")]
    name: Bytes,
    is_prefix: bool,
}

#[derive(Default)]
struct TreePage {
    revision: i64,
    entries: Vec<TreeEntry>,
    /// The key at which the next page starts.
    next: Option<Bytes>,
}

#[derive(Default, Serialize)]
struct EntrySize {
    keys: u64,
    bytes: u64,
    estimated: bool,
    object: Option<String>,
}

pub(crate) async fn tree(client: &Client, request: TreeRequest) -> Result<Value, ConsoleError> {
    let page = list(client, &request).await?;
    let entries: Vec<Value> =
        page.entries.iter().map(|entry| entry.add_to_json(json!({}))).collect();
    Ok(json!({
        "revision": page.revision.to_string(),
        "entries": entries,
        "next": page.next.as_deref().map(encode),
    }))
}

pub(crate) async fn sizes(client: &Client, request: SizesRequest) -> Result<Value, ConsoleError> {
    if request.entries.len() > SIZES_MAX {
        let text = format!("console: a call measures at most {SIZES_MAX} entries");
        return Err(Status::invalid_argument(text).into());
    }
    let sizes = measure_all(client, &request.entries, &request.within).await?;
    Ok(json!({"sizes": sizes}))
}

/// Returns one page of a listing with the size of each entry, and the combined size of all keys
/// after that page.
pub(crate) async fn usage(client: &Client, request: TreeRequest) -> Result<Value, ConsoleError> {
    let page = list(client, &request).await?;
    let sizes = measure_all(client, &page.entries, &request.within).await?;
    let mut unlisted = None;
    if let Some(start) = page.next {
        let range = KeyInterval { start, ..KeyInterval::prefix(request.prefix) };
        let size = measure_ranges(client, request.within.clip(&range)).await?;
        unlisted = (size.keys > 0).then_some(size);
    }
    let total = sizes.iter().chain(&unlisted).fold(EntrySize::default(), EntrySize::plus);
    let entries = page.entries.iter().zip(&sizes);
    let entries: Vec<Value> = entries.map(|(entry, size)| entry.add_to_json(json!(size))).collect();
    Ok(json!({"total": total, "entries": entries, "rest": unlisted}))
}

/// Decodes a key's value as a Kubernetes object, and returns its description and YAML.
pub(crate) async fn object(client: &Client, request: ObjectRequest) -> Result<Value, ConsoleError> {
    let revision = request.revision.as_deref().unwrap_or("0").parse::<i64>();
    let revision = revision.map_err(|_| Status::invalid_argument("console: invalid revision"))?;
    let record = client.get(Get::new(request.key).revision(revision)).await?.kvs.pop();
    let value = record.ok_or_else(|| Status::not_found("console: the key does not exist"))?.value;
    let result = offload_if_large(value.len(), move || {
        Ok(json!({"description": describe_object(&value), "yaml": objects::to_yaml(&value)}))
    });
    Ok(result.await?)
}

impl TreeEntry {
    /// Returns the entry that contains `key`, in the listing of a prefix that is `prefix_bytes`
    /// long.
    fn for_key(key: &[u8], prefix_bytes: usize, separator: u8) -> Self {
        // A leading separator does not end a level, so the first level of `/a/b` is `/a/`.
        let end = (prefix_bytes + 1..key.len()).find(|at| key[*at] == separator);
        // Copy the name, because a slice would keep the whole response in memory.
        let name = Bytes::copy_from_slice(end.map_or(key, |end| &key[..=end]));
        Self { name, is_prefix: end.is_some() }
    }

    fn range(&self) -> KeyInterval {
        let name = self.name.clone();
        if self.is_prefix { KeyInterval::prefix(name) } else { KeyInterval::single_key(name) }
    }

    fn add_to_json(&self, mut object: Value) -> Value {
        object["name"] = encode(&self.name).into();
        object["is_prefix"] = self.is_prefix.into();
        object
    }
}

impl EntrySize {
    fn plus(self, other: &Self) -> Self {
        Self {
            keys: self.keys + other.keys,
            bytes: self.bytes + other.bytes,
            estimated: self.estimated || other.estimated,
            ..self
        }
    }
}

/// Reads one page of the listing.
async fn list(client: &Client, request: &TreeRequest) -> Result<TreePage, ConsoleError> {
    let separator = u8::try_from(request.separator.unwrap_or('/')).ok().filter(u8::is_ascii);
    let separator =
        separator.ok_or_else(|| Status::invalid_argument("console: the separator is not ASCII"))?;
    let limit = request.limit.unwrap_or(ENTRIES_DEFAULT).clamp(1, ENTRIES_MAX);
    let mut remaining = KeyInterval::prefix(request.prefix.clone());
    remaining.start = request.from.clone().unwrap_or_default().max(request.prefix.clone());
    let mut page = TreePage::default();
    let mut read_limit = limit + 1;
    let mut name_bytes = 0;
    let mut narrowing_depth = 0;
    let mut first_response_at: Option<Instant> = None;
    loop {
        let Some(range) = request.within.clip(&remaining).into_iter().next() else {
            return Ok(page);
        };
        if first_response_at.is_some_and(|time| time.elapsed() > LISTING_TIME_MAX) {
            return Ok(TreePage { next: Some(remaining.start), ..page });
        }
        narrowing_depth =
            range.start.len().saturating_sub(request.prefix.len()).min(narrowing_depth);
        let range = if narrowing_depth > 0 {
            range.narrowed(request.prefix.len() + narrowing_depth)
        } else {
            range
        };
        let get = Get::new(range.keys()).keys_only().limit(i64::try_from(read_limit).unwrap_or(1));
        let sent_at = Instant::now();
        let response = client.get(get).await?;
        let is_slow = response.count >= SLOW_READ_KEYS && sent_at.elapsed() >= SLOW_READ_TIME;
        first_response_at = first_response_at.or_else(|| Some(Instant::now()));
        page.revision = response.header.unwrap_or_default().revision;
        let entries_before = page.entries.len();
        for record in &response.kvs {
            if record.key < remaining.start {
                continue;
            }
            if page.entries.len() == limit || name_bytes > PAGE_BYTES_MAX {
                return Ok(TreePage { next: Some(remaining.start), ..page });
            }
            let entry = TreeEntry::for_key(&record.key, request.prefix.len(), separator);
            remaining.start = entry.range().end.expect(
                "an entry is a single key or ends with an ASCII separator, so its range is bounded",
            );
            name_bytes += entry.name.len();
            page.entries.push(entry);
        }
        if !response.more {
            let Some(end) = range.end else { return Ok(page) };
            remaining.start = end.max(remaining.start);
        }
        let new_entries = page.entries.len() - entries_before;
        // Narrow the range after a slow read, and widen it again after an empty one. Depth 0 means
        // the whole range.
        narrowing_depth = match (narrowing_depth, new_entries) {
            _ if is_slow => NARROWING_DEPTH_MAX,
            (0, _) => 0,
            (_, 0) => narrowing_depth - 1,
            _ => narrowing_depth + 1,
        };
        // Scale the next read to the number of new entries, so that few keys are read from inside a
        // large prefix.
        read_limit = (2 * new_entries).max(READ_KEYS_MIN).min(limit + 1);
    }
}

async fn measure_all(
    client: &Client,
    entries: &[TreeEntry],
    within: &KeySet,
) -> Result<Vec<EntrySize>, Error> {
    let mut sizes = Vec::with_capacity(entries.len());
    for batch in entries.chunks(MEASURE_CONCURRENCY) {
        let batch: Vec<_> = batch.iter().map(|entry| measure(client, entry, within)).collect();
        sizes.extend(try_join_all(batch).await?);
    }
    Ok(sizes)
}

async fn measure(client: &Client, entry: &TreeEntry, within: &KeySet) -> Result<EntrySize, Error> {
    let ranges = within.clip(&entry.range());
    if entry.is_prefix || ranges.is_empty() {
        return measure_ranges(client, ranges).await;
    }
    let record = client.get(Get::new(entry.name.clone())).await?.kvs.pop();
    Ok(record.map_or_else(EntrySize::default, |record| EntrySize {
        keys: 1,
        bytes: (record.key.len() + record.value.len()) as u64,
        estimated: false,
        object: describe_object(&record.value),
    }))
}

async fn measure_ranges(client: &Client, ranges: Vec<KeyInterval>) -> Result<EntrySize, Error> {
    let mut sum = EntrySize::default();
    for range in ranges {
        let size = match client.usage(range.keys(), 0).await {
            Ok(usage) => EntrySize {
                keys: usage.keys,
                bytes: usage.bytes,
                estimated: usage.estimated,
                object: None,
            },
            Err(Error::Refused { code: Code::Unimplemented, .. }) => {
                estimate_size(client, &range).await?
            }
            Err(error) => return Err(error),
        };
        sum = sum.plus(&size);
    }
    Ok(sum)
}

/// Estimates a range's size from its key count and first keys, for etcd, which has no usage call.
async fn estimate_size(client: &Client, range: &KeyInterval) -> Result<EntrySize, Error> {
    let response = client.get(Get::new(range.keys()).limit(SAMPLE_KEYS)).await?;
    let sampled_bytes: usize =
        response.kvs.iter().map(|record| record.key.len() + record.value.len()).sum();
    let keys = response.count.unsigned_abs();
    let bytes = (sampled_bytes as u64).saturating_mul(keys) / response.kvs.len().max(1) as u64;
    Ok(EntrySize { keys, bytes, estimated: response.more, object: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_belongs_to_the_entry_up_to_its_next_separator() {
        for (key, prefix, name, is_prefix) in [
            ("/a/b", "", "/a/", true),
            ("/a/b", "/a/", "/a/b", false),
            ("/a/", "/a/", "/a/", false),
            ("/a/b/", "/a/", "/a/b/", true),
            ("/abc/d/e", "/a", "/abc/", true),
        ] {
            let entry = TreeEntry::for_key(key.as_bytes(), prefix.len(), b'/');
            assert_eq!(entry, TreeEntry { name: name.into(), is_prefix }, "{key} below {prefix}");
        }
    }
}
