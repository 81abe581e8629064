//! Newtypes for terms, indexes, revisions and IDs.

use core::fmt;

/// A Raft term: the number of an election. A term has at most one leader. Terms start at 0, before
/// any election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

/// The position of an entry in the log. The first entry has index 1; 0 is the position before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Index(pub u64);

/// The main revision of the keyspace. A new store is at 1, and the first write creates 2. It is
/// signed because requests may contain negative revisions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub i64);

/// A lease's ID, chosen by the client or the server. Negative IDs are legal; 0 means no lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub i64);

/// A member's ID, never 0. On the wire 0 means "no member"; here that is `Option::<NodeId>::None`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

/// A cluster's ID. Members of different clusters reject each other's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u64);

impl Term {
    /// Returns the next term.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl Index {
    /// Returns the next index.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Returns the previous index, saturating at 0.
    #[must_use]
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl Revision {
    /// Returns the next revision.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl LeaseId {
    /// No lease: the value for a key that is not attached to one.
    pub const NONE: Self = Self(0);
}

/// Numbers are printed in decimal, and IDs in lower-case hexadecimal without leading zeros, as etcd
/// prints them.
macro_rules! display {
    ($($kind:ident => $form:literal),* $(,)?) => {
        $(impl fmt::Display for $kind {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, $form, self.0)
            }
        })*
    };
}

display! {
    ClusterId => "{:x}",
    Index => "{}",
    LeaseId => "{:x}",
    NodeId => "{:x}",
    Revision => "{}",
    Term => "{}",
}
