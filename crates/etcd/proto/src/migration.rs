//! Constants and conversions for migrating a cluster between etcd and etcdd.
//!
//! During a migration, members of both kinds run in one mixed cluster. A [`MemberProgram`] records
//! which of the two a member runs.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;

use crate::migratepb::{MemberProgram, Program};

/// The prefix of every error from a member that is out of service because its data differs from
/// etcd's. Such a member rejects a call before executing any of it.
pub const OUT_OF_SERVICE: &str = "etcdd: this member is out of service";

/// The maximum depth of a v2 key in a mixed cluster of etcd and etcdd. The JSON parser allows 128
/// levels of nesting, and each directory takes two in an etcd snapshot.
pub const V2_DEPTH_MAX: usize = 60;

impl MemberProgram {
    /// Creates the entry for member `id` by parsing a software [name](Self::name).
    #[must_use]
    pub fn named(id: u64, name: &str) -> Self {
        let (software, release) = match name.strip_prefix("etcd ") {
            Some(release) => (Program::Etcd, release),
            None if name == "etcdd" => (Program::Etcdd, ""),
            None => (Program::Unreachable, ""),
        };
        Self { id, program: software.into(), etcd_release: release.to_owned() }
    }

    /// Returns the name of the member's software: `etcd` with its release, `etcdd` or
    /// `unreachable`.
    #[must_use]
    pub fn name(&self) -> String {
        match self.program() {
            Program::Etcd => format!("etcd {}", self.etcd_release),
            Program::Etcdd => "etcdd".to_owned(),
            Program::Unreachable => "unreachable".to_owned(),
        }
    }
}
