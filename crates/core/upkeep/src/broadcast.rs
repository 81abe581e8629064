//! Sends one peer request to several members concurrently, and collects their responses.

use alloc::collections::BTreeMap;
use core::mem;
use core::time::Duration;

use state::{Level, Version};
use transport::CallError;
use units::{NodeId, Time};

use crate::effect::{Task, TaskId};
use crate::error::TaskError;
use crate::io::TaskIo;
use crate::peer_rpc::{PeerRequest, PeerResponse};
use crate::request_error::{RequestError, TimeoutCause};

/// How long a member may keep responding with [`PeerResponse::Pending`]. The limit is long enough
/// to hash tens of gigabytes. Without it, a member with a hung disk would block all later
/// corruption checks.
const PENDING_MAX: Duration = Duration::from_secs(1_800);

/// The response or error of each member.
pub(crate) type PeerResponses = BTreeMap<NodeId, Result<PeerResponse, TaskError>>;

/// Returns whether the member received the request but does not implement it, as with etcd. A
/// member that is down or fails produces a different error.
pub(crate) fn is_unsupported(response: &Result<PeerResponse, TaskError>) -> bool {
    matches!(response, Err(TaskError::Call(CallError::NoAnswer)))
}

/// Returns the etcd version that a member implements, or `None` if it did not report one.
pub(crate) fn reported_version(responses: &PeerResponses, id: NodeId) -> Option<Version> {
    match responses.get(&id)? {
        Ok(PeerResponse::Version(text)) => text.parse().ok(),
        _ => None,
    }
}

/// Returns the highest command level that a member supports, or `None` if the request failed.
pub(crate) fn reported_level(responses: &PeerResponses, id: NodeId) -> Option<Level> {
    match responses.get(&id)? {
        Ok(PeerResponse::Level(level)) => Some(Level(u16::try_from(*level).unwrap_or(u16::MAX))),
        _ => None,
    }
}

/// A request that is in flight to several members.
pub(crate) struct Broadcast {
    request: PeerRequest,
    /// After this time, a `Pending` response counts as a timeout.
    deadline: Time,
    in_flight: BTreeMap<NodeId, TaskId>,
    responses: PeerResponses,
}

impl Broadcast {
    /// Sends `request` to each of the members.
    pub(crate) fn start(
        io: &mut TaskIo,
        members: impl IntoIterator<Item = NodeId>,
        request: PeerRequest,
    ) -> Self {
        let in_flight = members.into_iter().map(|to| (to, io.run(Task::Call { to, request })));
        Self {
            request,
            in_flight: in_flight.collect(),
            deadline: io.now + PENDING_MAX,
            responses: PeerResponses::new(),
        }
    }

    /// Returns the responses once every member has responded or failed, and `None` until then.
    /// Resends the request to members that respond with `Pending`.
    pub(crate) fn wait(&mut self, io: &mut TaskIo) -> Option<PeerResponses> {
        self.in_flight.retain(|&to, task| {
            let response = match io.response(*task) {
                None => return true,
                Some(Ok(PeerResponse::Pending(()))) if io.now < self.deadline => {
                    *task = io.run(Task::Call { to, request: self.request });
                    return true;
                }
                Some(Ok(PeerResponse::Pending(()))) => {
                    Err(RequestError::TimedOut(TimeoutCause::Unknown).into())
                }
                Some(response) => response,
            };
            self.responses.insert(to, response);
            false
        });
        self.in_flight.is_empty().then(|| mem::take(&mut self.responses))
    }
}
