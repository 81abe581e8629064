//! The HTTP endpoints of the client port and the peer port. `routes.rs` builds the routers.

pub(crate) mod metrics_page;
pub(crate) mod peer_pages;
pub(crate) mod raft_status;
pub(crate) mod routes;
