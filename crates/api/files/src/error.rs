//! The error for opening a snapshot or data directory, and the gRPC statuses for failed calls.

use std::io;
use std::path::PathBuf;

use proto::Reason;
use services::{Status, status};
use state::check::InvalidRequest;
use state::{Refusal, StreamRefusal};

/// The error for a snapshot file or data directory that cannot be opened. The message is a single
/// line.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A running member has locked this file.
    #[error("{} is in use by a running member: stop it, or read from its endpoint", .0.display())]
    InUse(PathBuf),
    /// The directory for the temporary copy cannot be created.
    #[error("cannot create a temporary directory: {0}; set TMPDIR to another place")]
    Scratch(io::Error),
    /// The source is missing or corrupt, it needs a component that is not compiled in, or a disk
    /// failed.
    #[error("{0}")]
    Unreadable(String),
}

pub(crate) fn from_datadir_error(error: datadir::Error) -> Error {
    match error {
        datadir::Error::InUse(path) => Error::InUse(path),
        error => Error::Unreadable(error.to_string()),
    }
}

pub(crate) fn invalid_request_status(invalid: InvalidRequest) -> Status {
    status(match invalid {
        InvalidRequest::DuplicateKey => Reason::DuplicateKey,
        InvalidRequest::EmptyKey => Reason::EmptyKey,
        InvalidRequest::EmptyOperation => Reason::KeyNotFound,
        InvalidRequest::LeaseProvided => Reason::LeaseProvided,
        InvalidRequest::SortOption => Reason::InvalidSortOption,
        InvalidRequest::TooManyOperations => Reason::TooManyOperations,
        InvalidRequest::ValueProvided => Reason::ValueProvided,
    })
}

/// Converts a [`Refusal`] into a status. A read can be refused only because of its revision.
pub(crate) fn refusal_status(refusal: Refusal) -> Status {
    match refusal {
        Refusal::Compacted => status(Reason::Compacted),
        Refusal::Future => status(Reason::FutureRevision),
        refusal => Status::internal(refusal.to_string()),
    }
}

pub(crate) fn stream_refusal_status(refusal: StreamRefusal) -> Status {
    let feature = match refusal {
        StreamRefusal::Filters => "revision filters",
        StreamRefusal::Order => "custom sort orders",
    };
    Status::unimplemented(format!("RangeStream does not support {feature}"))
}
