//! An open PostgreSQL connection. It has no background task: it makes progress only during a call,
//! on the caller's thread. A failed call returns a [`Fault`].

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use journal::{Fault, FaultKind};
use tokio::time;
use tokio_postgres::error::{DbError, Severity};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Connection, Row};

use crate::fault;
use crate::secure::PostgresTlsStream;
use crate::socket::PostgresSocket;

/// The time limit for a statement. It is ample for a batch of several MiB, and lets a member find
/// the new primary soon after the old one disappears. It exceeds `lock_timeout` in the schema.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(5);

/// A query parameter with its type. Explicit types save the round trip that would prepare the
/// statement.
pub(crate) type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// A logged-in connection. It must not be used after a fault.
pub(crate) struct PostgresSession {
    client: Client,
    connection: Connection<PostgresSocket, PostgresTlsStream>,
}

/// The result of a successful statement.
pub(crate) struct StatementResult<T> {
    pub(crate) value: T,
    /// The last warning that may concern the commit, among those received since the previous
    /// statement.
    warning: Option<String>,
}

impl PostgresSession {
    pub(crate) fn new(
        client: Client,
        connection: Connection<PostgresSocket, PostgresTlsStream>,
    ) -> Self {
        Self { client, connection }
    }

    /// Runs one statement, and waits for its commit.
    pub(crate) async fn query(
        &mut self,
        sql: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<StatementResult<Vec<Row>>, Fault> {
        drive(&mut self.connection, self.client.query_typed(sql, parameters)).await
    }

    /// Runs statements without parameters, in one transaction.
    pub(crate) async fn execute_script(&mut self, sql: &str) -> Result<StatementResult<()>, Fault> {
        drive(&mut self.connection, self.client.batch_execute(sql)).await
    }

    /// Sends the termination message to the server, if that is possible without blocking.
    pub(crate) fn close(self) {
        let Self { client, mut connection } = self;
        drop(client);
        // A failure is harmless: the server notices the closed socket, and only logs it.
        let _best_effort = connection.poll_message(&mut Context::from_waker(Waker::noop()));
    }
}

impl<T> StatementResult<T> {
    /// Returns the value, or a fault if the server sent a warning.
    ///
    /// If the wait for a synchronous standby is cancelled, the server reports success with a
    /// warning. That warning has no SQLSTATE of its own, and its text is localized. So every
    /// warning that may concern the commit makes the outcome unknown.
    pub(crate) fn without_warning(self) -> Result<T, Fault> {
        match self.warning {
            Some(warning) => {
                Err(Fault::new(FaultKind::Unreachable, format!("the server warns: {warning}")))
            }
            None => Ok(self.value),
        }
    }
}

/// Polls a call and its connection together. The connection yields each warning before it delivers
/// any later message to the call. So all warnings of a call are known by the time it completes.
async fn drive<T>(
    connection: &mut Connection<PostgresSocket, PostgresTlsStream>,
    call: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<StatementResult<T>, Fault> {
    let mut call = pin!(call);
    let mut warning = None;
    let call_and_connection = poll_fn(|context| {
        let disconnected = poll_connection(connection, context, &mut warning);
        match (call.as_mut().poll(context), disconnected) {
            // Prefer the server's error, which is more informative than "connection closed".
            (Poll::Ready(Err(error)), _) => Poll::Ready(Err(fault::classify(&error))),
            (_, Poll::Ready(fault)) => Poll::Ready(Err(fault)),
            (Poll::Ready(Ok(value)), Poll::Pending) => Poll::Ready(Ok(value)),
            (Poll::Pending, Poll::Pending) => Poll::Pending,
        }
    });
    let result = time::timeout(STATEMENT_TIMEOUT, call_and_connection).await;
    let value = result.map_err(|_| fault::timed_out(STATEMENT_TIMEOUT))??;
    Ok(StatementResult { value, warning })
}

/// Returns whether a notice is a warning that the commit may have raised. A warning with a context
/// (`where_`) does not count, because it was raised inside a function, before the commit. This
/// matters when transaction ID wraparound is near, because every write then gets such a warning.
fn may_concern_commit(notice: &DbError) -> bool {
    matches!(notice.parsed_severity(), Some(Severity::Warning) | None) && notice.where_().is_none()
}

/// Drives the connection, and records warnings. Returns `Ready` when the connection is lost.
fn poll_connection(
    connection: &mut Connection<PostgresSocket, PostgresTlsStream>,
    context: &mut Context<'_>,
    warning: &mut Option<String>,
) -> Poll<Fault> {
    loop {
        match std::task::ready!(connection.poll_message(context)) {
            Some(Ok(AsyncMessage::Notice(notice))) if may_concern_commit(&notice) => {
                *warning = Some(notice.message().to_owned());
            }
            Some(Ok(_)) => {}
            Some(Err(error)) => return Poll::Ready(fault::classify(&error)),
            None => return Poll::Ready(Fault::new(FaultKind::Unreachable, "connection closed")),
        }
    }
}
