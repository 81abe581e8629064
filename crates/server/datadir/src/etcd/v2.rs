//! Follows the keys of the v2 API through a log of etcd, to find out whether any are left.
//!
//! The conditions of requests are not all evaluated. If a key may exist, it counts as existing, so
//! a conversion never drops one.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use prost::Message;
use units::{Entry, EntryKind, Index};

use crate::Error;

/// The directory of the store that has the keys of clients.
const TOP: &[u8] = b"/1/";

/// The time of expiry of a key without a TTL.
const NEVER: i64 = i64::MAX;

/// A request of the v2 API. etcd 3.4 and 3.5 also publish names and versions with them.
#[derive(Clone, Message)]
pub(super) struct V2Request {
    #[prost(string, tag = "2")]
    pub(super) method: String,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) path: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) value: Bytes,
    #[prost(bool, tag = "5")]
    is_directory: bool,
    #[prost(bytes = "bytes", tag = "6")]
    prev_value: Bytes,
    #[prost(uint64, tag = "7")]
    prev_index: u64,
    #[prost(bool, optional, tag = "8")]
    prev_exist: Option<bool>,
    #[prost(int64, tag = "9")]
    expiry_ns: i64,
    #[prost(bool, tag = "12")]
    is_recursive: bool,
    #[prost(int64, tag = "15")]
    time_ns: i64,
    #[prost(bool, optional, tag = "17")]
    refresh: Option<bool>,
}

/// The keys that may exist, by their paths in the store.
#[derive(Default)]
pub(super) struct V2Keys(BTreeMap<Vec<u8>, V2Key>);

struct V2Key {
    /// `None` if it is not known.
    value: Option<Bytes>,
    /// The latest time at which the key expires.
    expiry_ns: i64,
}

impl V2Request {
    /// The request in an entry, if it has one. Commands have no field 2.
    pub(super) fn of(entry: &Entry) -> Option<Self> {
        let request =
            (entry.kind == EntryKind::Normal).then(|| Self::decode(entry.data.clone()))?;
        request.ok().filter(|request| !request.method.is_empty())
    }

    fn is_unconditional(&self) -> bool {
        self.prev_value.is_empty()
            && self.prev_index == 0
            && self.prev_exist.is_none()
            && self.refresh != Some(true)
    }
}

impl V2Keys {
    /// Adds a key of a `.snap` file, in which a key without a TTL expires in the year 1.
    pub(super) fn add(&mut self, path: &str, value: &str, expiry: &str) {
        let expiry = expiry.parse::<jiff::Timestamp>().ok();
        let expiry_ns = expiry.and_then(|time| i64::try_from(time.as_nanosecond()).ok());
        let value = Some(Bytes::copy_from_slice(value.as_bytes()));
        self.0.insert(path.into(), V2Key { value, expiry_ns: expiry_ns.unwrap_or(NEVER) });
    }

    /// Takes the next entry into account. An entry after `commit` may be applied or be lost.
    pub(super) fn follow(&mut self, entry: &Entry, commit: Index) {
        let Some(request) = V2Request::of(entry) else { return };
        let is_of_client = request.path.starts_with(TOP) || request.path == TOP[..TOP.len() - 1];
        match request.method.as_str() {
            "PUT" | "POST" if is_of_client && !request.is_directory => self.put(request),
            _ if entry.index > commit => {}
            // etcd refuses to delete the top directory.
            "DELETE" if request.path.len() > TOP.len() => self.delete(&request),
            "SYNC" => self.0.retain(|_, key| key.expiry_ns > request.time_ns),
            _ => {}
        }
    }

