//! The parsers of this crate, for fuzzing. They open no file that an input names, and resolve no
//! host name.

use std::collections::BTreeMap;

use crate::file::ConfigFile;
use crate::flags::Settings;
use crate::table::FLAGS;

/// The name and the default value of each flag.
pub fn defaults() -> Vec<(&'static str, &'static str)> {
    FLAGS.iter().map(|flag| (flag.name, flag.default)).collect()
}

/// The settings in arguments and variables.
pub fn read_flags(arguments: Vec<String>, variables: BTreeMap<String, String>) -> Option<Settings> {
    let mut settings = Settings::defaults();
    settings.take_arguments(arguments).ok()?;
    settings.take_variables(variables).ok()?;
    Some(settings)
}

/// The settings in the contents of a file.
pub fn read_file(bytes: &[u8]) -> Option<Settings> {
    Settings::with_values_of(ConfigFile::parse(bytes).ok()?, Vec::new()).ok()
}
