//! Reads flags and environment variables as etcd does.
//!
//! Flags follow Go's `flag` package. They have one dash or two, and the form `--flag=value` or
//! `--flag value`. A boolean flag stands alone or has `=value`. The last use of a flag counts. If a
//! flag is not given, etcd reads its environment variable. This variable is `ETCD_` and the flag's
//! name in capitals. With a configuration file, no other flag and no variable counts.

use std::collections::BTreeMap;

use crate::secrets::{HIDDEN, SECRETS, without_login};

use crate::advertise::{beside, host_name, own_addresses, reachable};
use crate::file::ConfigFile;
use crate::former::FormerFlag;
use crate::gates::Gates;
use crate::table::{FLAGS, Flag, IGNORED, Support, find};
use crate::value::{SettingType, Value, ValueError};

impl Misuse {
    fn refused(error: impl std::error::Error) -> Self {
        Self::Refused(error.to_string())
    }
}

/// What the command line asks for.
#[derive(Debug)]
pub enum Invocation {
    /// Show the help.
    Help,
    /// Show the version.
    Version,
    /// Run a member with these settings.
    Run(Settings),
}

/// The value of every flag, by name. Flags that are not given have their defaults.
#[derive(Debug)]
pub struct Settings {
    values: BTreeMap<&'static str, Value>,
    given: BTreeMap<&'static str, Origin>,
    /// The last text of each given flag.
    pub(crate) texts: BTreeMap<&'static str, String>,
    /// The items of the lists in a configuration file.
    lists: BTreeMap<&'static str, Vec<String>>,
    /// The common names that client certificates may have. Only a configuration file sets them.
    pub(crate) client_common_names: Vec<String>,
    /// Messages to write once the log is open.
    pub remarks: Vec<Remark>,
}

/// Where a setting comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    File,
    Flag,
    Variable,
}

impl Origin {
    /// The flag, variable or key for the setting with this name.
    fn describe(self, name: &str) -> String {
        match self {
            Self::File => format!("{name} in --config-file"),
            Self::Flag => format!("--{name}"),
            Self::Variable => variable(name),
        }
    }
}

/// A message about a flag or variable, to be written once the log is open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remark {
    /// The configuration file that replaces all other flags and variables.
    File(String),
    /// A setting of an earlier version of etcd.
    Former {
        /// The flag, variable or key.
        setting: String,
        /// The flag and the value that replace it.
        replacement: String,
    },
    /// A setting without effect.
    Idle {
        /// The flag, variable or key.
        setting: String,
        /// The reason.
        why: &'static str,
    },
    /// A flag that etcd ignores, too.
    IgnoredFlag(String),
    /// A variable that etcd's container images set to inform their users.
    SpecialVariable {
        /// Its name.
        name: String,
        /// Its value.
        value: String,
    },
    /// A key in the configuration file that does not exist.
    UnknownKey(String),
    /// A variable that begins with `ETCD_`, but belongs to no flag. The text contains its value.
    UnknownVariable(String),
    /// A variable that sets a flag.
    UsedVariable {
        /// Its name.
        name: String,
        /// Its value.
        value: String,
    },
}

/// Why the arguments or variables are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Misuse {
    /// An error of Go's `flag` package. The usage is shown with it.
    #[error("{0}")]
    Syntax(String),
    /// An error of etcd itself.
    #[error("{0}")]
    Refused(String),
    /// Both a flag and its environment variable are set. The text is the variable's name.
    #[error("{SHADOWED}: {0}")]
    Shadowed(String),
}

/// The defaults that `--autopilot` changes, besides the name.
pub(crate) const AUTOPILOT_DEFAULTS: [(&str, &str); 2] =
    [("auto-repair", "true"), ("max-learners", "64")];

/// etcd's message for a flag that is set together with its variable.
pub const SHADOWED: &str = "conflicting environment variable is shadowed by corresponding \
     command-line flag (either unset environment variable or disable flag))";

