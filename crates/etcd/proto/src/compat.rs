//! The legacy encoding of two groups of etcdd's own RPCs, which releases up to 0.1.2 use. One group
//! manages limits (prefix quotas and per-user limits), and the other migrates a cluster between
//! etcd and etcdd.
//!
//! These RPCs are sent as extra actions of `Maintenance.Downgrade`, with their arguments and
//! results in the `version` field. The services in [`limitspb`](crate::limitspb) and
//! [`migratepb`](crate::migratepb) supersede them.

use alloc::string::String;
use alloc::vec::Vec;

use prost::Message;

use crate::etcdserverpb::DowngradeRequest;
use crate::limitspb::LimitList;
use crate::limitspb::change_request::LimitChange;

/// The error message with which a server that does not support limits rejects their RPCs.
pub const UNSUPPORTED: &str = "etcdserver: unknown method";

/// An etcdd-specific `Maintenance.Downgrade` action for migrating between etcd and etcdd. Its
/// argument and result are in the `version` field. Proxies forward these calls, and etcd rejects
/// them without side effects. The service in [`migratepb`](crate::migratepb) supersedes them.
///
/// The numbers are far from etcd's, so that etcd can add actions of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MigrationAction {
    /// Lists the software that each member runs. Learners also serve this action. The result looks
    /// like `{"open":"3.5","members":[{"id":1,"program":"etcd 3.5.33"}]}`. `open` is the version of
    /// etcd whose members may join the cluster, or `null` in an etcdd-only cluster.
    Status = 0x6d00,
    /// Finishes the migration, after which etcd members cannot join.
    Finish = 0x6d01,
    /// Lets members of the etcd version in the argument, such as `3.6`, join again. The default is
    /// the version that the cluster migrated from, or else the newest.
    Reopen = 0x6d02,
    /// Requests the `HashKV` result of any member, including a learner. The argument is the member
    /// ID and the revision, in decimal and separated by a space. The result looks like
    /// `{"hash":7,"compacted":2,"newest":9}`. Learners also serve this action.
    Hash = 0x6d03,
}

impl MigrationAction {
    /// Returns the action for a value of `DowngradeRequest::action`.
    #[must_use]
    pub fn of(number: i32) -> Option<Self> {
        let all = [Self::Status, Self::Finish, Self::Reopen, Self::Hash];
        all.into_iter().find(|action| action.number() == number)
    }

    /// Returns the value for `DowngradeRequest::action`.
    #[must_use]
    pub fn number(self) -> i32 {
        self as i32
    }

    /// Returns whether the action is read-only.
    #[must_use]
    pub fn only_reads(self) -> bool {
        matches!(self, Self::Status | Self::Hash)
    }
}

/// A `Maintenance.Downgrade` action for prefix quotas and per-user limits. The caller must have the
/// `root` role. Arguments and results are hex-encoded protobuf messages. The service in
/// [`limitspb`](crate::limitspb) supersedes these actions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LimitAction {
    /// Returns the [`LimitList`], using a linearizable read.
    List = 0x6e00,
    /// Applies a [`LimitChange`], and returns the updated [`LimitList`].
    Change = 0x6e01,
}

impl LimitAction {
    /// Returns the action for a value of `DowngradeRequest::action`.
    #[must_use]
    pub fn of(number: i32) -> Option<Self> {
        [Self::List, Self::Change].into_iter().find(|action| action.number() == number)
    }

    /// Returns the value for `DowngradeRequest::action`.
    #[must_use]
    pub fn number(self) -> i32 {
        self as i32
    }

    /// Returns whether the action is read-only.
    #[must_use]
    pub fn only_reads(self) -> bool {
        self == Self::List
    }
}

impl LimitList {
    /// Returns the request that fetches the list.
    #[must_use]
    pub fn request() -> DowngradeRequest {
        DowngradeRequest { action: LimitAction::List.number(), version: String::new() }
    }

    /// Parses the list from `DowngradeResponse::version`.
    #[must_use]
    pub fn from_answer(text: &str) -> Option<Self> {
        Self::from_record(&from_hex(text)?)
    }

    /// Encodes the list for `DowngradeResponse::version`.
    #[must_use]
    pub fn to_answer(&self) -> String {
        to_hex(&self.encode_to_vec())
    }
}

impl LimitChange {
    /// Returns the request that applies this change.
    #[must_use]
    pub fn request(&self) -> DowngradeRequest {
        DowngradeRequest { action: LimitAction::Change.number(), version: to_hex(&self.to_bytes()) }
    }

    /// Parses the change from `DowngradeRequest::version`.
    #[must_use]
    pub fn from_argument(text: &str) -> Option<Self> {
        Self::from_bytes(&from_hex(text)?)
    }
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
