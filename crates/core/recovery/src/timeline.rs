//! [`Timeline`] and its text format.
//!
//! Cluster and member IDs can survive a restore or `--force-new-cluster`, which both may discard
//! writes. Each of these forks a new timeline, which records its ancestors. Comparing timelines
//! shows whether two members or backups have the same history.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::safe_revision::BUMP_MIN;

/// How many ancestors a timeline retains: the root and the most recent ones. They take 2 kB.
const ANCESTORS_MAX: usize = 32;

/// The random ID of a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimelineId(pub u64);

/// One history of a cluster. Each bootstrap, restore and `--force-new-cluster` starts a new one.
/// The default is the unknown timeline, which etcd, older releases and empty members have.
///
/// The text form is the ID followed by the ancestors, separated by commas. An ancestor is written
/// as `ID@REVISION`, followed by `+BUMP` (the revision bump) if the fork was a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Timeline {
    /// The timeline's ID; `None` until the first leader has committed it.
    pub id: Option<TimelineId>,
    /// The forks that led to this timeline, starting with the one from its parent.
    pub ancestors: Vec<Fork>,
}

/// The point at which a timeline was forked from its parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fork {
    /// The parent timeline.
    pub parent: TimelineId,
    /// The last revision that both timelines share.
    pub revision: i64,
    /// The operation that caused the fork.
    pub cause: ForkCause,
}

/// The operation that forked a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ForkCause {
    /// A start with `--force-new-cluster`.
    Forced,
    /// A restore, which bumped the revision by this amount.
    Restored(u64),
}

/// How one timeline relates to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimelineRelation {
    /// They have the same ID.
    Same,
    /// The other timeline was forked from this one, directly or indirectly.
    Ancestor,
    /// This timeline was forked from the other one, directly or indirectly.
    Descendant,
    /// Both were forked from a third one.
    Diverged,
    /// They have no common ancestor.
    Unrelated,
    /// One of them has no ID yet, and may still become the other.
    Unknown,
}

/// The error for a string that cannot be parsed as a [`Timeline`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the timeline is malformed")]
#[non_exhaustive]
pub struct MalformedTimeline;

impl Timeline {
    /// Returns how this timeline relates to `other`.
    #[must_use]
    pub fn compare(&self, other: &Self) -> TimelineRelation {
        let lacks_id = self.id.is_none() || other.id.is_none();
        // Members that were restored from the same snapshot have no ID until their first leader
        // commits one for all of them. Until then, their equal forks must not count as a
        // difference.
        let is_same_restore = lacks_id && self.ancestors.first() == other.ancestors.first();
        if self.is_unknown() || other.is_unknown() || is_same_restore {
            return TimelineRelation::Unknown;
        }
        match self.common_ancestor(other) {
            // etcd's tools and older releases drop the ancestors when they restore a snapshot.
            None if lacks_id && (self.ancestors.is_empty() || other.ancestors.is_empty()) => {
                TimelineRelation::Unknown
            }
            None => TimelineRelation::Unrelated,
            common if common == self.id && common == other.id => TimelineRelation::Same,
            common if common == self.id => TimelineRelation::Ancestor,
            common if common == other.id => TimelineRelation::Descendant,
            Some(_) => TimelineRelation::Diverged,
        }
    }

    /// Returns whether the timeline has neither an ID nor an ancestor.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        self.id.is_none() && self.ancestors.is_empty()
    }

    /// Returns whether this is the timeline `id`, or was forked from it.
    #[must_use]
    pub fn continues(&self, id: TimelineId) -> bool {
        self.ids().any(|own| own == Some(id))
    }

    /// Returns this timeline, with `id` as its ID if it has none.
    #[must_use]
    pub fn or_id(&self, id: TimelineId) -> Self {
        Self { id: self.id.or(Some(id)), ..self.clone() }
    }

    /// Returns a new timeline that forks from this one after `revision`. It has no ID yet.
    #[must_use]
    pub fn fork(&self, revision: i64, cause: ForkCause) -> Self {
        let fork = self.id.map(|parent| Fork { parent, revision, cause });
        let mut ancestors = Vec::from_iter(fork.iter().chain(&self.ancestors).copied());
        if ancestors.len() > ANCESTORS_MAX {
            ancestors.remove(ANCESTORS_MAX - 1);
        }
        Self { id: None, ancestors }
    }

    /// Returns the last revision that two different timelines share, or `None` if they are
    /// unrelated.
    #[must_use]
    pub fn fork_point(&self, other: &Self) -> Option<i64> {
        let common = self.common_ancestor(other)?;
        let forks = self.ancestors.iter().chain(&other.ancestors);
        forks.filter(|fork| fork.parent == common).map(|fork| fork.revision).min()
    }

    /// Returns how many of this timeline's writes up to `revision` are missing from `other`. The
    /// revisions that a restore skipped with its revision bump do not count as writes.
    ///
    /// Returns `None` if a forced start may have skipped to a
    /// [safe revision](crate::safe_revision), because its fork does not record how far.
    #[must_use]
    pub fn writes_since_fork(&self, other: &Self, revision: i64) -> Option<u64> {
        let common = self.common_ancestor(other);
        // Every history begins with revision 1, which is not a write.
        let last_shared = self.fork_point(other).unwrap_or(1);
        let forks = self.ids().zip(&self.ancestors);
        let mut forks = forks.take_while(|(child, _)| common.is_none() || *child != common);
        let revisions = u64::try_from(revision.saturating_sub(last_shared)).unwrap_or(0);
        forks.try_fold(revisions, |writes, (_, fork)| match fork.cause {
            ForkCause::Forced | ForkCause::Restored(0) => (revision < BUMP_MIN).then_some(writes),
            ForkCause::Restored(bump) => Some(writes.saturating_sub(bump)),
        })
    }

    /// Returns the newest timeline that is in both lineages, which can be `self` or `other`.
    fn common_ancestor(&self, other: &Self) -> Option<TimelineId> {
        self.ids().flatten().find(|id| other.ids().any(|theirs| theirs == Some(*id)))
    }

    /// Returns this timeline's ID, followed by the IDs of its ancestors, newest first.
    fn ids(&self) -> impl Iterator<Item = Option<TimelineId>> {
        [self.id].into_iter().chain(self.ancestors.iter().map(|fork| Some(fork.parent)))
    }
}