/// Reads the arguments (without the program's name) and the environment variables.
pub fn parse(
    arguments: impl IntoIterator<Item = String>,
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<Invocation, Misuse> {
    let mut settings = Settings::defaults();
    if let Some(Stop::Help) = settings.take_arguments(arguments)? {
        return Ok(Invocation::Help);
    }
    if settings.bool("version") {
        return Ok(Invocation::Version);
    }
    let variables = variables.into_iter().filter(|(name, _)| name.starts_with(PREFIX));
    let variables: BTreeMap<String, String> = variables.collect();
    let files = [settings.text("config-file"), variables.get(FILE).map_or("", String::as_str)];
    let file = files.into_iter().find(|file| !file.is_empty()).map(str::to_owned);
    match file {
        Some(file) => settings = Settings::from_file(&file, settings.remarks)?,
        None => {
            settings.take_variables(variables)?;
            settings.advertise_listeners()?;
        }
    }
    settings.remark_idle();
    Ok(Invocation::Run(settings))
}

/// Why the arguments were not read to their end.
pub(crate) enum Stop {
    Help,
}

impl Settings {
    pub(crate) fn defaults() -> Self {
        let values = FLAGS.iter().map(|flag| {
            // The default may be no valid value, for example an empty list of URLs. It is kept as
            // text.
            let value =
                flag.kind.parse(flag.default).or_else(|_| SettingType::Text.parse(flag.default));
            (flag.name, value.expect("any text is a text"))
        });
        Self {
            values: values.collect(),
            given: BTreeMap::new(),
            texts: BTreeMap::new(),
            lists: BTreeMap::new(),
            client_common_names: Vec::new(),
            remarks: Vec::new(),
        }
    }

    /// The settings of a configuration file, with the remarks on the command line.
    fn from_file(path: &str, mut remarks: Vec<Remark>) -> Result<Self, Misuse> {
        let file = ConfigFile::read(path).map_err(Misuse::refused)?;
        remarks.push(Remark::File(path.to_owned()));
        let mut settings = Self::with_values_of(file, remarks)?;
        settings.advertise_listeners()?;
        // Without a file, a member that listens on other client URLs must advertise some. With one,
        // etcd advertises its default.
        settings.given.entry("advertise-client-urls").or_insert(Origin::File);
        Ok(settings)
    }

    /// The defaults, replaced by the values in a file.
    pub(crate) fn with_values_of(
        file: ConfigFile,
        mut remarks: Vec<Remark>,
    ) -> Result<Self, Misuse> {
        remarks.extend(file.unknown.into_iter().map(Remark::UnknownKey));
        let (client_common_names, lists) = (file.client_common_names, file.lists);
        let mut settings = Self { client_common_names, lists, remarks, ..Self::defaults() };
        // These come first, so that the newer keys win.
        for (former, text) in file.former {
            settings.set_former(former, &text, Origin::File).map_err(Misuse::refused)?;
        }
        for (name, text) in file.values {
            let flag = find(name).expect("the file's keys are flags");
            settings.set(flag, &text, Origin::File).map_err(|error| {
                Misuse::Refused(match flag.kind {
                    SettingType::Urls => format!("unexpected error setting up {name}: {error}"),
                    SettingType::OneOf(_) => format!("unexpected clusterState {text:?}"),
                    _ => error.to_string(),
                })
            })?;
        }
        Ok(settings)
    }

    pub(crate) fn take_arguments(
        &mut self,
        arguments: impl IntoIterator<Item = String>,
    ) -> Result<Option<Stop>, Misuse> {
        let mut arguments = arguments.into_iter();
        while let Some(argument) = arguments.next() {
            let Some(body) = argument.strip_prefix('-').filter(|body| !body.is_empty()) else {
                return Err(not_a_flag(&argument));
            };
            let body = body.strip_prefix('-').unwrap_or(body);
            if body.is_empty() {
                // Two dashes end the flags, and nothing may follow them.
                return arguments.next().map_or(Ok(None), |next| Err(not_a_flag(&next)));
            }
            if body.starts_with(['-', '=']) {
                let argument = without_login(&argument);
                return Err(Misuse::Syntax(format!("bad flag syntax: {argument}")));
            }
            let (name, value) = match body.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (body, None),
            };
            if IGNORED.contains(&name) {
                // These flags are all switches, so the next argument is not a value.
                self.remarks.push(Remark::IgnoredFlag(name.to_owned()));
                continue;
            }
            if self.take_former_log_flag(name, value.as_deref(), &mut arguments)? {
                continue;
            }
            let former = FormerFlag::find(name);
            let Some(flag) = find(former.map_or(name, |former| former.flag)) else {
                if name == "help" || name == "h" {
                    return Ok(Some(Stop::Help));
                }
                return Err(Misuse::Syntax(format!("flag provided but not defined: -{name}")));
            };
            let is_switch = flag.kind == SettingType::Bool
                || former.is_some_and(|former| former.gate.is_some());
            let value = match value {
                Some(value) => value,
                None if is_switch => "true".to_owned(),
                None => arguments.next().ok_or_else(|| without_argument(name))?,
            };
            let set = match former {
                Some(former) => self.set_former(former, &value, Origin::Flag),
                None => self.set(flag, &value, Origin::Flag),
            };
            set.map_err(|error| {
                let kind = if is_switch { "boolean value" } else { "value" };
                let flag_word = if is_switch { "" } else { "flag " };
                Misuse::Syntax(format!("invalid {kind} {value:?} for {flag_word}-{name}: {error}"))
            })?;
        }
        Ok(None)
    }

    /// Takes a flag for the log that only etcd 3.4 has. Returns whether it is one of them.
    fn take_former_log_flag(
        &mut self,
        name: &str,
        value: Option<&str>,
        arguments: &mut impl Iterator<Item = String>,
    ) -> Result<bool, Misuse> {
        let remark = match name {
            "debug" => {
                let value = value.unwrap_or("true");
                let parsed = SettingType::Bool.parse(value).map_err(|error| {
                    Misuse::Syntax(format!("invalid boolean value {value:?} for -{name}: {error}"))
                })?;
                let level = if matches!(parsed, Value::Bool(true)) { "debug" } else { "info" };
                // This changes only the default, so that `--log-level` and its variable win.
                if !self.is_given("log-level") {
                    self.values.insert("log-level", Value::Text(level.to_owned()));
                }
                let replacement = format!("--log-level={level}");
                Remark::Former { setting: Origin::Flag.describe(name), replacement }
            }
            "log-package-levels" => {
                if value.is_none() && arguments.next().is_none() {
                    return Err(without_argument(name));
                }
                let why = "--log-level sets the level of all lines";
                Remark::Idle { setting: Origin::Flag.describe(name), why }
            }
            _ => return Ok(false),
        };
        self.remarks.push(remark);
        Ok(true)
    }

    /// Reads the variables of flags that are not given. If a flag and its variable are both set,
    /// this is an error, even if the variable is empty. Otherwise users would have to know which
    /// one counts.
    pub(crate) fn take_variables(
        &mut self,
        mut variables: BTreeMap<String, String>,
    ) -> Result<(), Misuse> {
        // The name looks like that of a flag's variable, but etcd's images set it to their version.
        if let Some((name, value)) = variables.remove_entry("ETCD_VERSION") {
            self.remarks.push(Remark::SpecialVariable { name, value });
        }
        let shadowed = self.given.keys().map(|flag| variable(flag));
        if let Some(name) = shadowed.into_iter().find(|name| variables.contains_key(name)) {
            return Err(Misuse::Shadowed(name));
        }
        // If several variables are wrong, etcd names the last one.
        let mut wrong = None;
        for &flag in &*FLAGS {
            let name = variable(flag.name);
            let Some(value) = variables.remove(&name).filter(|value| !value.is_empty()) else {
                continue;
            };
            match self.set(flag, &value, Origin::Variable) {
                Ok(()) => {
                    let value =
                        if SECRETS.contains(&flag.name) { HIDDEN.to_owned() } else { value };
                    self.remarks.push(Remark::UsedVariable { name, value });
                }
                Err(error) => wrong = Some(format!("invalid value {value:?} for {name}: {error}")),
            }
        }
        for former in FormerFlag::all() {
            // The newer name wins. The variable is then reported as unknown.
            if former.gate.is_none() && self.is_given(former.flag) {
                continue;
            }
            let name = variable(&former.name());
            if let Some(value) = variables.remove(&name).filter(|value| !value.is_empty())
                && let Err(error) = self.set_former(former, &value, Origin::Variable)
            {
                wrong = Some(format!("invalid value {value:?} for {name}: {error}"));
            }
        }
        let unknown = variables.into_iter().map(|(name, value)| {
            // Images of etcd have variables of their own, such as `ETCD_ROOT_PASSWORD`.
            let is_secret = ["JOURNAL", "PASS", "SECRET"].iter().any(|word| name.contains(word));
            format!("{name}={}", without_login(if is_secret { HIDDEN } else { &value }))
        });
        self.remarks.extend(unknown.map(Remark::UnknownVariable));
        wrong.map_or(Ok(()), |wrong| Err(Misuse::Refused(wrong)))
    }

    fn set(&mut self, flag: &Flag, text: &str, origin: Origin) -> Result<(), ValueError> {
        // etcd ignores an empty list of URLs, but treats the flag as given.
        if flag.kind != SettingType::Urls || !text.is_empty() {
            let value = match (flag.kind.parse(text)?, self.values.remove(flag.name)) {
                (Value::Gates(later), Some(Value::Gates(former))) => {
                    Value::Gates(former.and(later))
                }
                (value, _) => value,
            };
            self.values.insert(flag.name, value);
        }
        self.given.insert(flag.name, origin);
        self.texts.insert(flag.name, text.to_owned());
        Ok(())
    }

    /// Lets a member with a journal or the autopilot advertise the URLs on which it listens, unless
    /// it is given others. The autopilot also has other defaults.
    ///
    /// The host `0.0.0.0` becomes an address of this machine, because members need different URLs.
    fn advertise_listeners(&mut self) -> Result<(), Misuse> {
        if self.bool("autopilot") {
            for (name, value) in AUTOPILOT_DEFAULTS.into_iter().chain([("name", &*host_name())]) {
                if !self.is_given(name) {
                    let flag = find(name).expect("the table has these flags");
                    self.set(flag, value, self.given["autopilot"]).map_err(Misuse::refused)?;
                }
            }
        } else if self.text("journal").is_empty() {
            return Ok(());
        }
        for (listen, advertise) in [
            ("listen-client-urls", "advertise-client-urls"),
            ("listen-peer-urls", "initial-advertise-peer-urls"),
        ] {
            let source = if self.is_given(advertise) { advertise } else { listen };
            let Some(origin) = self.given.get(source).copied() else { continue };
            let (listening, founders) = (self.urls(source), self.urls_if_any("autopilot-founders"));
            let urls = founders.and_then(|founders| beside(&listening, &founders, &host_name()));
            let urls = urls.or_else(|| reachable(&listening, own_addresses)).ok_or_else(|| {
                Misuse::Refused(format!(
                    "--{advertise} must name an address, because the host name of this machine has \
                     none that others can reach"
                ))
            })?;
            let flag = find(advertise).expect("the table has both flags");
            self.set(flag, &urls, origin).map_err(Misuse::refused)?;
        }
        Ok(())
    }

    /// Sets the flag that replaces a former one.
    fn set_former(
        &mut self,
        former: FormerFlag,
        text: &str,
        origin: Origin,
    ) -> Result<(), ValueError> {
        let (name, value) = (former.name(), former.translate(text));
        self.set(find(former.flag).expect("the tables name flags that exist"), &value, origin)?;
        let setting = origin.describe(&name);
        let replacement = format!("--{}={value}", former.flag);
        self.remarks.push(Remark::Former { setting, replacement });
        Ok(())
    }

    /// Adds a remark for each setting that has no effect.
    fn remark_idle(&mut self) {
        let is_idle =
            |flag: &&Flag| flag.support == Support::WithoutEffect && self.is_given(flag.name);
        let flags = FLAGS
            .iter()
            .copied()
            .filter(is_idle)
            .map(|flag| (self.as_given(flag.name), flag.meaning));
        let gates = self.gates().without_effect();
        let gates = gates.map(|(gate, why)| (self.gate_as_given(&gate), why));
        let idle: Vec<_> = flags.chain(gates).collect();
        self.remarks.extend(idle.into_iter().map(|(setting, why)| Remark::Idle { setting, why }));
    }

    /// The flag, variable or key that set this setting.
    fn as_given(&self, name: &str) -> String {
        self.given.get(name).unwrap_or(&Origin::Flag).describe(name)
    }

    fn gate_as_given(&self, gate: &str) -> String {
        const GATES: &str = "feature-gates";
        match self.given.get(GATES) {
            Some(Origin::File) => format!("{GATES}: {gate} in --config-file"),
            _ => format!("{}={gate}", self.as_given(GATES)),
        }
    }

    /// Whether a flag, its variable or its key is given.
    pub(crate) fn is_given(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    pub(crate) fn value(&self, name: &str) -> &Value {
        self.values.get(name).unwrap_or_else(|| panic!("there is no flag {name}"))
    }

    pub(crate) fn bool(&self, name: &str) -> bool {
        match self.value(name) {
            Value::Bool(value) => *value,
            other => panic!("flag {name} holds {other:?}"),
        }
    }

    pub(crate) fn gates(&self) -> &Gates {
        match self.value("feature-gates") {
            Value::Gates(value) => value,
            other => panic!("flag feature-gates holds {other:?}"),
        }
    }

    pub(crate) fn int(&self, name: &str) -> i64 {
        match self.value(name) {
            Value::Int(value) => *value,
            other => panic!("flag {name} holds {other:?}"),
        }
    }

    pub(crate) fn text(&self, name: &str) -> &str {
        match self.value(name) {
            Value::Text(value) => value,
            other => panic!("flag {name} holds {other:?}"),
        }
    }

    /// The items of a list in a configuration file; `None` if commas separate the flag's items.
    pub(crate) fn file_list(&self, name: &str) -> Option<Vec<&str>> {
        Some(self.lists.get(name)?.iter().map(String::as_str).collect())
    }

    /// The items of a list. An empty text is one item.
    pub(crate) fn list(&self, name: &str) -> Vec<&str> {
        self.file_list(name).unwrap_or_else(|| self.text(name).split(',').collect())
    }

    pub(crate) fn uint(&self, name: &str) -> u64 {
        match self.value(name) {
            Value::Uint(value) => *value,
            other => panic!("flag {name} holds {other:?}"),
        }
    }

    pub(crate) fn urls(&self, name: &str) -> urls::Urls {
        self.urls_if_any(name).unwrap_or_else(|| panic!("flag {name} has no default"))
    }

    /// The URLs of a flag that has none by default.
    pub(crate) fn urls_if_any(&self, name: &str) -> Option<urls::Urls> {
        match self.value(name) {
            Value::Urls(value) => Some(value.clone()),
            Value::Text(text) if text.is_empty() => None,
            other => panic!("flag {name} holds {other:?}"),
        }
    }
}

fn without_argument(name: &str) -> Misuse {
    Misuse::Syntax(format!("flag needs an argument: -{name}"))
}

fn not_a_flag(argument: &str) -> Misuse {
    Misuse::Refused(format!("{:?} is not a valid flag", without_login(argument)))
}

const PREFIX: &str = "ETCD_";

/// The variable of `--config-file`.
const FILE: &str = "ETCD_CONFIG_FILE";

fn variable(flag: &str) -> String {
    format!("{PREFIX}{}", flag.replace('-', "_").to_uppercase())
}

#[cfg(test)]
mod tests;
