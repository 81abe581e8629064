//! Tags outgoing peer messages with the sender's timeline, and checks the tags of incoming ones.
//! This keeps a restored or forced cluster from exchanging data with the original.
//!
//! A peer message is a version byte followed by protobuf. The tag is an extra protobuf field at the
//! end, which etcd and older releases skip. So every transport carries it unchanged.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use prost::Message;
use units::injected_bug;

use crate::timeline::{Timeline, TimelineRelation};

/// A member's timeline and its encoded tag, for checking each message cheaply. The default gate
/// accepts all messages.
#[derive(Clone, Debug, Default)]
pub struct TimelineGate {
    timeline: Timeline,
    tag: Vec<u8>,
}

#[derive(Message)]
struct TimelineTag {
    #[prost(string, tag = "100")]
    timeline: String,
}

impl TimelineGate {
    /// Creates the gate for a member on this timeline.
    #[must_use]
    pub fn new(timeline: &Timeline) -> Self {
        // To keep the tag short, it lists only the first and last ancestor: the parent and the
        // root. They are enough to show whether two timelines differ or are related.
        let mut abridged = timeline.clone();
        if let [parent, .., root] = abridged.ancestors[..] {
            abridged.ancestors = [parent, root].into();
        }
        let tag = TimelineTag { timeline: abridged.to_string() }.encode_to_vec();
        Self { timeline: timeline.clone(), tag }
    }

    /// Returns the bytes to append to each message. They are empty if the timeline is unknown.
    #[must_use]
    pub fn tag(&self) -> &[u8] {
        &self.tag
    }

    /// Returns true unless the message is known to come from a different timeline.
    #[must_use]
    pub fn accepts(&self, message: &[u8]) -> bool {
        message.ends_with(&self.tag)
            || !self.relation_to(message).differs()
            || injected_bug!(TimelineUnchecked)
    }

    /// Returns whether this timeline started with a bootstrap, and the message's timeline descends
    /// from a different bootstrap.
    #[must_use]
    pub fn is_other_bootstrap(&self, message: &[u8]) -> bool {
        self.timeline.ancestors.is_empty()
            && self.relation_to(message) == TimelineRelation::Unrelated
    }

    /// Compares this timeline with the message's. A malformed message counts as having an unknown
    /// timeline, and is left for its own decoder to reject.
    fn relation_to(&self, message: &[u8]) -> TimelineRelation {
        let tagged = TimelineTag::decode(message.get(1..).unwrap_or_default()).unwrap_or_default();
        self.timeline.compare(&tagged.timeline.parse().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gate(timeline: &str) -> TimelineGate {
        TimelineGate::new(&timeline.parse().unwrap())
    }

    #[test]
    fn only_the_tag_of_another_timeline_is_rejected() {
        let tagged_message = |timeline| [&[1, 8, 3], gate(timeline).tag()].concat();
        let messages = ["a", "", "b", "d,c@3,b@2,a@1"].map(tagged_message);
        assert_eq!(
            messages.each_ref().map(|message| gate("a").accepts(message)),
            [true, true, false, false]
        );
        assert!(messages.iter().all(|message| gate("").accepts(message)));
        assert_eq!(
            messages.map(|message| gate("a").is_other_bootstrap(&message)),
            [false, false, true, false]
        );
    }

    #[test]
    fn tag_bytes_inside_another_field_are_not_read_as_a_tag() {
        let value = gate("b").tag;
        assert!(gate("a").accepts(&[&[1, 0x3a, value.len() as u8], &value[..]].concat()));
    }
}
