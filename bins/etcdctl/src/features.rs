//! The groups of commands that a build can leave out.
//!
//! A build has every group, unless the Cargo feature `minimal` is on. Then it has only the groups
//! whose features are on. The choice is a constant, so all code is checked in every build, and the
//! code of a group that is left out is not linked.
//!
//! Only `minimal` removes commands, because a build with `--no-default-features` must keep all.

use crate::failure::Failure;

pub(crate) const BACKUP: Feature =
    Feature { name: "backup", is_on: cfg!(any(feature = "backup", not(feature = "minimal"))) };
pub(crate) const CHECKS: Feature =
    Feature { name: "checks", is_on: cfg!(any(feature = "checks", not(feature = "minimal"))) };
pub(crate) const CONSOLE: Feature =
    Feature { name: "console", is_on: cfg!(any(feature = "console", not(feature = "minimal"))) };
pub(crate) const DOCTOR: Feature =
    Feature { name: "doctor", is_on: cfg!(any(feature = "doctor", not(feature = "minimal"))) };
pub(crate) const FILES: Feature =
    Feature { name: "files", is_on: cfg!(any(feature = "files", not(feature = "minimal"))) };
pub(crate) const INSPECT: Feature =
    Feature { name: "inspect", is_on: cfg!(any(feature = "inspect", not(feature = "minimal"))) };
pub(crate) const MIGRATE: Feature =
    Feature { name: "migrate", is_on: cfg!(any(feature = "migrate", not(feature = "minimal"))) };
pub(crate) const MIRROR: Feature =
    Feature { name: "mirror", is_on: cfg!(any(feature = "mirror", not(feature = "minimal"))) };
pub(crate) const V2: Feature =
    Feature { name: "v2", is_on: cfg!(any(feature = "v2", not(feature = "minimal"))) };

/// A Cargo feature, and whether this build has its group.
#[derive(Clone, Copy)]
pub(crate) struct Feature {
    name: &'static str,
    pub(crate) is_on: bool,
}

impl Feature {
    /// The failure of a command that needs this feature.
    pub(crate) fn missing(self) -> Failure {
        let name = self.name;
        Failure::feature(format!(
            "this etcdctl was built without the Cargo feature {name}, and the command needs it; \
             build it with --features {name}"
        ))
    }
}
