//! The cluster's [`Timeline`].
//!
//! The command that sets the cluster's version carries the timeline, in a field that etcd and older
//! releases ignore. So a cluster gets it in the same entry as the level for timelines.
//!
//! A new or restored cluster reaches that level only when all members have started. Its first
//! leader therefore commits a provisional timeline at once. If a member turns out to lack the
//! level, a command without a timeline drops it again.

use alloc::string::ToString;

use backend::{Fault, View};
use recovery::Timeline;

use crate::Command;
use crate::tables::{CLUSTER, TIMELINE, damaged};

/// Adds a timeline to a command that sets the cluster's version. The cluster adopts it if it has no
/// timeline ID yet, or if the timeline is a fork of its own.
#[must_use]
pub fn with_timeline(mut command: Command, timeline: &Timeline) -> Command {
    command.header.get_or_insert_default().username = timeline.to_string();
    command
}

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
