//! Limits for tenants: quotas of prefixes, and limits of users.
//!
//! The calls are actions of `Maintenance.Downgrade`, like those of
//! [`MigrationAction`](crate::MigrationAction). Their argument and their answer are protobuf
//! messages in the field `version`, in hexadecimal. etcd and older releases of etcdd reject them
//! without an effect, with the text [`UNSUPPORTED`].
//!
//! A snapshot file has the limits in the [`BUCKET`], which etcd ignores. The usage of quotas is not
//! in the file, because it is counted when the file is loaded. So the bucket stays valid if a
//! backup adds changes of keys to the file.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use prost::{Message, Oneof};

use crate::etcdserverpb::DowngradeRequest;

/// The bucket of a snapshot file that has the limits. A file without limits lacks it.
pub const BUCKET: &str = "etcdd_limits";

/// The key of the only record in the [`BUCKET`]. Its value is [`LimitList::to_record`].
pub const RECORD_KEY: &[u8] = b"limits";

/// The text of the status with which a server that does not know limits rejects their calls.
pub const UNSUPPORTED: &str = "etcdserver: unknown method";

/// The most quotas of a cluster, and the most limits of users. With [`NAME_BYTES_MAX`], their list
/// fits into the 4 MiB that gRPC clients accept by default.
pub const LIMITS_MAX: usize = 1 << 10;

/// The longest prefix of a quota, and the longest name of a user with a limit. Both are part of a
/// key in the engine, and labels of metrics.
pub const NAME_BYTES_MAX: usize = 512;

/// An action of `Maintenance.Downgrade` about limits. The caller must have the role `root`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LimitAction {
    /// Asks for the [`LimitList`], by a linearizable read.
    List = 0x6e00,
    /// Makes a [`LimitChange`]. The answer is the [`LimitList`] after it.
    Change = 0x6e01,
}

impl LimitAction {
    /// The action with this number in `DowngradeRequest::action`.
    #[must_use]
    pub fn of(number: i32) -> Option<Self> {
        [Self::List, Self::Change].into_iter().find(|action| action.number() == number)
    }

    /// The number for `DowngradeRequest::action`.
    #[must_use]
    pub fn number(self) -> i32 {
        self as i32
    }

    /// Whether the action changes nothing.
    #[must_use]
    pub fn only_reads(self) -> bool {
        self == Self::List
    }
}

/// The quota of all keys that begin with a prefix, and their usage.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct PrefixQuota {
    /// The prefix. The empty one covers all keys.
    #[prost(bytes = "bytes", tag = "1")]
    pub prefix: Bytes,
    /// The limit of `bytes`; `None` for no limit.
    #[prost(uint64, optional, tag = "2")]
    pub bytes_max: Option<u64>,
    /// The limit of `keys`; `None` for no limit.
    #[prost(uint64, optional, tag = "3")]
    pub keys_max: Option<u64>,
    /// The total length of the live keys and their values.
    #[prost(uint64, tag = "4")]
    pub bytes: u64,
    /// The number of live keys.
    #[prost(uint64, tag = "5")]
    pub keys: u64,
    /// Only in the log: the revision at which the proposer has counted `bytes` and `keys`, or 0.
    #[prost(int64, tag = "6")]
    pub counted_at: i64,
}

impl PrefixQuota {
    /// A quota without usage.
    #[must_use]
    pub fn new(prefix: impl Into<Bytes>, bytes_max: Option<u64>, keys_max: Option<u64>) -> Self {
        Self { prefix: prefix.into(), bytes_max, keys_max, bytes: 0, keys: 0, counted_at: 0 }
    }
}

/// The limits of a user. Each member counts the requests and the watchers that it serves.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct UserLimit {
    /// The name of the user.
    #[prost(string, tag = "1")]
    pub user: String,
    /// The limit of calls in a second; `None` for no limit.
    #[prost(uint64, optional, tag = "2")]
    pub requests_per_second: Option<u64>,
    /// The limit of watchers; `None` for no limit.
    #[prost(uint64, optional, tag = "3")]
    pub watchers_max: Option<u64>,
}

impl UserLimit {
    /// The limits of this user.
    #[must_use]
    pub fn new(
        user: impl Into<String>,
        requests_per_second: Option<u64>,
        watchers_max: Option<u64>,
    ) -> Self {
        Self { user: user.into(), requests_per_second, watchers_max }
    }
}

/// All limits of a cluster.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct LimitList {
    /// The quotas, sorted by prefix.
    #[prost(message, repeated, tag = "1")]
    pub quotas: Vec<PrefixQuota>,
    /// The limits of users, sorted by name.
    #[prost(message, repeated, tag = "2")]
    pub users: Vec<UserLimit>,
}

