//! The definition of one flag, which is a row in the flag table.

use crate::value::SettingType;

/// A flag's name, type, default and help text. Its environment variable is `ETCD_` followed by the
/// name in upper case, with underscores instead of dashes.
#[derive(Debug)]
pub(crate) struct FlagDefinition {
    pub(crate) name: &'static str,
    pub(crate) kind: SettingType,
    /// The default value, as a user would write it.
    pub(crate) default: &'static str,
    /// The help text. For a flag without effect, this is the reason why it has none.
    pub(crate) description: &'static str,
    pub(crate) support: FlagSupport,
}

/// Whether this server supports a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FlagSupport {
    /// The flag works.
    Full,
    /// The flag is accepted with a warning, because it configures something that etcdd does not
    /// have.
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
