//! Applying a write of the v2 API.

use backend::Fault;
use prost::Message;
use proto::etcdserverpb::AlarmType;
use v2store::{Event, Method, Rejection, Request};

use crate::Command;
use crate::apply::work::Work;
use crate::codec::operation::{V2Write, v2_command};
use crate::queries::answer::Answering;
use crate::records::quota;
use crate::refusal::Refusal;
use crate::v2::check_user;
use crate::verdict::Verdict;

impl Work<'_> {
    /// Checks alarms, permissions and the quota as for other commands, and runs the request.
    pub(crate) fn apply_v2(
        &mut self,
        command: &Command,
        write: V2Write<'_>,
    ) -> Result<Result<Verdict, Refusal>, Fault> {
        let Some(request) = write.decode() else { return Ok(Err(Refusal::Unsupported)) };
        let cost = quota::cost(command);
        // etcd has applied its requests regardless of alarms and of the users of the v3 API.
        let is_checked = !write.is_imported();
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
        let fits = self.fits_quota(cost);
        let answer = match self.write_v2(&request)? {
            Ok(_) if !fits => {
                self.exceeded = true;
                return Ok(Err(Refusal::NoSpace));
            }
            answer => answer.transpose().filter(|_| self.answering != Answering::Unwanted),
        };
        let Some(answer) = answer else { return Ok(Ok(Verdict::Done)) };
        self.answered_bytes +=
            answer.as_ref().map_or_else(Message::encoded_len, Event::encoded_len);
        Ok(Ok(Verdict::V2(answer.into())))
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
            self.write_piece(&v2_command(&request))?;
            let written = v2store::apply(self.group.tables_mut(), &request, bytes_max)?;
            self.follow_v2_write(&request, written.events);
            (self.v2, rest) = (written.summary, written.rest);
        }
        Ok(first.answer)
    }
}
