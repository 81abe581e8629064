//! The encodings of commands. Released versions and etcd read them, so they never change.
//! All other modules ask for a command's [`CommandOp`](operation::CommandOp).

pub(crate) mod entry;
pub(crate) mod etcd_v2;
pub(crate) mod operation;
pub(crate) mod routine;
pub(crate) mod undecodable;
pub(crate) mod users;