    /// Fails if a key may exist.
    pub(super) fn check_none(&self, log: &Path) -> Result<(), Error> {
        let Some(path) = self.0.keys().next() else { return Ok(()) };
        Err(Error::DataDir(format!(
            "the member with the raft log in {} cannot be converted: it contains keys of the v2 \
             API, such as {:?}, which etcdd does not have; delete them with etcd, or move without \
             them by etcdutl snapshot save --data-dir and etcdutl snapshot restore",
            log.display(),
            String::from_utf8_lossy(path.get(TOP.len() - 1..).unwrap_or(path))
        )))
    }

    fn put(&mut self, request: V2Request) {
        let mut path = request.path.to_vec();
        let mut expiry_ns = if request.expiry_ns == 0 { NEVER } else { request.expiry_ns };
        let is_certain = request.method == "PUT" && request.is_unconditional();
        if request.method == "POST" {
            // The store names such a key by a counter. One path stands for all in a directory.
            path.push(b'/');
        }
        let mut value = Some(request.value);
        if let Some(former) = self.0.get(&path).filter(|_| !is_certain) {
            (value, expiry_ns) = (None, expiry_ns.max(former.expiry_ns));
        }
        self.0.insert(path, V2Key { value, expiry_ns });
    }

    fn delete(&mut self, request: &V2Request) {
        let path = &request.path[..];
        let has_value = |key: &V2Key| key.value.as_ref() == Some(&request.prev_value);
        if request.is_unconditional() && request.is_recursive {
            let below = [path, b"/"].concat();
            self.0.retain(|other, _| other != path && !other.starts_with(&below));
        } else if request.prev_index == 0
            && (request.prev_value.is_empty() || self.0.get(path).is_some_and(has_value))
        {
            self.0.remove(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use units::Term;

    use super::*;

    fn request(method: &str, path: &'static str) -> V2Request {
        let (method, path) = (method.to_owned(), path.into());
        V2Request { method, path, value: "v".into(), ..V2Request::default() }
    }

    /// Whether keys are left after these requests, of which the first two are committed.
    fn are_left(mut keys: V2Keys, requests: &[&V2Request]) -> bool {
        for (index, request) in (1..).map(Index).zip(requests) {
            let data = request.encode_to_vec().into();
            keys.follow(&Entry { kind: EntryKind::Normal, term: Term(2), index, data }, Index(2));
        }
        keys.check_none(Path::new("wal")).is_err()
    }

    #[test]
    fn only_keys_that_may_exist_prevent_a_conversion() {
        let (put, delete) = (request("PUT", "/1/a/b"), request("DELETE", "/1/a/b"));
        let (post, parent) = (request("POST", "/1/a"), request("DELETE", "/1/a"));
        let tree = V2Request { is_recursive: true, ..parent.clone() };
        let top = V2Request { is_recursive: true, ..request("DELETE", "/1") };
        let compared =
            |value: &'static str| V2Request { prev_value: value.into(), ..delete.clone() };
        let leased = V2Request { expiry_ns: 10, ..put.clone() };
        let sync = |time_ns| V2Request { time_ns, ..request("SYNC", "") };
        let cases: [(&[&V2Request], bool); 12] = [
            (&[&request("PUT", "/0/version")], false),
            (&[&put], true),
            (&[&put, &delete], false),
            (&[&put, &put, &delete], true),
            (&[&put, &parent], true),
            (&[&put, &top], true),
            (&[&post, &parent], true),
            (&[&post, &tree], false),
            (&[&put, &compared("v")], false),
            (&[&put, &compared("w")], true),
            (&[&leased, &sync(9)], true),
            (&[&leased, &sync(10)], false),
        ];
        for (requests, expected) in cases {
            assert_eq!(are_left(V2Keys::default(), requests), expected, "{requests:?}");
        }
        for (expiry, expected) in [("0001-01-01T00:00:00Z", true), ("1970-01-01T00:00:01Z", false)]
        {
            let mut keys = V2Keys::default();
            keys.add("/1/a/b", "v", expiry);
            assert_eq!(are_left(keys, &[&sync(2_000_000_000)]), expected, "{expiry}");
        }
    }
}
