//! Reads and writes URLs of members and endpoints of clients in the same way as etcd.
//!
//! The texts come from flags, requests and answers. [`Urls`] are the URLs at which a member
//! listens, or which it advertises to others. A [`EndpointTarget`] is the server that an endpoint names.
//! Errors about URLs of members have etcd's texts. This crate resolves no names and opens no
//! connections. [`ids`] computes the ids of members and clusters from their URLs.
//!
//! # Where to start
//!
//! [`Urls::parse`] and [`parse_cluster`].

mod components;
mod endpoint;
pub mod ids;
mod members;

#[cfg(test)]
mod tests;

pub use self::components::host_of;
pub use self::endpoint::EndpointTarget;
pub use self::members::{BadUrl, Scheme, Url, Urls, parse_cluster};
