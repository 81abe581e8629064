//! What the state has besides keys, each with its stored form and its rules.

pub(crate) mod alarm;
pub(crate) mod attached;
pub(crate) mod backups;
pub(crate) mod downgrade;
pub(crate) mod limits;
pub(crate) mod members;
pub(crate) mod out_of_service;
pub(crate) mod quota;
pub(crate) mod registry;
pub(crate) mod timeline;
pub(crate) mod users;
