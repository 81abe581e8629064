//! The errors of the client. They differ in what is known about the execution of the request.

use std::error::Error as _;
use std::fmt;

use tls::innermost;
use tonic::{Code, ConnectError, Status, TimeoutExpired};

use proto::Reason;

/// Why a call or a watch failed. The text of an error is the one that etcd's own clients show.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Error {
    /// Revisions that a watch has not seen yet are compacted. A new watch can start from
    /// `revision`.
    Compacted {
        /// The revision up to which the history is compacted.
        revision: i64,
    },
    /// The client could not connect to a member, so it did not send the request.
    Connect {
        /// Why connecting failed.
        message: String,
    },
    /// The client cannot send its credentials.
    Credentials {
        /// Why they cannot be sent.
        why: &'static str,
    },
    /// The timeout expired. Whether the request was executed is unknown.
    Deadline {
        /// The error of the last failed attempt, if there was one.
        last: Option<Box<Error>>,
    },
    /// An endpoint is invalid.
    Endpoint {
        /// The endpoint, as it was given.
        endpoint: String,
        /// Why it is invalid.
        why: &'static str,
    },
    /// The session does not hold the lock or lead the election, because its key was deleted.
    /// Usually its lease has expired.
    NotOwner {
        /// What the session has lost, in etcd's words.
        message: String,
    },
    /// A member rejected the request.
    Refused {
        /// The gRPC status code.
        code: Code,
        /// The member's message.
        message: String,
        /// Which of etcd's errors this is.
        reason: Reason,
    },
    /// The files with certificates or keys cannot be used.
    Tls(tls::Error),
    /// The connection broke. Whether the request was executed is unknown.
    Transport {
        /// What failed.
        message: String,
    },
    /// A member canceled a watch, or did not create it.
    WatchCanceled {
        /// The reason that the member gives.
        reason: String,
    },
}

impl Error {
    /// Which of etcd's errors this is.
    pub fn reason(&self) -> Reason {
        match self {
            Self::Compacted { .. } => Reason::Compacted,
            Self::Refused { reason, .. } => *reason,
            Self::WatchCanceled { reason } => Reason::of(strip_grpc_code(reason)),
            Self::Connect { .. }
            | Self::Credentials { .. }
            | Self::Deadline { .. }
            | Self::Endpoint { .. }
            | Self::NotOwner { .. }
            | Self::Tls(_)
            | Self::Transport { .. } => Reason::Other,
        }
    }

    /// The error that etcd's client library returns itself because the response contains only a
    /// number.
    pub(crate) fn refused(code: Code, reason: Reason) -> Self {
        let message = reason.message().unwrap_or_default().to_owned();
        Self::Refused { code, message, reason }
    }

    /// The error that a status stands for. A status with a source comes from the local connection,
    /// and not from a member.
    pub(crate) fn from_status(status: &Status) -> Self {
        let mut source = status.source();
        let is_local = source.is_some();
        while let Some(error) = source {
            if error.is::<ConnectError>() {
                return Self::Connect { message: innermost(error) };
            }
            if error.is::<TimeoutExpired>() {
                return Self::Deadline { last: None };
            }
            source = error.source();
        }
        let message = status.message().to_owned();
        match status.code() {
            // The code of a local error comes from `tonic`, not from a member, so it is ignored.
            _ if is_local => {
                Self::Transport { message: status.source().map_or(message, innermost) }
            }
            Code::DeadlineExceeded => Self::Deadline { last: None },
            code => Self::Refused { code, reason: Reason::of(&message), message },
        }
    }
}

/// Whether etcd's Go client converts this error to a type of its own. It shows such errors without
/// their gRPC code, and all others with it.
fn is_typed_in_go(reason: Reason) -> bool {
    !matches!(
        reason,
        Reason::Canceled
            | Reason::DeadlineExceeded
            | Reason::InvalidClientApiVersion
            | Reason::Other
            | Reason::PermissionNotGiven
            | Reason::TimeoutWaitAppliedIndex
            | Reason::WatchCanceled
    )
}

// Not derived, because a text depends on its reason, and the source is optional.
impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let as_grpc = |f: &mut fmt::Formatter<'_>, code: Code, message: &str| {
            write!(f, "rpc error: code = {} desc = {message}", code_name(code))
        };
        match self {
            Self::Compacted { .. } => {
                f.write_str("etcdserver: mvcc: required revision has been compacted")
            }
            Self::Connect { message } | Self::Transport { message } => {
                as_grpc(f, Code::Unavailable, message)
            }
            Self::Credentials { why } => f.write_str(why),
            Self::Deadline { .. } => f.write_str("context deadline exceeded"),
            Self::Endpoint { endpoint, why } => write!(f, "endpoint {endpoint:?}: {why}"),
            Self::NotOwner { message } => f.write_str(message),
            Self::Refused { message, reason, .. } if is_typed_in_go(*reason) => {
                f.write_str(message)
            }
            Self::Refused { code, message, .. } => as_grpc(f, *code, message),
            Self::Tls(error) => error.fmt(f),
            Self::WatchCanceled { reason } => f.write_str(reason),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Deadline { last: Some(last) } => Some(&**last),
            _ => None,
        }
    }
}

/// The message in a member's reason for canceling a watch. If a permission is missing or a token is
/// invalid, the member puts the gRPC code before the message.
pub(crate) fn strip_grpc_code(reason: &str) -> &str {
    let coded = reason.strip_prefix("rpc error: code = ");
    coded.and_then(|coded| coded.split_once(" desc = ")).map_or(reason, |(_, message)| message)
}

/// The name of a status code in the messages of etcd's clients.
fn code_name(code: Code) -> String {
    match code {
        Code::Cancelled => "Canceled".to_owned(),
        code => format!("{code:?}"),
    }
}
