//! A row of the table of flags.

use crate::value::SettingType;

/// A flag. Its environment variable is `ETCD_` and its name in capitals, with underscores for
/// dashes.
#[derive(Debug)]
pub(crate) struct FlagDefinition {
    pub(crate) name: &'static str,
    pub(crate) kind: SettingType,
    /// The default value, as a user would write it.
    pub(crate) default: &'static str,
    /// What the flag sets. For a flag without effect, the reason why it has none.
    pub(crate) description: &'static str,
    pub(crate) support: FlagSupport,
}

/// Whether this server supports a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FlagSupport {
    /// The flag works.
    Full,
    /// The flag is accepted with a warning, because it sets something that does not exist here.
    WithoutEffect,
}

pub(super) const fn flag(
    name: &'static str,
    kind: SettingType,
    default: &'static str,
    description: &'static str,
) -> FlagDefinition {
    FlagDefinition { name, kind, default, description, support: FlagSupport::Full }
}

pub(super) const fn no_effect(
    name: &'static str,
    kind: SettingType,
    default: &'static str,
    reason: &'static str,
) -> FlagDefinition {
    FlagDefinition { support: FlagSupport::WithoutEffect, ..flag(name, kind, default, reason) }
}
