//! Entry points for fuzzing this crate's parsers. They never open a file or resolve a host name
//! that appears in the input.

use std::collections::BTreeMap;

use crate::file::ConfigFile;
use crate::flags::RawSettings;
use crate::table::FLAGS;

/// Returns the name and default value of each flag.
pub fn defaults() -> Vec<(&'static str, &'static str)> {
    FLAGS.iter().map(|flag| (flag.name, flag.default)).collect()
}

/// Parses arguments and environment variables. Returns `None` if they are invalid.
pub fn read_flags(
    arguments: Vec<String>,
    variables: BTreeMap<String, String>,
) -> Option<RawSettings> {
    let mut settings = RawSettings::defaults();
    settings.parse_arguments(arguments).ok()?;
    settings.parse_env_vars(variables).ok()?;
    Some(settings)
}

/// Parses the contents of a configuration file. Returns `None` if they are invalid.
pub fn read_file(bytes: &[u8]) -> Option<RawSettings> {
    RawSettings::from_parsed_file(ConfigFile::parse(bytes).ok()?, Vec::new()).ok()
}
