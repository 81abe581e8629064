//! Alarms, which report a problem of one member to the whole cluster.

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
use crate::tables::{ALARMS, damaged, each};

/// The active alarms: a set of member ids and alarm types. The id is 0 if the member is not known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alarms {
    on: BTreeSet<(u64, i32)>,
}

impl Alarms {
    pub(crate) fn open(view: &dyn View) -> Result<Self, Fault> {
        let mut alarms = Self::default();
        each(view, ALARMS, &mut |key, _| {
            let alarm =
                AlarmMember::decode(key).map_err(|_| damaged(ALARMS, "an alarm is malformed"))?;
            alarms.on.insert((alarm.member_id, alarm.alarm));
            Ok(())
        })?;
        Ok(alarms)
    }

    /// Whether this alarm is active for any member.
    #[must_use]
    pub fn any(&self, kind: AlarmType) -> bool {
        self.on.iter().any(|(_, one)| *one == i32::from(kind))
    }

    /// Whether an alarm makes members refuse commands.
    pub(crate) fn restrict_commands(&self) -> bool {
        self.any(AlarmType::Nospace) || self.any(AlarmType::Corrupt)
    }

    /// The alarms of one type, sorted by member. [`AlarmType::None`] stands for all types.
    #[must_use]
    pub fn of(&self, kind: AlarmType) -> Vec<AlarmMember> {
        self.of_number(kind.into())
    }

    fn of_number(&self, kind: i32) -> Vec<AlarmMember> {
        let wanted = |one: i32| kind == i32::from(AlarmType::None) || one == kind;
        let of_kind = self.on.iter().filter(|(_, one)| wanted(*one));
        of_kind.map(|(member, one)| AlarmMember { member_id: *member, alarm: *one }).collect()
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
    let one = AlarmMember { member_id: request.member_id, alarm: request.alarm };
    let key = || Bytes::from(one.encode_to_vec());
    let place = (one.member_id, one.alarm);
    let listed = match AlarmAction::try_from(request.action) {
        Ok(AlarmAction::Get) => alarms.of_number(one.alarm),
        // This type stands for all types, so it cannot be activated. etcd ignores the request, too.
        Ok(AlarmAction::Activate) if one.alarm == i32::from(AlarmType::None) => Vec::new(),
        Ok(AlarmAction::Activate) => {
            if Arc::make_mut(alarms).on.insert(place) {
                tables.put(ALARMS, key(), Bytes::new());
            }
            alloc::vec![one]
        }
        Ok(AlarmAction::Deactivate) => {
            if Arc::make_mut(alarms).on.remove(&place) {
                tables.delete(ALARMS, key());
                alloc::vec![one]
            } else {
                Vec::new()
            }
        }
        Err(_) => return Err(Refusal::AlarmAction),
    };
    Ok(AlarmResponse { header: header(revision), alarms: listed })
}
