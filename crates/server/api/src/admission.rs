//! Admission control: decides whether a call runs on this member, and when.
//!
//! | module | decides |
//! |---|---|
//! | `gate` | whether the member can serve this kind of call |
//! | `diversion` | whether the client should retry at another member |
//! | `tenants` | whether the user is within its rate limit and its watcher limit |
//! | `queues` | which client's request runs next |
//! | `stream_termination` | when the member closes an open stream |

pub(crate) mod diversion;
pub(crate) mod gate;
pub(crate) mod queues;
pub(crate) mod stream_termination;
pub(crate) mod tenants;
