//! Parses command-line flags and environment variables as etcd does.
//!
//! The syntax is that of Go's `flag` package. A flag has one or two dashes, and the form
//! `--flag=value` or `--flag value`. A boolean flag stands alone or has `=value`. If a flag is
//! repeated, the last value wins. If a flag is absent, its environment variable is read: `ETCD_`
//! followed by the flag's name in upper case. With a configuration file, all other flags and
//! environment variables are ignored.

use std::collections::BTreeMap;

use crate::secrets::{REDACTED, SECRET_FLAGS, redact_url_credentials};

use crate::advertise::{host_name, local_addresses, reachable_urls, urls_like_bootstrap_members};
use crate::file::ConfigFile;
use crate::gates::FeatureGates;
use crate::legacy_flags::LegacyFlag;
use crate::table::{FLAGS, FlagDefinition, FlagSupport, IGNORED, find};
use crate::value::{SettingType, SettingValue, ValueError};

impl FlagParseError {
    fn invalid(error: impl std::error::Error) -> Self {
        Self::Invalid(error.to_string())
    }
}

/// The action that the command line requests.
#[derive(Debug)]
pub enum Invocation {
    /// Show the help.
    Help,
    /// Show the version.
    Version,
    /// Run a member with these settings.
    Run(RawSettings),
}

/// The parsed value of every flag, by name, before it is validated into a
/// [`Config`](crate::Config). Flags that are not set have their defaults.
#[derive(Debug)]
pub struct RawSettings {
    values: BTreeMap<&'static str, SettingValue>,
    sources: BTreeMap<&'static str, SettingSource>,
    /// The unparsed text of each explicitly set flag. The last occurrence wins.
    pub(crate) raw_values: BTreeMap<&'static str, String>,
    /// The items of each list that was set in a configuration file.
    lists: BTreeMap<&'static str, Vec<String>>,
    /// The common names that are allowed in client certificates. Only a configuration file can set
    /// them.
    pub(crate) client_common_names: Vec<String>,
    /// The names of all environment variables, with any prefix.
    pub(crate) env_var_names: Vec<String>,
    /// Messages to log once logging is initialized.
    pub notices: Vec<StartupNotice>,
}

/// Where a setting comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SettingSource {
    File,
    Flag,
    EnvVar,
}

impl SettingSource {
    /// Returns the setting's name as the user wrote it: a flag, an environment variable or a file
    /// key.
    fn describe(self, name: &str) -> String {
        match self {
            Self::File => format!("{name} in --config-file"),
            Self::Flag => format!("--{name}"),
            Self::EnvVar => env_var_name(name),
        }
    }
}

/// A message about a setting, which is logged once logging is initialized.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartupNotice {
    /// The path of the configuration file, which overrides all other flags and environment
    /// variables.
    File(String),
    /// A setting from an earlier etcd version was translated.
    LegacyFlag {
        /// The flag, environment variable or file key.
        setting: String,
        /// The flag and the value that replace it.
        replacement: String,
    },
    /// A setting is accepted, but has no effect in etcdd.
    NoEffect {
        /// The flag, environment variable or file key.
        setting: String,
        /// Why it has no effect.
        reason: &'static str,
    },
    /// A flag that etcd ignores, too.
    IgnoredFlag(String),
    /// An informational environment variable that etcd's container images set.
    InformationalVariable {
        /// Its name.
        name: String,
        /// Its value.
        value: String,
    },
    /// An unrecognized key in the configuration file.
    UnknownKey(String),
    /// An `ETCD_` environment variable that matches no flag, as `NAME=value`.
    UnknownVariable(String),
    /// An environment variable that has set a flag.
    UsedVariable {
        /// Its name.
        name: String,
        /// Its value.
        value: String,
    },
}

