//! The client's error type. Its variants distinguish whether the request may have been executed.

use std::error::Error as _;
use std::fmt;

use tls::innermost;
use tonic::{Code, ConnectError, Status, TimeoutExpired};

use proto::Reason;

/// Why a call or a watch failed. The `Display` output matches that of etcd's own clients.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Error {
    /// Revisions that the watch has not delivered yet were compacted. A new watch can start from
    /// `revision`.
    Compacted {
        /// The compaction revision.
        revision: i64,
    },
    /// The client could not connect to a member, so it did not send the request.
    Connect {
        /// Why connecting failed.
        message: String,
    },
    /// The credentials are malformed, so the client cannot send them.
    Credentials {
        /// Why the credentials cannot be sent.
        why: &'static str,
    },
    /// The timeout expired. Whether the request was executed is unknown.
    Deadline {
        /// The error of the last failed attempt, if there was one.
        last: Option<Box<Error>>,
    },
    /// An endpoint is invalid.
    Endpoint {
        /// The endpoint, as configured.
        endpoint: String,
        /// Why it is invalid.
        why: &'static str,
    },
    /// The session does not hold the lock or lead the election, because its key was deleted.
    /// Usually its lease has expired.
    NotOwner {
        /// The error message, in etcd's wording.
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
    /// The certificate or key files are unusable.
    Tls(tls::Error),
    /// The connection broke. Whether the request was executed is unknown.
    Transport {
        /// What failed.
        message: String,
    },
    /// A member canceled a watch, or did not create it.
    WatchCanceled {
        /// The cancel reason that the member sent.
        reason: String,
    },
}

impl Error {
    /// Returns which of etcd's well-known errors this is.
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

    /// Builds one of etcd's errors on the client side. etcd's client library does the same if a
    /// response reports a failure only through a field's value, such as a TTL of 0.
    pub(crate) fn refused(code: Code, reason: Reason) -> Self {
        let message = reason.message().unwrap_or_default().to_owned();
        Self::Refused { code, message, reason }
    }

    /// Converts a gRPC status to an error. A status with an error source comes from the local
    /// connection, not from a member.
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

/// Returns whether etcd's Go client converts this error to its own error type. It prints such
/// errors without their gRPC code, and all others with it.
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

// `Display` is implemented by hand, because the message format depends on the reason, and the error
// source is optional.
impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let write_grpc_error = |f: &mut fmt::Formatter<'_>, code: Code, message: &str| {
            write!(f, "rpc error: code = {} desc = {message}", code_name(code))
        };
        match self {
            Self::Compacted { .. } => {
                f.write_str("etcdserver: mvcc: required revision has been compacted")
            }
            Self::Connect { message } | Self::Transport { message } => {
                write_grpc_error(f, Code::Unavailable, message)
            }
            Self::Credentials { why } => f.write_str(why),
            Self::Deadline { .. } => f.write_str("context deadline exceeded"),
            Self::Endpoint { endpoint, why } => write!(f, "endpoint {endpoint:?}: {why}"),
            Self::NotOwner { message } => f.write_str(message),
            Self::Refused { message, reason, .. } if is_typed_in_go(*reason) => {
                f.write_str(message)
            }
            Self::Refused { code, message, .. } => write_grpc_error(f, *code, message),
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

/// Extracts the message from a watch's cancel reason. For a missing permission or an invalid token,
/// the member prefixes the message with the gRPC code.
pub(crate) fn strip_grpc_code(reason: &str) -> &str {
    let without_prefix = reason.strip_prefix("rpc error: code = ");
    without_prefix
        .and_then(|without_prefix| without_prefix.split_once(" desc = "))
        .map_or(reason, |(_, message)| message)
}

/// Returns the name of a status code as etcd's clients spell it.
fn code_name(code: Code) -> String {
    match code {
        Code::Cancelled => "Canceled".to_owned(),
        code => format!("{code:?}"),
    }
}
