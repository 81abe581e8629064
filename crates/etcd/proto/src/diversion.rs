//! The gRPC headers and messages for client failover. A member that cannot serve requests uses them
//! to divert its clients to another member.

/// The message of an `Unavailable` error that makes etcd's Go client retry any call at its next
/// endpoint. A member returns it only for a call that has had no effect.
pub const DIVERTED: &str = "there is no connection available";

/// The header in which etcd's Go client sends its version.
pub const GO_CLIENT_HEADER: &str = "client-api-version";

/// The header with which a client declares that it supports failover. Such a client has other
/// endpoints, retries a call at one of them after a [`DIVERTED`] error, and resumes its streams.
/// The header's value is ignored.
pub const FAILOVER_HEADER: &str = "etcdd-failover";

/// The header with which a client requests a [resume point](RESUME_POINT) after each compaction.
/// The value is ignored.
pub const RESUME_POINTS_HEADER: &str = "etcdd-resume-points";

/// The `cancel_reason` that marks a watch response as a resume point.
///
/// A resume point is a progress notification that the member sends on its own initiative, so that
/// an idle watcher can later resume at a recent revision. Clients that send [`FAILOVER_HEADER`] or
/// [`RESUME_POINTS_HEADER`] receive one before a member closes their stream.
pub const RESUME_POINT: &str = "etcdd: resume point";
