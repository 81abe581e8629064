//! Asks several members the same question at once.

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

/// How long a member may answer [`PeerResponse::Pending`]. This is enough for a hash of tens of
/// gigabytes, and a member whose disk hangs does not prevent all later checks.
const PENDING_MAX: Duration = Duration::from_secs(1_800);

/// What each member has answered.
pub(crate) type PeerResponses = BTreeMap<NodeId, Result<PeerResponse, TaskError>>;

/// Whether a member's program does not know the question. A member that fails has another error.
pub(crate) fn is_unsupported(response: &Result<PeerResponse, TaskError>) -> bool {
    matches!(response, Err(TaskError::Call(CallError::NoAnswer)))
}

/// The version of etcd that a member implements; `None` if it has not answered.
pub(crate) fn reported_version(responses: &PeerResponses, id: NodeId) -> Option<Version> {
    match responses.get(&id)? {
        Ok(PeerResponse::Version(text)) => text.parse().ok(),
        _ => None,
    }
}

/// The highest command level that a member knows; `None` if the question has failed.
pub(crate) fn reported_level(responses: &PeerResponses, id: NodeId) -> Option<Level> {
    match responses.get(&id)? {
        Ok(PeerResponse::Level(reported_level)) => {
            Some(Level(u16::try_from(*reported_level).unwrap_or(u16::MAX)))
        }
        response => is_unsupported(response).then_some(Level::FIRST),
    }
}

/// A question to several members.
pub(crate) struct Broadcast {
    request: PeerRequest,
    deadline: Time,
    in_flight: BTreeMap<NodeId, TaskId>,
    responses: PeerResponses,
}

impl Broadcast {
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

    /// Waits until each member has answered or failed.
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