impl LimitList {
    /// The request that asks for the list.
    #[must_use]
    pub fn request() -> DowngradeRequest {
        DowngradeRequest { action: LimitAction::List.number(), version: String::new() }
    }

    /// Parses `DowngradeResponse::version`.
    #[must_use]
    pub fn from_answer(text: &str) -> Option<Self> {
        Self::from_record(&from_hex(text)?)
    }

    /// The text for `DowngradeResponse::version`.
    #[must_use]
    pub fn to_answer(&self) -> String {
        to_hex(&self.encode_to_vec())
    }

    /// Parses the record of a snapshot file.
    #[must_use]
    pub fn from_record(value: &[u8]) -> Option<Self> {
        Self::decode(value).ok()
    }

    /// The value of the record in a snapshot file. It lacks the usage, so it changes only if a
    /// limit changes.
    #[must_use]
    pub fn to_record(&self) -> Vec<u8> {
        let unused = |quota: &PrefixQuota| PrefixQuota { bytes: 0, keys: 0, ..quota.clone() };
        let quotas = self.quotas.iter().map(unused).collect();
        Self { quotas, users: self.users.clone() }.encode_to_vec()
    }

    /// Whether there is no limit.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.quotas.is_empty() && self.users.is_empty()
    }
}

/// A change of the limits.
#[derive(Clone, PartialEq, Eq, Oneof)]
#[non_exhaustive]
pub enum LimitChange {
    /// Adds a quota, or replaces both limits of an existing one. Its usage is ignored.
    #[prost(message, tag = "1")]
    SetQuota(PrefixQuota),
    /// Removes the quota of this prefix.
    #[prost(bytes = "bytes", tag = "2")]
    DeleteQuota(Bytes),
    /// Adds or replaces the limits of a user.
    #[prost(message, tag = "3")]
    SetUserLimit(UserLimit),
    /// Removes the limits of this user.
    #[prost(string, tag = "4")]
    DeleteUserLimit(String),
}

impl LimitChange {
    /// The request that makes this change.
    #[must_use]
    pub fn request(&self) -> DowngradeRequest {
        DowngradeRequest { action: LimitAction::Change.number(), version: to_hex(&self.to_bytes()) }
    }

    /// Parses `DowngradeRequest::version`.
    #[must_use]
    pub fn from_argument(text: &str) -> Option<Self> {
        Self::from_bytes(&from_hex(text)?)
    }

    /// The encoding of the change. It is never empty.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        ChangeMessage { change: Some(self.clone()) }.encode_to_vec()
    }

    /// Parses the result of [`to_bytes`](Self::to_bytes).
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        ChangeMessage::decode(bytes).ok()?.change
    }

    /// Whether the prefix or the name has at most [`NAME_BYTES_MAX`] bytes, and the name is not
    /// empty.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        match self {
            Self::SetQuota(PrefixQuota { prefix, .. }) | Self::DeleteQuota(prefix) => {
                prefix.len() <= NAME_BYTES_MAX
            }
            Self::SetUserLimit(UserLimit { user, .. }) | Self::DeleteUserLimit(user) => {
                (1..=NAME_BYTES_MAX).contains(&user.len())
            }
        }
    }
}

#[derive(Message)]
struct ChangeMessage {
    #[prost(oneof = "LimitChange", tags = "1, 2, 3, 4")]
    change: Option<LimitChange>,
}

fn to_hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let (pairs, []) = text.as_bytes().as_chunks::<2>() else { return None };
    let digit = |byte: u8| char::from(byte).to_digit(16);
    pairs.iter().map(|[high, low]| u8::try_from(digit(*high)? * 16 + digit(*low)?).ok()).collect()
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn a_change_survives_its_request() {
        for change in [
            LimitChange::SetQuota(PrefixQuota::new(&b"\xff/"[..], Some(0), None)),
            LimitChange::DeleteQuota(Bytes::new()),
            LimitChange::SetUserLimit(UserLimit::new("ann", None, Some(3))),
            LimitChange::DeleteUserLimit("ann".into()),
        ] {
            let request = change.request();
            assert_eq!(LimitAction::of(request.action), Some(LimitAction::Change));
            assert_eq!(LimitChange::from_argument(&request.version), Some(change));
        }
        for malformed in ["", "0", "3.6", "zz", "0a05"] {
            assert_eq!(LimitChange::from_argument(malformed), None, "{malformed}");
        }
    }

    #[test]
    fn an_answer_has_the_usage_and_a_record_lacks_it() {
        let list = |bytes| LimitList {
            quotas: vec![PrefixQuota { bytes, ..PrefixQuota::new("a/", Some(9), None) }],
            users: vec![UserLimit::new("ann", Some(5), None)],
        };
        assert_eq!(LimitList::from_answer(&list(7).to_answer()), Some(list(7)));
        assert_eq!(LimitList::from_record(&list(7).to_record()), Some(list(0)));
    }
}
