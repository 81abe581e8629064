//! Limits for tenants: the actions of `Maintenance.Downgrade` that list and change them, and the
//! checks of users. The state machine enforces the quotas of prefixes.

use proto::limits::{LIMITS_MAX, LimitAction, LimitChange, NAME_BYTES_MAX};
use services::Caller;
use state::{Command, Refusal};
use tokio::time::Instant;
use tonic::Status;

use crate::error;
use crate::service::Service;
use crate::tenants::WatcherPlace;

impl Service {
    /// Whether any user has limits.
    pub(crate) fn has_user_limits(&self) -> bool {
        self.handle.peek(|state| state.limits().has_user_limits())
    }

    /// Counts a call of a user, and refuses it if the user is at its limit of requests.
    pub(crate) fn check_rate(&self, user: &str) -> Result<(), Status> {
        let limit = self.handle.peek(|state| state.limits().user(user)?.requests_per_second);
        limit.map_or(Ok(()), |per_second| self.tenants.admit(user, per_second, Instant::now()))
    }

    /// Counts a new watcher of a user, and refuses it if the user is at its limit of watchers.
    pub(crate) fn count_watcher(&self, user: &str) -> Result<WatcherPlace, Status> {
        if user.is_empty() {
            return Ok(WatcherPlace::default());
        }
        let limit = self.handle.peek(|state| state.limits().user(user)?.watchers_max);
        self.tenants.add_watcher(user, limit)
    }

    /// Carries out an action, and returns the encoded list of all limits.
    pub(crate) async fn limit_action(
        &self,
        caller: &Caller,
        action: LimitAction,
        argument: &str,
    ) -> Result<String, Status> {
        match action {
            LimitAction::List => self.linearize().await?,
            LimitAction::Change => self.change_limits(caller, argument).await?,
            _ => return Err(error::unknown_action()),
        }
        let limits = self.handle.published().limits().list();
        self.tenants.retain(&limits);
        Ok(limits.to_answer())
    }

    async fn change_limits(&self, caller: &Caller, argument: &str) -> Result<(), Status> {
        let mut change =
            LimitChange::from_argument(argument).ok_or_else(error::wrong_limit_argument)?;
        if !change.is_valid() {
            return Err(Status::invalid_argument(format!(
                "etcdd: a prefix can have up to {NAME_BYTES_MAX} bytes, and the name of a user 1 \
                 to {NAME_BYTES_MAX}"
            )));
        }
        if let LimitChange::SetQuota(quota) = change {
            let flow = self.queues.flow(caller, "");
            let counted = self.read_for(flow, move |state| {
                state.limits().counted(&state.snapshot.reader(), &quota).map(Ok)
            });
            change = LimitChange::SetQuota(counted.await?);
        }
        let header = self.identify(caller).await?.header();
        let command = Command { header, ..state::change_limits(&change) };
        if let Some(why) = self.handle.peek(|state| state.forbids(&command)) {
            return Err(error::forbidden(why));
        }
        self.handle.propose(command).await.map(drop).map_err(|why| match why {
            host::Error::NotCapable => error::limits_need_upgrade(),
            // The usual status of this refusal would tell the client that this member is too old.
            host::Error::Refused(Refusal::Unsupported) => error::changed_meanwhile(),
            host::Error::Refused(Refusal::KeyNotFound) => missing(&change),
            host::Error::Refused(Refusal::KeyLength) => Status::failed_precondition(format!(
                "etcdd: a cluster can have up to {LIMITS_MAX} quotas, and as many limits of users"
            )),
            why => error::of_write(&self.handle, why),
        })
    }
}

/// The status for the deletion of a limit that does not exist.
fn missing(change: &LimitChange) -> Status {
    Status::not_found(match change {
        LimitChange::DeleteQuota(prefix) => {
            format!("etcdd: prefix \"{}\" has no quota", prefix.escape_ascii())
        }
        LimitChange::DeleteUserLimit(user) => format!("etcdd: user {user:?} has no limits"),
        _ => "etcdd: there is no such limit".to_owned(),
    })
}
