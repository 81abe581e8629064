//! A row of the table of flags.

use crate::value::SettingType;

/// A flag. Its environment variable is `ETCD_` and its name in capitals, with underscores for
/// dashes.
#[derive(Debug)]
pub(crate) struct Flag {
    pub(crate) name: &'static str,
    pub(crate) kind: SettingType,
    /// The default value, as a user would write it.
    pub(crate) default: &'static str,
    /// What the flag sets. For a flag without effect, the reason why it has none.
    pub(crate) meaning: &'static str,
    pub(crate) support: Support,
}

/// Whether this server supports a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Support {
    /// The flag works.
    Full,
    /// The flag is accepted with a warning, because it sets something that does not exist here.
    WithoutEffect,
}

pub(super) const fn flag(
    name: &'static str,
    kind: SettingType,
    default: &'static str,
    meaning: &'static str,
) -> Flag {
    Flag { name, kind, default, meaning, support: Support::Full }
}

pub(super) const fn idle(
    name: &'static str,
    kind: SettingType,
    default: &'static str,
    why: &'static str,
) -> Flag {
    Flag { support: Support::WithoutEffect, ..flag(name, kind, default, why) }
}
