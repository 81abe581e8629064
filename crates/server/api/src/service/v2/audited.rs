//! Records the calls of a v2 session in the audit log.

use std::sync::Arc;

use bytes::Bytes;
use services::v2::{
    Event, Events, Failure, Listing, Method, Path, Probes, Query, Request, Session, Statistics,
    Suffix,
};
use services::{Caller, async_trait};

use super::permissions::V2Login;
use crate::audit::AuditLog;
use crate::audit::subject::{AuditClass, AuditSubject, KeyOperation};
use crate::shared::ApiContext;
use crate::shared::audit_record::AuditRecord;

/// Wraps a v2 session, and writes an audit record for each call.
pub(super) struct AuditedSession {
    log: Arc<AuditLog>,
    shared: ApiContext,
    caller: Caller,
    session: Box<dyn Session>,
    user: String,
}

impl AuditedSession {
    /// Wraps the result of a login. Every v2 request logs in, so only failed logins are recorded.
    pub(super) fn start(
        log: &Arc<AuditLog>,
        shared: &ApiContext,
        caller: &Caller,
        login: V2Login,
        session: Result<impl Session + 'static, Failure>,
    ) -> Result<Self, Failure> {
        let mut record = AuditRecord::new(
            log,
            shared,
            caller,
            "v2/Login",
            AuditSubject::new(AuditClass::IfDenied),
        );
        record.set_user(&login.user);
        record.finish_v2(if login.has_failed {
            Some(&Failure::Denied)
        } else {
            session.as_ref().err()
        });
        let user = if login.has_failed { String::new() } else { login.user };
        Ok(Self {
            log: Arc::clone(log),
            shared: shared.clone(),
            caller: caller.clone(),
            session: Box::new(session?),
            user,
        })
    }

    fn start_record(&self, name: &'static str, subject: AuditSubject) -> Box<AuditRecord<'_>> {
        let mut record = AuditRecord::new(&self.log, &self.shared, &self.caller, name, subject);
        record.set_user(&self.user);
        record
    }

    /// Starts the audit record of a call on a v2 node (a key or a directory).
    ///
    /// The v2 store also keeps users and roles in nodes. Those are logged as accounts instead of
    /// keys, so that a key prefix that is excluded from auditing cannot hide changes to them.
    fn start_node_record(
        &self,
        name: &'static str,
        operation: KeyOperation,
        path: &Path,
    ) -> Box<AuditRecord<'_>> {
        let mut subject = AuditSubject::new(if operation.is_write() {
            AuditClass::Always
        } else {
            AuditClass::Read
        });
        // The paths are equal for an ordinary key, and differ for a user or a role.
        match *path == Path::key(path.relative()) {
            true => subject.key(operation, &Bytes::copy_from_slice(path.relative())),
            false => subject.text("account", path.relative()),
        };
        self.start_record(name, subject)
    }
}

#[async_trait]
impl Session for AuditedSession {
    async fn apply(&self, request: &Request, suffix: Suffix) -> Result<Event, Failure> {
        let (name, operation) = match request.method() {
            Method::Delete => ("v2/Delete", KeyOperation::Delete),
            Method::Post => ("v2/Post", KeyOperation::Put),
            _ => ("v2/Put", KeyOperation::Put),
        };
        let record =
            self.start_node_record(name, operation, &request.path().ok_or(Failure::Denied)?);
        finish(record, self.session.apply(request, suffix).await)
    }

    async fn get(&self, query: &Query) -> Result<(Listing, u64), Failure> {
        finish(
            self.start_node_record("v2/Get", KeyOperation::Get, &query.path),
            self.session.get(query).await,
        )
    }

    async fn watch(&self, query: &Query, wait_index: u64) -> Result<(Events, u64), Failure> {
        let record = self.start_node_record("v2/Watch", KeyOperation::Watch, &query.path);
        finish(record, self.session.watch(query, wait_index).await)
    }

    async fn statistics(&self) -> Result<Statistics, Failure> {
        finish(
            self.start_record("v2/Stats", AuditSubject::new(AuditClass::IfDenied)),
            self.session.statistics().await,
        )
    }

    async fn probe_peers(&self) -> Vec<Probes> {
        self.session.probe_peers().await
    }

    fn check_root(&self) -> Result<(), Failure> {
        finish(
            self.start_record("v2/Auth", AuditSubject::new(AuditClass::IfDenied)),
            self.session.check_root(),
        )
    }

    async fn hash(&self, password: &str) -> Result<String, Failure> {
        self.session.hash(password).await
    }

    async fn administrator(&self) -> Result<Caller, Failure> {
        finish(
            self.start_record("v2/Members", AuditSubject::new(AuditClass::Always)),
            self.session.administrator().await,
        )
    }
}

fn finish<T>(mut record: Box<AuditRecord<'_>>, result: Result<T, Failure>) -> Result<T, Failure> {
    record.finish_v2(result.as_ref().err());
    result
}
