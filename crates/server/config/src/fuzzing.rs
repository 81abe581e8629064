//! The parsers of this crate, for fuzzing. They open no file that an input names, and resolve no
//! host name.

use std::collections::BTreeMap;

use crate::file::ConfigFile;
use crate::flags::RawSettings;
use crate::table::FLAGS;

/// The name and the default value of each flag.
pub fn defaults() -> Vec<(&'static str, &'static str)> {
    FLAGS.iter().map(|flag| (flag.name, flag.default)).collect()
}

/// The settings in arguments and variables.
pub fn read_flags(
    arguments: Vec<String>,
    variables: BTreeMap<String, String>,
) -> Option<RawSettings> {
    let mut settings = RawSettings::defaults();
    settings.parse_arguments(arguments).ok()?;
    settings.parse_env_vars(variables).ok()?;
    Some(settings)
}

/// The settings in the contents of a file.
pub fn read_file(bytes: &[u8]) -> Option<RawSettings> {
    RawSettings::with_values_of(ConfigFile::parse(bytes).ok()?, Vec::new()).ok()
}
