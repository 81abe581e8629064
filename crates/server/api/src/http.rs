//! The HTTP endpoints of the client port and the peer port. `routes.rs` builds the routers.

pub(crate) mod metrics_endpoint;
pub(crate) mod peer_endpoints;
pub(crate) mod raft_status;
pub(crate) mod routes;
