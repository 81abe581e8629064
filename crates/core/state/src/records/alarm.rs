//! Alarms, with which a member reports a problem to the whole cluster.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use backend::{Fault, View};
use bytes::Bytes;
use mvcc::Overlay;
use prost::Message;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType};
use units::Revision;

use crate::refusal::{Refusal, header};
use crate::tables::{ALARMS, damaged, for_each_record};

/// The active alarms, as pairs of a member ID and an alarm type. The ID is 0 if the member is
/// unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alarms {
    active: BTreeSet<(u64, i32)>,
}

impl Alarms {
    pub(crate) fn open(view: &dyn View) -> Result<Self, Fault> {
        let mut alarms = Self::default();
        for_each_record(view, ALARMS, &mut |key, _| {
            let alarm =
                AlarmMember::decode(key).map_err(|_| damaged(ALARMS, "an alarm is malformed"))?;
            alarms.active.insert((alarm.member_id, alarm.alarm));
            Ok(())
        })?;
        Ok(alarms)
    }

    /// Returns whether an alarm of this type is active for any member.
    #[must_use]
    pub fn any(&self, kind: AlarmType) -> bool {
        self.active.iter().any(|(_, alarm_type)| *alarm_type == i32::from(kind))
    }

    /// Returns whether an active alarm makes members refuse commands.
    pub(crate) fn is_restricting_commands(&self) -> bool {
        self.any(AlarmType::Nospace) || self.any(AlarmType::Corrupt)
    }

    /// Returns the alarms of one type, sorted by member. [`AlarmType::None`] selects all types.
    #[must_use]
    pub fn of(&self, kind: AlarmType) -> Vec<AlarmMember> {
        self.of_raw_type(kind.into())
    }

    fn of_raw_type(&self, kind: i32) -> Vec<AlarmMember> {
        let is_match = |alarm_type: i32| kind == i32::from(AlarmType::None) || alarm_type == kind;
        let of_kind = self.active.iter().filter(|(_, alarm_type)| is_match(*alarm_type));
        of_kind
            .map(|(member, alarm_type)| AlarmMember { member_id: *member, alarm: *alarm_type })
            .collect()
    }
}

/// Activates or deactivates an alarm, or lists alarms. Activating an active alarm and deactivating
/// an inactive one change nothing. Unknown types are accepted, because a later version may define
/// them.
pub(crate) fn apply(
    request: &AlarmRequest,
    alarms: &mut Arc<Alarms>,
    tables: &mut Overlay,
    revision: Revision,
) -> Result<AlarmResponse, Refusal> {
    let alarm = AlarmMember { member_id: request.member_id, alarm: request.alarm };
    let key = || Bytes::from(alarm.encode_to_vec());
    let entry = (alarm.member_id, alarm.alarm);
    let listed = match AlarmAction::try_from(request.action) {
        Ok(AlarmAction::Get) => alarms.of_raw_type(alarm.alarm),
        // `None` is the wildcard type, so it cannot be activated. etcd ignores the request too.
        Ok(AlarmAction::Activate) if alarm.alarm == i32::from(AlarmType::None) => Vec::new(),
        Ok(AlarmAction::Activate) => {
            if Arc::make_mut(alarms).active.insert(entry) {
                tables.put(ALARMS, key(), Bytes::new());
            }
            alloc::vec![alarm]
        }
        Ok(AlarmAction::Deactivate) => {
            if Arc::make_mut(alarms).active.remove(&entry) {
                tables.delete(ALARMS, key());
                alloc::vec![alarm]
            } else {
                Vec::new()
            }
        }
        Err(_) => return Err(Refusal::AlarmAction),
    };
    Ok(AlarmResponse { header: header(revision), alarms: listed })
}