/// An error in the arguments, environment variables or configuration file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FlagParseError {
    /// An error that Go's `flag` package would report. It is printed together with the usage.
    #[error("{0}")]
    Syntax(String),
    /// An error that etcd's own checks would report.
    #[error("{0}")]
    Invalid(String),
    /// Both a flag and its environment variable are set. Contains the variable's name.
    #[error("{SHADOWED_ENV_VAR_MESSAGE}: {0}")]
    Shadowed(String),
}

/// The defaults that `--autopilot` changes, in addition to `--name`.
pub(crate) const AUTOPILOT_DEFAULTS: [(&str, &str); 3] =
    [("auto-repair", "true"), ("corrupt-check-time", "1h"), ("max-learners", "64")];

/// The feature gates that `--autopilot` enables, unless `--feature-gates` names them.
const AUTOPILOT_GATES: &str = "InitialCorruptCheck=true,CompactHashCheck=true";

/// etcd's error message for a flag that is set together with its environment variable.
pub const SHADOWED_ENV_VAR_MESSAGE: &str = "conflicting environment variable is shadowed by \
     corresponding command-line flag (either unset environment variable or disable flag))";

/// Parses the arguments (without the binary's name) and the environment variables.
pub fn parse(
    arguments: impl IntoIterator<Item = String>,
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<Invocation, FlagParseError> {
    let mut settings = RawSettings::defaults();
    if let Some(EarlyExit::Help) = settings.parse_arguments(arguments)? {
        return Ok(Invocation::Help);
    }
    if settings.bool("version") {
        return Ok(Invocation::Version);
    }
    let environment = Vec::from_iter(variables);
    let variables = environment.iter().filter(|(name, _)| name.starts_with(ENV_VAR_PREFIX));
    let variables: BTreeMap<String, String> = variables.cloned().collect();
    let files = [
        settings.text("config-file"),
        variables.get(CONFIG_FILE_ENV_VAR).map_or("", String::as_str),
    ];
    let file = files.into_iter().find(|file| !file.is_empty()).map(str::to_owned);
    match file {
        Some(file) => settings = RawSettings::from_file(&file, settings.notices)?,
        None => {
            settings.parse_env_vars(variables)?;
            settings.apply_derived_defaults()?;
        }
    }
    settings.env_var_names = environment.into_iter().map(|(name, _)| name).collect();
    settings.add_no_effect_notices();
    Ok(Invocation::Run(settings))
}

/// The reason why argument parsing stopped before the last argument.
pub(crate) enum EarlyExit {
    Help,
}

impl RawSettings {
    pub(crate) fn defaults() -> Self {
        let values = FLAGS.iter().map(|flag| {
            // A default may not parse as its type, for example an empty URL list. It is then stored
            // as text.
            let value =
                flag.kind.parse(flag.default).or_else(|_| SettingType::Text.parse(flag.default));
            (flag.name, value.expect("any text is a text"))
        });
        Self {
            values: values.collect(),
            sources: BTreeMap::new(),
            raw_values: BTreeMap::new(),
            lists: BTreeMap::new(),
            client_common_names: Vec::new(),
            env_var_names: Vec::new(),
            notices: Vec::new(),
        }
    }

    /// Loads the settings from a configuration file. `notices` are those from parsing the command
    /// line.
    fn from_file(path: &str, mut notices: Vec<StartupNotice>) -> Result<Self, FlagParseError> {
        let file = ConfigFile::read(path).map_err(FlagParseError::invalid)?;
        notices.push(StartupNotice::File(path.to_owned()));
        let mut settings = Self::from_parsed_file(file, notices)?;
        settings.apply_derived_defaults()?;
        // Without a file, setting `--listen-client-urls` requires `--advertise-client-urls`. With a
        // file, etcd advertises the default instead, so mark the flag as set.
        settings.sources.entry("advertise-client-urls").or_insert(SettingSource::File);
        Ok(settings)
    }

    /// Returns the defaults, overridden by the values in a file.
    pub(crate) fn from_parsed_file(
        file: ConfigFile,
        mut notices: Vec<StartupNotice>,
    ) -> Result<Self, FlagParseError> {
        notices.extend(file.unknown.into_iter().map(StartupNotice::UnknownKey));
        let client_common_names = file.client_common_names;
        let lists = file.lists;
        let mut settings = Self { client_common_names, lists, notices, ..Self::defaults() };
        // Apply legacy keys first, so that their replacements take precedence.
        for (legacy, text) in file.legacy {
            settings
                .set_legacy(legacy, &text, SettingSource::File)
                .map_err(FlagParseError::invalid)?;
        }
        for (name, text) in file.values {
            let flag = find(name).expect("the file's keys are flags");
            settings.set(flag, &text, SettingSource::File).map_err(|error| {
                FlagParseError::Invalid(match flag.kind {
                    SettingType::Urls => format!("unexpected error setting up {name}: {error}"),
                    SettingType::OneOf(_) => format!("unexpected clusterState {text:?}"),
                    _ => error.to_string(),
                })
            })?;
        }
        Ok(settings)
    }

    pub(crate) fn parse_arguments(
        &mut self,
        arguments: impl IntoIterator<Item = String>,
    ) -> Result<Option<EarlyExit>, FlagParseError> {
        let mut arguments = arguments.into_iter();
        while let Some(argument) = arguments.next() {
            let Some(body) = argument.strip_prefix('-').filter(|body| !body.is_empty()) else {
                return Err(not_a_flag(&argument));
            };
            let body = body.strip_prefix('-').unwrap_or(body);
            if body.is_empty() {
                // `--` terminates the flags, and no positional arguments may follow.
                return arguments.next().map_or(Ok(None), |next| Err(not_a_flag(&next)));
            }
            if body.starts_with(['-', '=']) {
                let argument = redact_url_credentials(&argument);
                return Err(FlagParseError::Syntax(format!("bad flag syntax: {argument}")));
            }
            let (name, value) = match body.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (body, None),
            };
            if IGNORED.contains(&name) {
                // These flags are all boolean, so the next argument is not a value.
                self.notices.push(StartupNotice::IgnoredFlag(name.to_owned()));
                continue;
            }
            if self.parse_legacy_log_flag(name, value.as_deref(), &mut arguments)? {
                continue;
            }
            let legacy = LegacyFlag::find(name);
            let Some(flag) = find(legacy.map_or(name, |legacy| legacy.flag)) else {
                if name == "help" || name == "h" {
                    return Ok(Some(EarlyExit::Help));
                }
                return Err(FlagParseError::Syntax(format!(
                    "flag provided but not defined: -{name}"
                )));
            };
            let is_switch = flag.kind == SettingType::Bool
                || legacy.is_some_and(|legacy| legacy.gate.is_some());
            let value = match value {
                Some(value) => value,
                None if is_switch => "true".to_owned(),
                None => arguments.next().ok_or_else(|| missing_argument(name))?,
            };
            let set = match legacy {
                Some(legacy) => self.set_legacy(legacy, &value, SettingSource::Flag),
                None => self.set(flag, &value, SettingSource::Flag),
            };
            set.map_err(|error| {
                let kind = if is_switch { "boolean value" } else { "value" };
                let flag_word = if is_switch { "" } else { "flag " };
                FlagParseError::Syntax(format!(
                    "invalid {kind} {value:?} for {flag_word}-{name}: {error}"
                ))
            })?;
        }
        Ok(None)
    }

    /// Handles `--debug` and `--log-package-levels`, which only etcd 3.4 has. Returns whether
    /// `name` is one of them.
    fn parse_legacy_log_flag(
        &mut self,
        name: &str,
        value: Option<&str>,
        arguments: &mut impl Iterator<Item = String>,
    ) -> Result<bool, FlagParseError> {
        let notice = match name {
            "debug" => {
                let value = value.unwrap_or("true");
                let parsed = SettingType::Bool.parse(value).map_err(|error| {
                    FlagParseError::Syntax(format!(
                        "invalid boolean value {value:?} for -{name}: {error}"
                    ))
                })?;
                let level =
                    if matches!(parsed, SettingValue::Bool(true)) { "debug" } else { "info" };
                // This changes only the default, so that `--log-level` and `ETCD_LOG_LEVEL` take
                // precedence.
                if !self.is_set_explicitly("log-level") {
                    self.values.insert("log-level", SettingValue::Text(level.to_owned()));
                }
                let replacement = format!("--log-level={level}");
                StartupNotice::LegacyFlag {
                    setting: SettingSource::Flag.describe(name),
                    replacement,
                }
            }
            "log-package-levels" => {
                if value.is_none() && arguments.next().is_none() {
                    return Err(missing_argument(name));
                }
                let reason = "--log-level sets the level of all lines";
                StartupNotice::NoEffect { setting: SettingSource::Flag.describe(name), reason }
            }
            _ => return Ok(false),
        };
        self.notices.push(notice);
        Ok(true)
    }

    /// Applies the environment variables of the flags that are not on the command line. It is an
    /// error to set both a flag and its variable, even if the variable is empty, so that users need
    /// not know which takes precedence.
    pub(crate) fn parse_env_vars(
        &mut self,
        mut variables: BTreeMap<String, String>,
    ) -> Result<(), FlagParseError> {
        // `ETCD_VERSION` must not set `--version`, because etcd's container images store their
        // version in it.
        if let Some((name, value)) = variables.remove_entry("ETCD_VERSION") {
            self.notices.push(StartupNotice::InformationalVariable { name, value });
        }
        let shadowed = self.sources.keys().map(|flag| env_var_name(flag));
        if let Some(name) = shadowed.into_iter().find(|name| variables.contains_key(name)) {
            return Err(FlagParseError::Shadowed(name));
        }
        // If several variables are invalid, etcd reports the last one.
        let mut last_error = None;
        for &flag in &*FLAGS {
            let name = env_var_name(flag.name);
            let Some(value) = variables.remove(&name).filter(|value| !value.is_empty()) else {
                continue;
            };
            match self.set(flag, &value, SettingSource::EnvVar) {
                Ok(()) => {
                    let is_secret = SECRET_FLAGS.contains(&flag.name);
                    let value = redact_url_credentials(if is_secret { REDACTED } else { &value });
                    self.notices.push(StartupNotice::UsedVariable { name, value });
                }
                Err(error) => {
                    last_error = Some(format!("invalid value {value:?} for {name}: {error}"))
                }
            }
        }
        for legacy in LegacyFlag::all() {
            // If the replacement flag is already set, it takes precedence. The legacy environment
            // variable is then reported as unknown.
            if legacy.gate.is_none() && self.is_set_explicitly(legacy.flag) {
                continue;
            }
            let name = env_var_name(&legacy.name());
            if let Some(value) = variables.remove(&name).filter(|value| !value.is_empty())
                && let Err(error) = self.set_legacy(legacy, &value, SettingSource::EnvVar)
            {
                last_error = Some(format!("invalid value {value:?} for {name}: {error}"));
            }
        }
        let unknown = variables.into_iter().map(|(name, value)| {
            // etcd container images have their own variables, such as `ETCD_ROOT_PASSWORD`, whose
            // values must not be logged.
            let is_secret = ["JOURNAL", "PASS", "SECRET"].iter().any(|word| name.contains(word));
            format!("{name}={}", redact_url_credentials(if is_secret { REDACTED } else { &value }))
        });
        self.notices.extend(unknown.map(StartupNotice::UnknownVariable));
        last_error.map_or(Ok(()), |last_error| Err(FlagParseError::Invalid(last_error)))
    }

    /// Parses and stores the value of a flag. Feature gates are added to those that are already
    /// set.
    fn set(
        &mut self,
        flag: &FlagDefinition,
        text: &str,
        source: SettingSource,
    ) -> Result<(), ValueError> {
        // etcd ignores an empty URL list, but still treats the flag as set.
        if flag.kind != SettingType::Urls || !text.is_empty() {
            let value = match (flag.kind.parse(text)?, self.values.remove(flag.name)) {
                (SettingValue::Gates(later), Some(SettingValue::Gates(earlier))) => {
                    SettingValue::Gates(earlier.merge(later))
                }
                (value, _) => value,
            };
            self.values.insert(flag.name, value);
        }
        self.sources.insert(flag.name, source);
        self.raw_values.insert(flag.name, text.to_owned());
        Ok(())
    }

    /// With `--journal` or `--autopilot`, defaults the advertised URLs to the listen URLs.
    /// `--autopilot` also changes the default of `--name`, [`AUTOPILOT_DEFAULTS`] and
    /// [`AUTOPILOT_GATES`].
    ///
    /// The wildcard host `0.0.0.0` is replaced by an address of this machine, because each member
    /// needs its own URLs.
    fn apply_derived_defaults(&mut self) -> Result<(), FlagParseError> {
        if self.bool("autopilot") {
            for (name, value) in AUTOPILOT_DEFAULTS.into_iter().chain([("name", &*host_name())]) {
                if !self.is_set_explicitly(name) {
                    let flag = find(name).expect("the table has these flags");
                    self.set(flag, value, self.sources["autopilot"])
                        .map_err(FlagParseError::invalid)?;
                }
            }
            let gates = FeatureGates::parse(AUTOPILOT_GATES).expect("these gates exist");
            let gates = gates.merge(self.gates().clone());
            self.values.insert("feature-gates", SettingValue::Gates(gates));
        } else if self.text("journal").is_empty() {
            return Ok(());
        }
        for (listen, advertise) in [
            ("listen-client-urls", "advertise-client-urls"),
            ("listen-peer-urls", "initial-advertise-peer-urls"),
        ] {
            let base_flag = if self.is_set_explicitly(advertise) { advertise } else { listen };
            let Some(origin) = self.sources.get(base_flag).copied() else { continue };
            let listen_urls = self.urls(base_flag);
            let bootstrap_urls = self.urls_if_any("autopilot-founders");
            let urls = bootstrap_urls.and_then(|bootstrap_urls| {
                urls_like_bootstrap_members(&listen_urls, &bootstrap_urls, &host_name())
            });
            let urls = urls.or_else(|| reachable_urls(&listen_urls, local_addresses));
            let urls = urls.ok_or_else(|| {
                FlagParseError::Invalid(format!(
                    "--{advertise} must name an address, because the host name of this machine has \
                     none that others can reach"
                ))
            })?;
            let flag = find(advertise).expect("the table has both flags");
            self.set(flag, &urls, origin).map_err(FlagParseError::invalid)?;
        }
        Ok(())
    }

    /// Sets the flag that replaces a legacy flag, and adds a notice about the translation.
    fn set_legacy(
        &mut self,
        legacy: LegacyFlag,
        text: &str,
        source: SettingSource,
    ) -> Result<(), ValueError> {
        let name = legacy.name();
        let value = legacy.translate(text);
        self.set(find(legacy.flag).expect("the tables name flags that exist"), &value, source)?;
        let setting = source.describe(&name);
        let replacement = format!("--{}={value}", legacy.flag);
        self.notices.push(StartupNotice::LegacyFlag { setting, replacement });
        Ok(())
    }

    /// Adds a notice for each explicit setting that has no effect.
    fn add_no_effect_notices(&mut self) {
        let is_ineffective = |flag: &&FlagDefinition| {
            flag.support == FlagSupport::WithoutEffect && self.is_set_explicitly(flag.name)
        };
        let flags = FLAGS
            .iter()
            .copied()
            .filter(is_ineffective)
            .map(|flag| (self.describe_source(flag.name), flag.description));
        let gates = self.gates().without_effect();
        let gates = gates.map(|(gate, reason)| (self.describe_gate_source(&gate), reason));
        let ineffective: Vec<_> = flags.chain(gates).collect();
        self.notices.extend(
            ineffective
                .into_iter()
                .map(|(setting, reason)| StartupNotice::NoEffect { setting, reason }),
        );
    }

    /// Returns the flag, environment variable or file key through which this setting was set.
    fn describe_source(&self, name: &str) -> String {
        self.sources.get(name).unwrap_or(&SettingSource::Flag).describe(name)
    }

    fn describe_gate_source(&self, gate: &str) -> String {
        const GATES: &str = "feature-gates";
        match self.sources.get(GATES) {
            Some(SettingSource::File) => format!("{GATES}: {gate} in --config-file"),
            _ => format!("{}={gate}", self.describe_source(GATES)),
        }
    }

    /// Returns whether the setting was set by a flag, an environment variable or a file key.
    pub(crate) fn is_set_explicitly(&self, name: &str) -> bool {
        self.sources.contains_key(name)
    }

    pub(crate) fn value(&self, name: &str) -> &SettingValue {
        self.values.get(name).unwrap_or_else(|| panic!("there is no flag {name}"))
    }

    pub(crate) fn bool(&self, name: &str) -> bool {
        match self.value(name) {
            SettingValue::Bool(value) => *value,
            other => panic!("flag {name} holds {other:?}"),
        }
    }

    pub(crate) fn gates(&self) -> &FeatureGates {
        match self.value("feature-gates") {
            SettingValue::Gates(value) => value,
            other => panic!("flag feature-gates holds {other:?}"),
        }
    }

    pub(crate) fn int(&self, name: &str) -> i64 {
        match self.value(name) {
            SettingValue::Int(value) => *value,
            other => panic!("flag {name} holds {other:?}"),
        }
    }

    pub(crate) fn text(&self, name: &str) -> &str {
        match self.value(name) {
            SettingValue::Text(value) => value,
            other => panic!("flag {name} holds {other:?}"),
        }
    }

    /// Returns the items of a list from a configuration file, or `None` if the flag was not set as
    /// such a list.
    pub(crate) fn file_list(&self, name: &str) -> Option<Vec<&str>> {
        Some(self.lists.get(name)?.iter().map(String::as_str).collect())
    }

    /// Returns the items of a file list or a comma-separated value. An empty string yields one
    /// empty item.
    pub(crate) fn list(&self, name: &str) -> Vec<&str> {
        self.file_list(name).unwrap_or_else(|| self.text(name).split(',').collect())
    }

    pub(crate) fn uint(&self, name: &str) -> u64 {
        match self.value(name) {
            SettingValue::Uint(value) => *value,
            other => panic!("flag {name} holds {other:?}"),
        }
    }

    pub(crate) fn urls(&self, name: &str) -> urls::Urls {
        self.urls_if_any(name).unwrap_or_else(|| panic!("flag {name} has no default"))
    }

    /// Returns the URLs of a flag whose default is empty, if it has any.
    pub(crate) fn urls_if_any(&self, name: &str) -> Option<urls::Urls> {
        match self.value(name) {
            SettingValue::Urls(value) => Some(value.clone()),
            SettingValue::Text(text) if text.is_empty() => None,
            other => panic!("flag {name} holds {other:?}"),
        }
    }
}

fn missing_argument(name: &str) -> FlagParseError {
    FlagParseError::Syntax(format!("flag needs an argument: -{name}"))
}

fn not_a_flag(argument: &str) -> FlagParseError {
    FlagParseError::Invalid(format!("{:?} is not a valid flag", redact_url_credentials(argument)))
}

/// The prefix of all environment variables that set flags.
const ENV_VAR_PREFIX: &str = "ETCD_";

const CONFIG_FILE_ENV_VAR: &str = "ETCD_CONFIG_FILE";

fn env_var_name(flag: &str) -> String {
    format!("{ENV_VAR_PREFIX}{}", flag.replace('-', "_").to_uppercase())
}

#[cfg(test)]
mod tests;
