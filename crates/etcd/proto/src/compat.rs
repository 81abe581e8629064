//! The calls about limits and migrations in the form of releases up to 0.1.2: as actions of
//! `Maintenance.Downgrade`, with their arguments and answers in the field `version`. Their
//! successors are [`limitspb`](crate::limitspb) and [`migratepb`](crate::migratepb).

use alloc::string::String;
use alloc::vec::Vec;

use prost::Message;

use crate::etcdserverpb::DowngradeRequest;
use crate::limitspb::LimitList;
use crate::limitspb::change_request::LimitChange;

/// The text of the status with which a server that does not know limits rejects their calls.
pub const UNSUPPORTED: &str = "etcdserver: unknown method";

/// An action of `Maintenance.Downgrade` that only etcdd knows. Its argument and its answer are in
/// the field `version`. Proxies pass these calls on, and etcd rejects them without an effect.
/// Their successor is the service in [`migratepb`](crate::migratepb).
///
/// The numbers are far from etcd's, so that etcd can add actions of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MigrationAction {
    /// Asks which program each member runs. Learners answer it, too. The answer looks like
    /// `{"open":"3.5","members":[{"id":1,"program":"etcd 3.5.33"}]}`, and `open` is `null` in a
    /// closed cluster.
    Status = 0x6d00,
    /// Closes the cluster for etcd.
    Finish = 0x6d01,
    /// Opens the cluster for the version of etcd in the argument, such as `3.6`. Without an
    /// argument, it is the version from which the cluster came, or else the newest.
    Reopen = 0x6d02,
    /// Asks for the result of `HashKV` on any member, also on a learner. The argument is the
    /// member's id and the revision, both decimal, with a space between them. The answer looks like
    /// `{"hash":7,"compacted":2,"newest":9}`. Learners answer it, too.
    Hash = 0x6d03,
}

impl MigrationAction {
    /// The action with this number in `DowngradeRequest::action`.
    #[must_use]
    pub fn of(number: i32) -> Option<Self> {
        let all = [Self::Status, Self::Finish, Self::Reopen, Self::Hash];
        all.into_iter().find(|action| action.number() == number)
    }

    /// The number for `DowngradeRequest::action`.
    #[must_use]
    pub fn number(self) -> i32 {
        self as i32
    }

    /// Whether the action changes nothing.
    #[must_use]
    pub fn only_reads(self) -> bool {
        matches!(self, Self::Status | Self::Hash)
    }
}

/// An action of `Maintenance.Downgrade` about limits. The caller must have the role `root`.
/// Arguments and answers are protobuf messages in hexadecimal. The successor of these actions is
/// the service in [`limitspb`](crate::limitspb).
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
