//! The command groups that Cargo features can leave out of a build.
//!
//! A build has every group unless the `minimal` feature is enabled, in which case it has only the
//! groups whose own features are enabled. The code tests constants rather than `#[cfg]`, so every
//! build type-checks all commands, but disabled groups are not linked.
//!
//! Commands are removed only with the explicit `minimal` feature, because a build with
//! `--no-default-features` must keep all of them.

use crate::failure::CliFailure;

pub(crate) const BACKUP: CommandFeature = CommandFeature {
    name: "backup",
    is_enabled: cfg!(any(feature = "backup", not(feature = "minimal"))),
};
pub(crate) const CHECKS: CommandFeature = CommandFeature {
    name: "checks",
    is_enabled: cfg!(any(feature = "checks", not(feature = "minimal"))),
};
pub(crate) const CONSOLE: CommandFeature = CommandFeature {
    name: "console",
    is_enabled: cfg!(any(feature = "console", not(feature = "minimal"))),
};
pub(crate) const DOCTOR: CommandFeature = CommandFeature {
    name: "doctor",
    is_enabled: cfg!(any(feature = "doctor", not(feature = "minimal"))),
};
pub(crate) const FILES: CommandFeature = CommandFeature {
    name: "files",
    is_enabled: cfg!(any(feature = "files", not(feature = "minimal"))),
};
pub(crate) const INSPECT: CommandFeature = CommandFeature {
    name: "inspect",
    is_enabled: cfg!(any(feature = "inspect", not(feature = "minimal"))),
};
pub(crate) const MIGRATE: CommandFeature = CommandFeature {
    name: "migrate",
    is_enabled: cfg!(any(feature = "migrate", not(feature = "minimal"))),
};
pub(crate) const MIRROR: CommandFeature = CommandFeature {
    name: "mirror",
    is_enabled: cfg!(any(feature = "mirror", not(feature = "minimal"))),
};
pub(crate) const V2: CommandFeature =
    CommandFeature { name: "v2", is_enabled: cfg!(any(feature = "v2", not(feature = "minimal"))) };

/// A Cargo feature, and whether this build includes its commands.
#[derive(Clone, Copy)]
pub(crate) struct CommandFeature {
    name: &'static str,
    pub(crate) is_enabled: bool,
}

impl CommandFeature {
    /// Returns the error for a command that needs this feature, in a build without it.
    pub(crate) fn missing_error(self) -> CliFailure {
        let name = self.name;
        CliFailure::bad_feature(format!(
            "this etcdctl was built without the Cargo feature {name}, and the command needs it; \
             build it with --features {name}"
        ))
    }
}
