//! Stores the cluster's [`Timeline`], which identifies its history since the last bootstrap,
//! restore or forced start. Members on different timelines exchange no data.
//!
//! The command that sets the cluster version and the command level also carries the timeline. It
//! uses the header's `username` field, which etcd and older releases ignore in that command. So a
//! cluster gets its timeline in the same entry that raises it to
//! [`Level::TIMELINES`](crate::Level::TIMELINES).
//!
//! A new or restored cluster reaches that level only once all members have started. To have a
//! timeline before then, its first leader commits a provisional one at once. If a member turns out
//! not to support the level, a later command without a timeline drops the provisional one.

use alloc::string::ToString;

use backend::{Fault, View};
use recovery::Timeline;

use crate::Command;
use crate::tables::{CLUSTER, TIMELINE, damaged};

/// Attaches a timeline to a command that sets the cluster version. The cluster adopts the timeline
/// if it has no timeline ID yet, or if the new timeline is a fork of its own.
#[must_use]
pub fn with_timeline(mut command: Command, timeline: &Timeline) -> Command {
    command.header.get_or_insert_default().username = timeline.to_string();
    command
}

/// Returns the timeline that [`with_timeline`] attached to a command, if any.
pub(crate) fn proposed_by(command: &Command) -> Option<Timeline> {
    parse(command.header.as_ref()?.username.as_bytes()).filter(|timeline| timeline.id.is_some())
}

pub(crate) fn open(view: &dyn View) -> Result<Timeline, Fault> {
    let stored = view.get(CLUSTER, TIMELINE)?.unwrap_or_default();
    parse(&stored).ok_or_else(|| damaged(CLUSTER, "the timeline is malformed"))
}

pub(crate) fn parse(text: &[u8]) -> Option<Timeline> {
    str::from_utf8(text).ok()?.parse().ok()
}
