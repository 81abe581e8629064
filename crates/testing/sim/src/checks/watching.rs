//! Checks what a watcher receives: every matching event once, in order, and the events of a
//! revision together.

use bytes::Bytes;
use proto::mvccpb::KeyValue;
use units::Revision;
use watch::{Body, Create, Delivery, Response};

use super::{Violation, ensure};
use crate::model::{KeyChange, Keyspace, in_range};

/// The data against which a watcher's events are checked: all changes since the start, and the last
/// compaction on the watcher's member. Only that compaction can excuse missing events, even if
/// other members have compacted further.
#[derive(Clone, Copy)]
pub(crate) struct EventSource<'a> {
    pub(crate) keyspace: &'a Keyspace,
    pub(crate) compacted: i64,
}

/// Checks the responses to one watcher, and tracks the next revision that it must receive.
#[derive(Clone, Debug)]
pub(crate) struct WatcherCheck {
    pub(crate) create: Create,
    /// The next expected revision. For a watcher without a start revision, it is `None` until the
    /// watcher is created.
    next: Option<i64>,
    is_created: bool,
    has_ended: bool,
}

impl WatcherCheck {
    pub(crate) fn new(create: Create) -> Self {
        let next = (create.start > Revision(0)).then_some(create.start.0);
        Self { create, next, is_created: false, has_ended: false }
    }

    /// Returns the request that resumes this watcher on another member without a gap.
    pub(crate) fn resume_request(&self) -> Create {
        Create { start: Revision(self.next.unwrap_or(0)), ..self.create.clone() }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Whether the watcher was created and has not ended.
    pub(crate) fn is_active(&self) -> bool {
        self.is_created && !self.has_ended
    }

    /// Checks a response to this watcher.
    pub(crate) fn check_response(
        &mut self,
        source: EventSource<'_>,
        response: &Response,
    ) -> Result<(), Violation> {
        let revision = response.revision.0;
        // A watcher that was ended by a compaction exists until the client cancels it.
        let is_cancel = matches!(response.body, Body::Canceled);
        ensure!(!self.has_ended || is_cancel, "a watcher that has ended receives {response:?}");
        ensure!(
            self.is_created != matches!(response.body, Body::Created),
            "a watcher receives {response:?}, created: {}",
            self.is_created
        );
        match &response.body {
            Body::Created => {
                self.is_created = true;
                self.next.get_or_insert(revision + 1);
            }
            Body::Canceled => self.has_ended = true,
            Body::Compacted { revision } => {
                let next = self.next.unwrap_or_default();
                ensure!(next < revision.0, "{next} can be read after a compaction to {revision}");
                let EventSource { compacted, .. } = source;
                ensure!(
                    revision.0 <= compacted,
                    "a watcher receives a compaction to {revision} from a member that is at \
                     {compacted}"
                );
                self.has_ended = true;
                self.next = Some(revision.0);
            }
            Body::Events(delivery) => self.check_events(source, delivery, revision)?,
            Body::Progress => self.check_complete_up_to(source, revision)?,
            Body::Refused(refusal) => {
                return Err(Violation(format!("{:?} was refused: {refusal:?}", self.create)));
            }
        }
        Ok(())
    }

    /// Checks that no event up to and including this revision is missing.
    pub(crate) fn check_complete_up_to(
        &mut self,
        source: EventSource<'_>,
        revision: i64,
    ) -> Result<(), Violation> {
        let Some(next) = self.next else { return Ok(()) };
        for skipped in next..=revision {
            let expected: Vec<&KeyChange> = self.matching(source, skipped).collect();
            ensure!(
                expected.is_empty() || source.has_compacted(skipped, &[], &expected),
                "a watcher of {:?} has not received revision {skipped} by {revision}",
                self.create
            );
        }
        self.next = Some(next.max(revision + 1));
        Ok(())
    }

    /// Checks the `prev_kv` of an event.
    pub(crate) fn check_prev_kv(
        &self,
        source: EventSource<'_>,
        (event, revision): (&mvcc::Event, i64),
        found: Option<Bytes>,
    ) -> Result<(), Violation> {
        use prost::Message;
        let mut changes = source.keyspace.changes(revision).iter();
        let expected = changes.find(|one| one.key == event.key);
        let expected = expected.and_then(|one| one.before.as_ref()).map(KeyValue::encode_to_vec);
        // A compaction may have deleted the version before the change.
        let gone = found.is_none() && revision - 1 < source.compacted;
        ensure!(
            gone || found.as_deref() == expected.as_deref(),
            "before revision {revision} {:?} held {expected:?}, not {found:?}",
            event.key
        );
        Ok(())
    }

    fn check_events(
        &mut self,
        source: EventSource<'_>,
        delivery: &Delivery,
        newest: i64,
    ) -> Result<(), Violation> {
        ensure!(!delivery.revisions.is_empty(), "a watcher receives no events");
        for events in &delivery.revisions {
            let revision = events.changes.revision.0;
            let next = self.next.unwrap_or(i64::MAX);
            ensure!(revision >= next, "a watcher receives {revision}, but expects {next}");
            ensure!(revision <= newest, "a watcher receives {revision} at {newest}");
            self.check_complete_up_to(source, revision - 1)?;
            let received: Vec<&Bytes> = events.events().map(|event| &event.encoded).collect();
            let expected: Vec<&KeyChange> = self.matching(source, revision).collect();
            ensure!(
                is_complete(&received, &expected)
                    || source.has_compacted(revision, &received, &expected),
                "a watcher of {:?} does not receive all of revision {revision}",
                self.create
            );
            self.next = Some(revision + 1);
        }
        Ok(())
    }

    fn matching<'a>(
        &self,
        source: EventSource<'a>,
        revision: i64,
    ) -> impl Iterator<Item = &'a KeyChange> {
        let Create { key, range_end, filters, .. } = self.create.clone();
        let key = if key.is_empty() { Bytes::from_static(b"\0") } else { key };
        source.keyspace.changes(revision).iter().filter(move |one| {
            let unwanted = if one.is_delete { filters.omits_deletes } else { filters.omits_puts };
            !unwanted && in_range(&one.key, &key, &range_end)
        })
    }
}

fn is_complete(received: &[&Bytes], expected: &[&KeyChange]) -> bool {
    received.iter().copied().eq(expected.iter().map(|one| &one.event))
}

impl EventSource<'_> {
    /// Returns whether the member's compaction can explain that only these events of a revision
    /// were received.
    fn has_compacted(self, revision: i64, received: &[&Bytes], expected: &[&KeyChange]) -> bool {
        let compacted = revision <= self.compacted;
        compacted && may_survive_compaction(received, expected, self.keyspace.changes(revision))
    }
}

/// Returns whether a compaction to exactly this revision can leave only the received events. If a
/// key changed more than once in the revision, at least its last change survives. As in etcd, that
/// holds even if the watcher's filter excludes the last change.
fn may_survive_compaction(received: &[&Bytes], expected: &[&KeyChange], all: &[KeyChange]) -> bool {
    let mut rest = received.iter().peekable();
    for one in expected {
        let last = all.iter().rfind(|other| other.key == one.key);
        let is_last = last.is_some_and(|last| std::ptr::eq(last, *one));
        if rest.next_if(|event| ***event == one.event).is_none() && is_last {
            return false;
        }
    }
    rest.next().is_none()
}
