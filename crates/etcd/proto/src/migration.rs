//! The move of a cluster between etcd and etcdd.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;

use crate::migratepb::{MemberProgram, Program};

/// The beginning of each error of a member that is out of service, because its data differs from
/// etcd's. Such a member has not begun the call that it refuses.
pub const OUT_OF_SERVICE: &str = "etcdd: this member is out of service";

/// The most levels of a key of the v2 API in an open cluster. The parser of JSON allows 128 levels,
/// and each directory takes two in a snapshot of etcd.
pub const V2_DEPTH_MAX: usize = 60;

impl MemberProgram {
    /// The member with the program of this [name](Self::name).
    #[must_use]
    pub fn named(id: u64, name: &str) -> Self {
        let (software, release) = match name.strip_prefix("etcd ") {
            Some(release) => (Program::Etcd, release),
            None if name == "etcdd" => (Program::Etcdd, ""),
            None => (Program::Unreachable, ""),
        };
        Self { id, program: software.into(), etcd_release: release.to_owned() }
    }

    /// `etcd` with its release, `etcdd` or `unreachable`.
    #[must_use]
    pub fn name(&self) -> String {
        match self.program() {
            Program::Etcd => format!("etcd {}", self.etcd_release),
            Program::Etcdd => "etcdd".to_owned(),
            Program::Unreachable => "unreachable".to_owned(),
        }
    }
}
