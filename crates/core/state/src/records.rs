//! The replicated state other than keys. Each module defines one kind of record, its stored form,
//! and the rules for changing it.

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
