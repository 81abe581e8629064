//! Commands of etcd that this program cannot decode.
//!
//! Up to 3.6, etcd accepts names that are not UTF-8, and any depth of transactions. It proposes a
//! request before it checks the caller, so any client can put one into the log. Nearly all of them
//! change nothing: a state that this program has opened contains no such name.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use auth::Auth;
use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::RequestHeader;
use proto::membershippb::{Attributes, ClusterMemberAttrSetRequest};

use crate::Command;

/// What such a command does in etcd.
#[derive(Clone, Debug, PartialEq)]
pub enum UndecodableCommand {
    /// It reads, or names a user or a role that does not exist.
    NoEffect,
    /// It has the effect of this command.
    Equivalent(Box<Command>),
    /// If this caller is an administrator, it stores a name or a password that is not UTF-8.
    InvalidAccount(RequestHeader),
    /// It is a transaction that is nested too deeply. Without a login, it may write nothing.
    DeepTransaction(RequestHeader),
}

/// The fields of a command, with their content undecoded.
#[derive(Message)]
struct RawCommand {
    #[prost(message, optional, tag = "100")]
    header: Option<RequestHeader>,
    #[prost(bytes = "bytes", optional, tag = "6")]
    txn: Option<Bytes>,
    #[prost(message, optional, tag = "1100")]
    user_add: Option<RawName>,
    #[prost(message, optional, tag = "1103")]
    change_password: Option<RawName>,
    #[prost(message, optional, tag = "1200")]
    role_add: Option<RawName>,
    #[prost(
        oneof = "AuthReference",
        tags = "1012, 1101, 1102, 1104, 1105, 1201, 1202, 1203, 1204"
    )]
    reference: Option<AuthReference>,
    #[prost(message, optional, tag = "1301")]
    attributes: Option<RawAttributeSet>,
}

/// The requests whose texts only name users and roles that must exist.
#[derive(prost::Oneof)]
enum AuthReference {
    #[prost(message, tag = "1012")]
    Login(()),
    #[prost(message, tag = "1101")]
    UserDelete(()),
    #[prost(message, tag = "1102")]
    UserGet(()),
    #[prost(message, tag = "1104")]
    GrantRole(()),
    #[prost(message, tag = "1105")]
    RevokeRole(()),
    #[prost(message, tag = "1201")]
    RoleDelete(()),
    #[prost(message, tag = "1202")]
    RoleGet(()),
    #[prost(message, tag = "1203")]
    GrantPermission(()),
    #[prost(message, tag = "1204")]
    RevokePermission(()),
}

#[derive(Message)]
struct RawName {
    #[prost(bytes = "bytes", tag = "1")]
    name: Bytes,
}

#[derive(Message)]
struct RawAttributeSet {
    #[prost(uint64, tag = "1")]
    member_id: u64,
    #[prost(message, optional, tag = "2")]
    attributes: Option<RawAttributes>,
}

#[derive(Message)]
struct RawAttributes {
    #[prost(bytes = "bytes", tag = "1")]
    name: Bytes,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    client_urls: Vec<Bytes>,
}

impl UndecodableCommand {
    /// Classifies the content of a normal entry that does not decode as a command. Returns `None`
    /// if its effect is not known.
    #[must_use]
    pub fn read(data: &Bytes) -> Option<Self> {
        let outline = RawCommand::decode(data.clone()).ok()?;
        let header = outline.header.unwrap_or_default();
        let is_invalid_name = |user: &RawName| str::from_utf8(&user.name).is_err();
        Some(if outline.txn.is_some() {
            Self::DeepTransaction(header)
        } else if outline.reference.is_some()
            || outline.change_password.as_ref().is_some_and(is_invalid_name)
        {
            Self::NoEffect
        } else if outline.user_add.or(outline.change_password).or(outline.role_add).is_some() {
            Self::InvalidAccount(header)
        } else {
            // etcd stores the attributes as JSON, which replaces such bytes, too.
            let RawAttributeSet { member_id, attributes } = outline.attributes?;
            let RawAttributes { name, client_urls } = attributes?;
            let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
            let client_urls = client_urls.iter().map(text).collect();
            let member_attributes = Some(Attributes { name: text(&name), client_urls });
            let set = Some(ClusterMemberAttrSetRequest { member_id, member_attributes });
            Self::Equivalent(Box::new(Command {
                cluster_member_attr_set: set,
                ..Command::default()
            }))
        })
    }

    /// What the command changes that this program cannot, if these are the users and roles.
    #[must_use]
    pub fn incompatibility(&self, auth: &Auth) -> Option<&'static str> {
        match self {
            Self::NoEffect | Self::Equivalent(_) => None,
            Self::InvalidAccount(header) => auth
                .check_root(&header.username)
                .is_ok()
                .then_some("it stores a name or a password that is not UTF-8"),
            Self::DeepTransaction(header) => (!auth.is_enabled() || header.auth_revision > 0)
                .then_some("its transactions are nested too deeply"),
        }
    }
}