impl TimelineRelation {
    /// Returns whether the timelines are known to differ.
    #[must_use]
    pub fn differs(self) -> bool {
        !matches!(self, Self::Same | Self::Unknown)
    }

    /// Returns whether the timelines differ, but share some history.
    #[must_use]
    pub fn is_fork(self) -> bool {
        self.differs() && self != Self::Unrelated
    }
}

impl fmt::Display for TimelineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for TimelineId {
    type Err = MalformedTimeline;

    fn from_str(text: &str) -> Result<Self, MalformedTimeline> {
        u64::from_str_radix(text, 16).map(Self).map_err(|_| MalformedTimeline)
    }
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id.iter().try_for_each(|id| write!(f, "{id}"))?;
        self.ancestors.iter().try_for_each(|Fork { parent, revision, cause }| match cause {
            ForkCause::Forced => write!(f, ",{parent}@{revision}"),
            ForkCause::Restored(bump) => write!(f, ",{parent}@{revision}+{bump}"),
        })
    }
}

impl FromStr for Timeline {
    type Err = MalformedTimeline;

    fn from_str(text: &str) -> Result<Self, MalformedTimeline> {
        // Excess ancestors stay in the last field, which then fails to parse.
        let mut fields = text.splitn(1 + ANCESTORS_MAX, ',');
        let id = fields.next().filter(|id| !id.is_empty()).map(str::parse).transpose()?;
        let ancestors = fields.map(parse_fork).collect::<Option<_>>().ok_or(MalformedTimeline)?;
        Ok(Self { id, ancestors })
    }
}

fn parse_fork(text: &str) -> Option<Fork> {
    let (parent, rest) = text.split_once('@')?;
    let (revision, cause) = match rest.split_once('+') {
        Some((revision, bump)) => (revision, ForkCause::Restored(bump.parse().ok()?)),
        None => (rest, ForkCause::Forced),
    };
    Some(Fork { parent: parent.parse().ok()?, revision: revision.parse().ok()?, cause })
}

macro_rules! serialize_as_text {
    ($($name:ty),*) => {$(
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
                output.collect_str(self)
            }
        }

        impl<'a> Deserialize<'a> for $name {
            fn deserialize<D: Deserializer<'a>>(input: D) -> Result<Self, D::Error> {
                String::deserialize(input)?.parse().map_err(de::Error::custom)
            }
        }
    )*};
}

serialize_as_text!(Timeline, TimelineId);

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::TimelineRelation::{Ancestor, Descendant, Diverged, Same, Unknown, Unrelated};
    use super::*;

    #[test]
    fn timelines_are_compared_in_both_directions() {
        for (first, second, relation) in [
            ("a", "a", Same),
            ("a", "b,a@5", Ancestor),
            ("a", "c,b@9+0,a@5", Ancestor),
            ("a", ",a@5+0", Ancestor),
            ("b,a@5", "c,a@5", Diverged),
            (",a@5+0", ",a@6+0", Diverged),
            ("a", "b", Unrelated),
            (",a@5+0", "c,b@5", Unrelated),
            (",a@5+0", "b", Unknown),
            (",a@5+0", "b,a@5+0", Unknown),
            ("", "a", Unknown),
            ("", "", Unknown),
        ] {
            let [first, second] = [first, second].map(|text| text.parse::<Timeline>().unwrap());
            let reverse = if relation == Ancestor { Descendant } else { relation };
            assert_eq!(
                [first.compare(&second), second.compare(&first)],
                [relation, reverse],
                "{second}"
            );
        }
    }

    #[test]
    fn a_bumped_revision_is_not_counted_as_writes() {
        let [old, new] =
            ["b,a@2+10", "c,b@20+1000,a@2+10"].map(|text| Timeline::from_str(text).unwrap());
        assert_eq!(old.fork_point(&new), Some(20));
        assert_eq!(old.writes_since_fork(&new, 27), Some(7));
        assert_eq!(new.writes_since_fork(&old, 1023), Some(3));
        let forced = Timeline::from_str("c,b@20,a@2+10").unwrap();
        assert_eq!(forced.writes_since_fork(&old, 23), Some(3));
        assert_eq!(forced.writes_since_fork(&old, BUMP_MIN + 23), None);
    }

    #[test]
    fn a_long_lineage_keeps_its_root_and_its_text_form() {
        let root = Timeline::default().or_id(TimelineId(0));
        let fork = |last: Timeline, id| last.fork(7, ForkCause::Restored(id)).or_id(TimelineId(id));
        let last = (1..100).fold(root.clone(), fork);
        assert_eq!((last.ancestors.len(), root.compare(&last)), (ANCESTORS_MAX, Ancestor));
        assert_eq!(last.to_string().parse().as_ref(), Ok(&last));
        for text in ["x", "a,", "a,b", "a,b@", "a,b@1+", &(last.to_string() + ",a@1")] {
            assert_eq!(text.parse::<Timeline>(), Err(MalformedTimeline), "{text}");
        }
    }
}
