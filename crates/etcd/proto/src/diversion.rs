//! The gRPC headers and messages for client failover, with which a member that cannot serve sends
//! its clients to another member.

/// The message of an `Unavailable` error that makes etcd's Go client retry any call at its next
/// endpoint. A member returns it only for a call that has had no effect.
pub const DIVERTED: &str = "there is no connection available";

/// The header in which etcd's Go client sends its version.
pub const GO_CLIENT_HEADER: &str = "client-api-version";

/// The header with which a client declares that it supports failover: it has other endpoints,
/// retries a call there after [`DIVERTED`], and resumes its streams. The value is ignored.
pub const FAILOVER_HEADER: &str = "etcdd-failover";

/// The header with which a client requests a [resume point](RESUME_POINT) after each compaction.
/// The value is ignored.
pub const RESUME_POINTS_HEADER: &str = "etcdd-resume-points";

/// The `cancel_reason` that marks a resume point, which is an unsolicited progress notification. It
/// lets idle watchers resume at a recent revision. Clients that send [`FAILOVER_HEADER`] or
/// [`RESUME_POINTS_HEADER`] get one before a member closes their stream.
pub const RESUME_POINT: &str = "etcdd: resume point";
