//! Encodes and decodes the commands in log entries. etcd and earlier etcdd releases read these
//! encodings, so they never change. Other modules do not inspect a command's fields, but match on
//! its [`CommandOp`](operation::CommandOp).

pub(crate) mod entry;
pub(crate) mod etcd_v2;
pub(crate) mod operation;
pub(crate) mod routine;
pub(crate) mod undecodable;
pub(crate) mod users;
