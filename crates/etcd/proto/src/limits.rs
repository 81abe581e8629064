//! Limits for the tenants of a shared cluster. A prefix quota limits the bytes and keys under a key
//! prefix. A per-user limit caps a user's request rate and number of watchers. Their gRPC service
//! is in [`limitspb`](crate::limitspb).
//!
//! A snapshot file stores the limits in [`BUCKET`], which etcd ignores. Quota usage is not stored,
//! but recomputed when the file is loaded. The bucket therefore stays valid when a backup applies
//! further key changes to the file.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use prost::Message;

use crate::limitspb::ChangeRequest;
pub use crate::limitspb::change_request::LimitChange;
pub use crate::limitspb::{LimitList, PrefixQuota, UserLimit};

/// The bucket that holds the limits in a snapshot file. It is absent if there are no limits.
pub const BUCKET: &str = "etcdd_limits";

/// The key of the only record in the [`BUCKET`]. Its value is [`LimitList::to_record`].
pub const RECORD_KEY: &[u8] = b"limits";

/// The maximum number of quotas in a cluster, and also of per-user limits. With [`NAME_BYTES_MAX`],
/// this keeps the list within the 4 MiB that gRPC clients accept by default.
pub const LIMITS_MAX: usize = 1 << 10;

/// The maximum length of a quota's prefix, and of the user name in a limit. Both are used in
/// storage engine keys and as metric labels.
pub const NAME_BYTES_MAX: usize = 512;

impl PrefixQuota {
    /// Creates a quota with zero usage.
    #[must_use]
    pub fn new(prefix: impl Into<Bytes>, bytes_max: Option<u64>, keys_max: Option<u64>) -> Self {
        Self { prefix: prefix.into(), bytes_max, keys_max, bytes: 0, keys: 0, counted_at: 0 }
    }
}

impl UserLimit {
    /// Creates the limits for `user`.
    #[must_use]
    pub fn new(
        user: impl Into<String>,
        requests_per_second: Option<u64>,
        watchers_max: Option<u64>,
    ) -> Self {
        Self { user: user.into(), requests_per_second, watchers_max }
    }
}

impl LimitList {
    /// Parses the record from a snapshot file.
    #[must_use]
    pub fn from_record(value: &[u8]) -> Option<Self> {
        Self::decode(value).ok()
    }

    /// Encodes the record for a snapshot file. It omits the usage, so it changes only when a limit
    /// changes.
    #[must_use]
    pub fn to_record(&self) -> Vec<u8> {
        let without_usage =
            |quota: &PrefixQuota| PrefixQuota { bytes: 0, keys: 0, ..quota.clone() };
        let quotas = self.quotas.iter().map(without_usage).collect();
        Self { quotas, users: self.users.clone() }.encode_to_vec()
    }

    /// Returns whether there are no quotas and no per-user limits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.quotas.is_empty() && self.users.is_empty()
    }
}

impl LimitChange {
    /// Encodes the change. The result is never empty.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        ChangeRequest::from(self.clone()).encode_to_vec()
    }

    /// Parses the result of [`to_bytes`](Self::to_bytes).
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        ChangeRequest::decode(bytes).ok()?.limit_change
    }

    /// Returns whether the prefix or user name has at most [`NAME_BYTES_MAX`] bytes. A user name
    /// must also be non-empty.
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

impl From<LimitChange> for ChangeRequest {
    fn from(change: LimitChange) -> Self {
        Self { limit_change: Some(change) }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn a_change_round_trips_through_its_encoding() {
        for change in [
            LimitChange::SetQuota(PrefixQuota::new(&b"\xff/"[..], Some(0), None)),
            LimitChange::DeleteQuota(Bytes::new()),
            LimitChange::SetUserLimit(UserLimit::new("ann", None, Some(3))),
            LimitChange::DeleteUserLimit("ann".into()),
        ] {
            assert_eq!(LimitChange::from_bytes(&change.to_bytes()), Some(change));
        }
        for malformed in [&b""[..], b"\x0a\x05"] {
            assert_eq!(LimitChange::from_bytes(malformed), None, "{malformed:?}");
        }
    }

    #[test]
    fn usage_is_not_in_snapshot_records() {
        let list = |bytes| LimitList {
            quotas: vec![PrefixQuota { bytes, ..PrefixQuota::new("a/", Some(9), None) }],
            users: vec![UserLimit::new("ann", Some(5), None)],
        };
        assert_eq!(LimitList::from_record(&list(7).to_record()), Some(list(0)));
    }
}
