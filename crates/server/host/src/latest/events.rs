//! A log of recent cluster events that a member has seen: elections, membership changes, repairs,
//! alarms and backups. Callers describe an event as an [`Incident`], and the log stores it as a
//! [`ClusterEvent`] message with a timestamp and a reason.

use std::collections::{BTreeMap, VecDeque};
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use proto::autopilotpb::ClusterEvent;
use proto::etcdserverpb::AlarmType;
use proto::message;
use state::{Alarms, Members};
use units::NodeId;
use upkeep::Incident;

/// The number of events retained for each kind. The limit is per kind, so that frequent backups do
/// not evict elections.
const RETAINED_MAX: usize = 100;

/// The recent cluster events. They are held only in memory.
#[derive(Debug, Default)]
pub(crate) struct ClusterEventLog(Mutex<RecordedEvents>);

#[derive(Debug, Default)]
struct RecordedEvents {
    /// Whether membership and alarm changes are recorded. Until a member has caught up, it replays
    /// changes that happened long ago.
    is_caught_up: bool,
    leader: Option<NodeId>,
    removed_member_names: VecDeque<(NodeId, String)>,
    by_kind: BTreeMap<&'static str, VecDeque<ClusterEvent>>,
}

impl ClusterEventLog {
    /// Starts recording membership and alarm changes.
    pub(crate) fn start_recording_changes(&self) {
        self.0.lock().is_caught_up = true;
    }

    /// Records an event that this member has caused. It is marked as firsthand, unlike the events
    /// that the member only observes.
    pub(crate) fn record_caused(&self, incident: &Incident, reason: &str) {
        self.0.lock().add(incident, reason).is_firsthand = true;
    }

    /// Records a leader change. `drained` lists the members that an operator has drained, which
    /// give up leadership on purpose. The first leader after startup is recorded only if it is this
    /// member, because any other leader may have been elected long ago.
    pub(crate) fn record_leader(&self, local_id: NodeId, leader: NodeId, drained: &[u64]) {
        let mut recorded = self.0.lock();
        let reason = match recorded.leader.replace(leader) {
            Some(previous) if previous == leader => return,
            Some(previous) if drained.contains(&previous.0) => {
                format!("member {previous} was drained")
            }
            Some(previous) => {
                format!("member {previous} yielded, stopped, or did not reach a quorum")
            }
            None if leader == local_id => "the cluster had no leader".to_owned(),
            None => return,
        };
        recorded.add(&Incident::Elected(leader), &reason);
    }

    pub(super) fn record_member_changes(&self, before: &Members, after: &Members) {
        for (id, member) in &after.current {
            match before.current.get(id) {
                None => self.record_observed(&Incident::Added(*id), ""),
                Some(previous) if previous.is_learner && !member.is_learner => {
                    self.record_observed(&Incident::Promoted(*id), "");
                }
                Some(_) => {}
            }
        }
        for id in before.current.keys().filter(|id| !after.current.contains_key(id)) {
            self.record_observed(&Incident::Removed(*id), "");
            let names = &mut self.0.lock().removed_member_names;
            names.truncate(RETAINED_MAX - 1);
            names.push_front((*id, before.current[id].name.clone()));
        }
    }

    pub(super) fn record_alarm_changes(&self, before: &Alarms, after: &Alarms) {
        for (kind, raise_reason, clear_reason) in [
            (AlarmType::Nospace, "its data exceeds the quota", "an operator disarmed it"),
            (AlarmType::Corrupt, "its data differs", "it was repaired, or an operator disarmed it"),
        ] {
            let alarm_name = kind.as_str_name();
            let before = before.of(kind);
            let after = after.of(kind);
            for alarm in after.iter().filter(|alarm| !before.contains(alarm)) {
                self.record_observed(
                    &Incident::AlarmRaised(alarm_name, NodeId(alarm.member_id)),
                    raise_reason,
                );
            }
            for alarm in before.iter().filter(|alarm| !after.contains(alarm)) {
                self.record_observed(
                    &Incident::AlarmCleared(alarm_name, NodeId(alarm.member_id)),
                    clear_reason,
                );
            }
        }
    }

    pub(crate) fn removed_member_names(&self) -> Vec<(NodeId, String)> {
        self.0.lock().removed_member_names.clone().into()
    }

    pub(crate) fn list(&self) -> Vec<ClusterEvent> {
        self.0.lock().by_kind.values().flatten().cloned().collect()
    }

    fn record_observed(&self, incident: &Incident, reason: &str) {
        let mut recorded = self.0.lock();
        if recorded.is_caught_up {
            recorded.add(incident, reason);
        }
    }
}

impl RecordedEvents {
    fn add(&mut self, incident: &Incident, reason: &str) -> &mut ClusterEvent {
        let events = self.by_kind.entry(incident.kind()).or_default();
        events.truncate(RETAINED_MAX - 1);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        events.push_front(message!(ClusterEvent {
            time_ms: now.as_millis().try_into().unwrap_or(i64::MAX),
            kind: incident.kind().to_owned(),
            text: incident.to_string(),
            reason: reason.to_owned(),
        }));
        &mut events[0]
    }
}
