//! How a member that cannot serve sends a client to another member.

/// The text of a refusal with the code `Unavailable`, after which Go's client repeats every call at
/// its next endpoint. A member uses it only for a call that has had no effect.
pub const DIVERTED: &str = "there is no connection available";

/// Go's client sends its version in this header.
pub const GO_CLIENT_HEADER: &str = "client-api-version";

/// A client sends this header, with any value, if it has other endpoints, repeats a call there
/// after [`DIVERTED`], and resumes its streams.
pub const FAILOVER_HEADER: &str = "etcdd-failover";

/// A client sends this header, with any value, to get a [resume point](RESUME_POINT) after each
/// compaction.
pub const RESUME_POINTS_HEADER: &str = "etcdd-resume-points";

/// The `cancel_reason` of a progress notification that the client did not request. It lets quiet
/// watchers resume at a recent revision. Clients with [`FAILOVER_HEADER`] or
/// [`RESUME_POINTS_HEADER`] get one before a member ends their stream.
pub const RESUME_POINT: &str = "etcdd: resume point";
