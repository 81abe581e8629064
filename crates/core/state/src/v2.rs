//! The v2 API in the state machine. The store itself is the crate `v2store`.
//!
//! ```text
//!   Request ──► command ──► log ──► Outcome ──► answer ──► Event or Rejection
//!   Published::v2 ──► Store::get, Watch::poll
//! ```
//!
//! A request makes no revision and no event for watchers of the v3 API. Nodes expire when a
//! [sync](Request::sync) is applied. The machine has no calendar time, so its owner proposes that,
//! at [`Store::next_expiry_ns`].

use auth::Auth;
use backend::{Fault, View};
use prost::Message;
use proto::etcdserverpb::AlarmType;
use proto::spliced::PutResponse;
pub use v2store::{
    Action, Code, Counters, DEPTH_MAX, EVENTS_MAX, Event, Listing, Method, Node, Path, Rejection,
    Request, Scope, Store, Summary, Watch,
};

use crate::Command;
use crate::answer::Answering;
use crate::command::Work;
use crate::envelope::Envelope;
pub use crate::envelope::{command, request};
use crate::outcome::{Outcome, Refusal};
use crate::published::Published;
use crate::quota::{self, Quota};

/// The answer in the outcome of a [`command`]. A sync has none.
#[must_use]
pub fn answer(outcome: &Outcome) -> Option<Result<Event, Rejection>> {
    let Outcome::Put(PutResponse { prev_kv: Some(bytes), .. }) = outcome else { return None };
    let Answer { event, rejection } = Answer::decode(bytes.clone()).ok()?;
    event.map(Ok).or(rejection.map(Err))
}

/// Checks that the authentication of the v3 API does not forbid a use of the v2 store. `user` is a
/// user of the v3 API, or empty. Writes are checked again when they are applied.
///
/// While that authentication is enabled, only its root users can use the store, until one of them
/// enables the authentication of the v2 API. The front end checks the users of the v2 API.
///
/// # Errors
///
/// A fault of the engine. The inner error means that the user has no permission.
pub fn permit(published: &Published, user: &str) -> Result<Result<(), Refusal>, Fault> {
    check_user(&published.auth, &**published.snapshot.view(), user)
}

fn check_user(auth: &Auth, view: &dyn View, user: &str) -> Result<Result<(), Refusal>, Fault> {
    let Err(refusal) = auth.check_root(user) else { return Ok(Ok(())) };
    Ok(if Store::open(view)?.is_auth_enabled()? { Ok(()) } else { Err(refusal.into()) })
}

/// `Outcome` is released and gets no variant, so the previous value of a put carries this.
#[derive(Message)]
struct Answer {
    #[prost(message, optional, tag = "1")]
    event: Option<Event>,
    #[prost(message, optional, tag = "2")]
    rejection: Option<Rejection>,
}

impl Work<'_> {
    /// Checks alarms, permissions and the quota as for other commands, and runs the request.
    pub(crate) fn apply_v2(
        &mut self,
        command: &Command,
        envelope: Envelope<'_>,
    ) -> Result<Result<Outcome, Refusal>, Fault> {
        let Some(request) = envelope.open() else { return Ok(Err(Refusal::Unsupported)) };
        let cost = quota::cost(command);
        // etcd has applied its requests regardless of alarms and of the users of the v3 API.
        let is_checked = !envelope.is_imported();
        if is_checked && self.alarms.any(AlarmType::Corrupt) {
            return Ok(Err(Refusal::Corrupt));
        }
        if is_checked && cost > 0 && self.alarms.any(AlarmType::Nospace) {
            return Ok(Err(Refusal::NoSpace));
        }
        let user = command.header.as_ref().map_or("", |header| &header.username);
        if is_checked
            && request.method() != Method::Sync
            && let Err(refusal) = check_user(&self.auth, self.group.tables(), user)?
        {
            return Ok(Err(refusal));
        }
        let size = quota::size(self.group.store(), self.lessor.count(), self.v2);
        let fits = Quota { bytes_max: self.config.quota_bytes }.allows(size, cost);
        let (event, rejection) = match self.write_v2(&request)? {
            Ok(_) if !fits => {
                self.exceeded = true;
                return Ok(Err(Refusal::NoSpace));
            }
            Ok(None) => return Ok(Ok(Outcome::Done)),
            Ok(event) => (event, None),
            Err(rejection) => (None, Some(rejection)),
        };
        if self.answering == Answering::Unwanted {
            return Ok(Ok(Outcome::Done));
        }
        let bytes = Answer { event, rejection }.encode_to_vec();
        self.answered_bytes += bytes.len();
        Ok(Ok(Outcome::Put(PutResponse { header: None, prev_kv: Some(bytes.into()) })))
    }

    /// Applies a request that has passed all checks, in as many pieces as it needs.
    pub(crate) fn write_v2(
        &mut self,
        request: &Request,
    ) -> Result<Result<Option<Event>, Rejection>, Fault> {
        let bytes_max = self.batch_bytes_max;
        let first = v2store::apply(self.group.tables_mut(), request, bytes_max)?;
        // The group does not count changes of other tables, but this number ends it, too.
        self.answered_bytes += first.memory_bytes;
        self.v2 = first.summary;
        self.follow_v2_write(request, first.events);
        let mut rest = first.rest;
        while let Some(request) = rest {
            self.write_piece(&command(&request))?;
            let written = v2store::apply(self.group.tables_mut(), &request, bytes_max)?;
            self.follow_v2_write(&request, written.events);
            (self.v2, rest) = (written.summary, written.rest);
        }
        Ok(first.answer)
    }
}
