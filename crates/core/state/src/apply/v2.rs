//! Applies writes of etcd's v2 API to the v2 store.
//!
//! A write can fail with a [`Rejection`] or a [`Refusal`]. A rejection is a v2 API error, such as a
//! missing key, and is part of the [`Outcome`]. A refusal comes from an alarm, a permission or the
//! quota.

use backend::Fault;
use prost::Message;
use proto::etcdserverpb::AlarmType;
use v2store::{Event, Method, Rejection, Request};

use crate::Command;
use crate::apply::context::ApplyContext;
use crate::codec::operation::{OwnCommand, V2Write};
use crate::outcome::Outcome;
use crate::queries::response::ResponseCollector;
use crate::records::quota;
use crate::refusal::Refusal;
use crate::v2::check_user;

impl ApplyContext<'_> {
    /// Checks alarms, permissions and the storage quota as for any other command, and then runs the
    /// request.
    pub(crate) fn apply_v2(
        &mut self,
        command: &Command,
        write: V2Write<'_>,
    ) -> Result<Result<Outcome, Refusal>, Fault> {
        let Some(request) = write.decode() else { return Ok(Err(Refusal::Unsupported)) };
        let cost = quota::cost(command);
        // A request imported from etcd's log skips the checks, because etcd applied it regardless
        // of alarms and v3 users.
        let needs_checks = !write.is_imported();
        if needs_checks && self.alarms.any(AlarmType::Corrupt) {
            return Ok(Err(Refusal::Corrupt));
        }
        if needs_checks && cost > 0 && self.alarms.any(AlarmType::Nospace) {
            return Ok(Err(Refusal::NoSpace));
        }
        let user = command.header.as_ref().map_or("", |header| &header.username);
        if needs_checks
            && request.method() != Method::Sync
            && let Err(refusal) = check_user(&self.auth, self.batch.tables(), user)?
        {
            return Ok(Err(refusal));
        }
        // The quota may differ between members, so the write runs even if it exceeds the quota.
        let fits = self.fits_quota(cost);
        let response = match self.write_v2(&request)? {
            Ok(_) if !fits => {
                self.quota_exceeded = true;
                return Ok(Err(Refusal::NoSpace));
            }
            response => {
                response.transpose().filter(|_| self.collector != ResponseCollector::NotAwaited)
            }
        };
        let Some(response) = response else { return Ok(Ok(Outcome::Done)) };
        self.response_bytes +=
            response.as_ref().map_or_else(Message::encoded_len, Event::encoded_len);
        Ok(Ok(Outcome::V2(response.into())))
    }

    /// Applies a request that has passed all checks, in several chunks if it is large.
    pub(crate) fn write_v2(
        &mut self,
        request: &Request,
    ) -> Result<Result<Option<Event>, Rejection>, Fault> {
        let bytes_max = self.batch_bytes_max;
        let first_chunk = v2store::apply(self.batch.tables_mut(), request, bytes_max)?;
        // The batch counts only the memory of v3 keyspace changes. Add the v2 changes to
        // `response_bytes`, so that they count towards the batch's memory limit too.
        self.response_bytes += first_chunk.memory_bytes;
        self.v2 = first_chunk.summary;
        self.track_v2_write(request, first_chunk.events);
        let mut remaining = first_chunk.continuation;
        while let Some(request) = remaining {
            self.write_chunk(&OwnCommand::V2(request.clone()).into())?;
            let chunk = v2store::apply(self.batch.tables_mut(), &request, bytes_max)?;
            self.track_v2_write(&request, chunk.events);
            self.v2 = chunk.summary;
            remaining = chunk.continuation;
        }
        Ok(first_chunk.result)
    }
}
