//! Reads `--config-file`, a YAML or JSON file whose keys are flag names. Some flags have their keys
//! in nested sections. The error messages match etcd's, and therefore mention Go type names.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};

use crate::legacy_flags::LegacyFlag;
use crate::table::{FlagDefinition, find};
use crate::value::SettingType;
use crate::yaml::{Yaml, YamlError, parse};

/// The parsed contents of a configuration file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ConfigFile {
    /// Flags and their values, as a user would write them on the command line.
    pub(crate) values: Vec<(&'static str, String)>,
    /// The items of each list-valued flag. They are stored separately, because an item can contain
    /// a comma.
    pub(crate) lists: BTreeMap<&'static str, Vec<String>>,
    /// Flags from earlier etcd versions, and their values.
    pub(crate) legacy: Vec<(LegacyFlag, String)>,
    /// The common names that are allowed in client certificates. This setting has no flag.
    pub(crate) client_common_names: Vec<String>,
    /// Keys that were not recognized.
    pub(crate) unknown: Vec<String>,
}

/// A nested section of the file. Its keys are named differently from the flags that they set.
struct ConfigFileSection {
    /// The section's dot-separated path from the top level.
    name: &'static str,
    /// The name of the section's Go type in etcd, for error messages.
    go_type: &'static str,
    /// Pairs of a key and the flag that it sets.
    keys: &'static [(&'static str, &'static str)],
}

const CLIENT_TLS_SECTION: &str = "client-transport-security";

const SECTIONS: [ConfigFileSection; 7] = [
    ConfigFileSection {
        name: CLIENT_TLS_SECTION,
        go_type: "embed.securityConfig",
        keys: &[
            ("allowed-cn", CLIENT_COMMON_NAMES),
            ("allowed-hostname", "client-cert-allowed-hostname"),
            ("auto-tls", "auto-tls"),
            ("cert-file", "cert-file"),
            ("client-cert-auth", "client-cert-auth"),
            ("client-cert-file", "client-cert-file"),
            ("client-key-file", "client-key-file"),
            ("key-file", "key-file"),
            ("trusted-ca-file", "trusted-ca-file"),
        ],
    },
    ConfigFileSection {
        name: "discovery-config",
        go_type: "v3discovery.DiscoveryConfig",
        keys: &[("token", "discovery-token")],
    },
    ConfigFileSection {
        name: "discovery-config.client",
        go_type: "clientv3.ConfigSpec",
        keys: &[
            ("dial-timeout", "discovery-dial-timeout"),
            ("endpoints", "discovery-endpoints"),
            ("keepalive-time", "discovery-keepalive-time"),
            ("keepalive-timeout", "discovery-keepalive-timeout"),
            ("request-timeout", "discovery-request-timeout"),
        ],
    },
    ConfigFileSection {
        name: "discovery-config.client.auth",
        go_type: "clientv3.AuthConfig",
        keys: &[("password", "discovery-password"), ("username", "discovery-user")],
    },
    ConfigFileSection {
        name: "discovery-config.client.secure",
        go_type: "clientv3.SecureConfig",
        keys: &[
            ("cacert", "discovery-cacert"),
            ("cert", "discovery-cert"),
            ("insecure-skip-tls-verify", "discovery-insecure-skip-tls-verify"),
            ("insecure-transport", "discovery-insecure-transport"),
            ("key", "discovery-key"),
        ],
    },
    ConfigFileSection {
        name: "peer-transport-security",
        go_type: "embed.securityConfig",
        keys: &[
            ("allowed-cn", "peer-cert-allowed-cn"),
            ("allowed-hostname", "peer-cert-allowed-hostname"),
            ("auto-tls", "peer-auto-tls"),
            ("cert-file", "peer-cert-file"),
            ("client-cert-auth", "peer-client-cert-auth"),
            ("client-cert-file", "peer-client-cert-file"),
            ("client-key-file", "peer-client-key-file"),
            ("key-file", "peer-key-file"),
            ("skip-client-san-verification", "peer-skip-client-san-verification"),
            ("trusted-ca-file", "peer-trusted-ca-file"),
        ],
    },
    ConfigFileSection {
        name: "socket-options",
        go_type: "transport.SocketOpts",
        keys: &[("reuse-address", "socket-reuse-address"), ("reuse-port", "socket-reuse-port")],
    },
];

/// A placeholder flag name for the client `allowed-cn` key, which has no flag.
const CLIENT_COMMON_NAMES: &str = "";

/// Flags that etcd's configuration file cannot set. Flags such as `cert-file`, which have a key
/// only within a section, are not listed.
const FLAGS_WITHOUT_KEY: [&str; 7] = [
    "client-crl-file",
    "config-file",
    "discovery-fallback",
    "peer-crl-file",
    "raft-read-timeout",
    "raft-write-timeout",
    "version",
];

/// etcdd's own flags whose values are lists. A single string counts as a list of one.
const ETCDD_LIST_FLAGS: [&str; 6] = [
    "audit-log-exclude-prefixes",
    "audit-log-outputs",
    "autopilot-founders",
    "autopilot-peers",
    "backup-encrypt-to",
    "tls-san",
];

/// etcd's flags whose values are lists in the file. As in etcd, a single string is an error.
const ETCD_LIST_FLAGS: [&str; 7] = [
    CLIENT_COMMON_NAMES,
    "cipher-suites",
    "client-cert-allowed-hostname",
    "discovery-endpoints",
    "log-outputs",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
];

/// Flags that keep their default if the file sets them to an empty string.
const DEFAULT_IF_EMPTY_FLAGS: [&str; 2] = ["cors", "host-whitelist"];

/// Why a configuration file cannot be used. The messages are etcd's.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigFileError {
    #[error("{step} {path}: {error}")]
    Io { step: &'static str, path: String, error: String },
    #[error("error converting YAML to JSON: {0}")]
    Yaml(#[from] YamlError),
    #[error(
        "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {found_type} into Go \
         {target}"
    )]
    WrongType { found_type: String, target: String },
}

impl ConfigFile {
    /// Reads and parses the file at `path`.
    pub(crate) fn read(path: &str) -> Result<Self, ConfigFileError> {
        let io_error = |step: &'static str, error: io::Error| ConfigFileError::Io {
            step,
            path: path.to_string(),
            error: go::os_error_message(&error),
        };
        let mut bytes = Vec::new();
        let mut file = File::open(path).map_err(|error| io_error("open", error))?;
        file.read_to_end(&mut bytes).map_err(|error| io_error("read", error))?;
        Self::parse(&bytes)
    }

    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, ConfigFileError> {
        let entries = match parse(&decode(bytes)?)? {
            Yaml::Map(entries) => entries,
            Yaml::Null => BTreeMap::new(),
            other => {
                let found_type = json_type_name(&other);
                return Err(unmarshal_error(found_type, "value of type embed.configYAML"));
            }
        };
        let mut file = Self::default();
        for (key, value) in entries {
            match SECTIONS.iter().find(|section| key_matches(section.name, &key)) {
                Some(section) => file.read_section("configYAML", section, value)?,
                None => match top_level_flag(&key) {
                    Some(flag) => file.read_value(flag, &go_field_path(flag), value)?,
                    None => match legacy_setting(&key, &value) {
                        Some(setting) => file.legacy.push(setting),
                        None => file.unknown.push(key),
                    },
                },
            }
        }
        Ok(file)
    }

    /// Reads the keys of a section. `parent` is the name of the Go struct that contains the section
    /// in etcd, for error messages.
    fn read_section(
        &mut self,
        parent: &str,
        section: &ConfigFileSection,
        value: Yaml,
    ) -> Result<(), ConfigFileError> {
        let name = section.name;
        let go_type = section.go_type;
        let embedded_struct = if name.ends_with("-security") { "configJSON" } else { "Config" };
        let entries = match value {
            Yaml::Map(entries) => entries,
            Yaml::Null => return Ok(()),
            other => {
                let field =
                    format!("struct field {parent}.{embedded_struct}.{name} of type {go_type}");
                return Err(unmarshal_error(json_type_name(&other), &field));
            }
        };
        let go_struct = go_type.rsplit('.').next().unwrap_or(go_type);
        for (key, value) in entries {
            match section.keys.iter().find(|(section_key, _)| key_matches(section_key, &key)) {
                Some((section_key, flag)) => {
                    self.read_value(
                        flag,
                        &format!("{go_struct}.{embedded_struct}.{name}.{section_key}"),
                        value,
                    )?;
                }
                // etcdd never checks a client's address against the SANs of its certificate, so
                // there is nothing to skip.
                None if name == CLIENT_TLS_SECTION
                    && key_matches("skip-client-san-verification", &key) => {}
                None => {
                    let path = format!("{name}.{key}");
                    match SECTIONS.iter().find(|inner| key_matches(inner.name, &path)) {
                        Some(inner) => self.read_section(go_struct, inner, value)?,
                        None => self.unknown.push(path),
                    }
                }
            }
        }
        Ok(())
    }

    /// Stores the value of a flag. `go_field` is the path of the corresponding field in etcd's Go
    /// structs, for error messages.
    fn read_value(
        &mut self,
        flag: &'static str,
        go_field: &str,
        value: Yaml,
    ) -> Result<(), ConfigFileError> {
        let type_error = |found_type: String, go_type: &str| {
            unmarshal_error(&found_type, &format!("struct field {go_field} of type {go_type}"))
        };
        let is_etcdd_list = ETCDD_LIST_FLAGS.contains(&flag);
        if is_etcdd_list || ETCD_LIST_FLAGS.contains(&flag) {
            let value = match value {
                Yaml::Text(text) if is_etcdd_list && text.is_empty() => Yaml::Null,
                Yaml::Text(_) if is_etcdd_list => Yaml::List(vec![value]),
                value => value,
            };
            let items = match value {
                Yaml::List(items) => items.into_iter().map(|item| match item {
                    Yaml::Text(text) => Ok(text),
                    Yaml::Null => Ok(String::new()),
                    other => Err(type_error(json_type_name(&other).to_owned(), "string")),
                }),
                Yaml::Null => return Ok(()),
                other => return Err(type_error(json_type_name(&other).to_owned(), "[]string")),
            };
            let items = items.collect::<Result<Vec<_>, _>>()?;
            if flag == CLIENT_COMMON_NAMES {
                self.client_common_names = items;
            } else if !items.is_empty() {
                self.values.push((flag, items.join(",")));
                self.lists.insert(flag, items);
            }
            return Ok(());
        }
        let definition = find(flag).expect("the tables name flags that exist");
        let text = flag_text(definition, &value)
            .map_err(|WrongType(found_type)| type_error(found_type, go_type(definition)))?;
        self.values.extend(text.map(|text| (flag, text)));
        Ok(())
    }
}

/// Returns the flag that a top-level key sets. Like Go's `encoding/json`, this ignores case.
fn top_level_flag(key: &str) -> Option<&'static str> {
    let has_key = |flag: &&str| {
        let mut section_keys = SECTIONS.iter().flat_map(|section| section.keys);
        !FLAGS_WITHOUT_KEY.contains(flag)
            && !section_keys.any(|(_, section_flag)| section_flag == flag)
    };
    let flag = find(key).or_else(|| find(&key.to_lowercase()));
    flag.map(|flag| flag.name).filter(has_key)
}

/// Parses a key from an earlier etcd version, and returns its flag and value. etcd 3.7 ignores such
/// keys, so an invalid value is not an error: the key is reported as unknown instead.
fn legacy_setting(key: &str, value: &Yaml) -> Option<(LegacyFlag, String)> {
    let legacy = LegacyFlag::find_by_file_key(key)?;
    let value_text = match (legacy.gate, value) {
        (Some(_), Yaml::Bool(is_on)) => is_on.to_string(),
        (Some(_), _) => return None,
        (None, _) => {
            let flag = find(legacy.flag)?;
            flag_text(flag, value)
                .ok()
                .flatten()
                .filter(|value_text| flag.kind.parse(value_text).is_ok())?
        }
    };
    Some((legacy, value_text))
}

fn key_matches(a: &str, b: &str) -> bool {
    a.eq_ignore_ascii_case(b)
}

/// The error for a value that does not match its flag's type. Contains Go's description of the
/// value, such as `string` or `number -1`.
struct WrongType(String);

/// Converts a YAML value to the text that a user would write on the command line, or to `None` if
/// the default applies.
fn flag_text(flag: &FlagDefinition, value: &Yaml) -> Result<Option<String>, WrongType> {
    let keeps_default =
        matches!(flag.kind, SettingType::Gates | SettingType::OneOf(_) | SettingType::Urls)
            || DEFAULT_IF_EMPTY_FLAGS.contains(&flag.name);
    Ok(match (flag.kind, value) {
        (_, Yaml::Null) => None,
        (SettingType::Bool, Yaml::Bool(value)) => Some(value.to_string()),
        (SettingType::Bool, other) => return Err(WrongType(json_type_name(other).to_owned())),
        (
            SettingType::Duration
            | SettingType::Period
            | SettingType::Int
            | SettingType::Uint
            | SettingType::Uint32,
            value,
        ) => Some(number_text(flag, value)?).filter(|text| !is_zero_cert_validity(flag, text)),
        (_, Yaml::Text(text)) if text.is_empty() && keeps_default => None,
        // `v2-deprecation` is the only flag of this type. etcd accepts any value for it in a file,
        // so replace an invalid value with a valid one.
        (SettingType::SomeOf(choices), Yaml::Text(text)) if flag.kind.parse(text).is_err() => {
            choices.first().map(|choice| (*choice).to_owned())
        }
        (_, Yaml::Text(text)) => Some(text.clone()),
        (_, other) => return Err(WrongType(json_type_name(other).to_owned())),
    })
}

/// Returns whether this is `self-signed-cert-validity: 0`, which etcd treats as the default of one
/// year in a file.
fn is_zero_cert_validity(flag: &FlagDefinition, text: &str) -> bool {
    flag.name == "self-signed-cert-validity" && text == "0"
}

/// Converts a YAML number to the text of a numeric or duration flag. A duration is a number of
/// nanoseconds. Unlike etcd, this accepts a quoted number, because its meaning is unambiguous.
fn number_text(flag: &FlagDefinition, value: &Yaml) -> Result<String, WrongType> {
    let number = match value {
        Yaml::Number(number) => number,
        Yaml::Text(text) if go::parse_int(text, go::NumberBase::Ten).is_ok() => text,
        other => return Err(WrongType(json_type_name(other).to_owned())),
    };
    let text = if matches!(flag.kind, SettingType::Duration | SettingType::Period) {
        format!("{number}ns")
    } else {
        number.clone()
    };
    match flag.kind.parse(&text) {
        Ok(_) => Ok(text),
        Err(_) => Err(WrongType(format!("number {number}"))),
    }
}

/// Returns the path of a flag's field in etcd's Go structs, for error messages.
fn go_field_path(flag: &str) -> String {
    const CONFIG_JSON_FIELDS: [&str; 8] = [
        "advertise-client-urls",
        "cors",
        "feature-gates",
        "host-whitelist",
        "initial-advertise-peer-urls",
        "listen-client-http-urls",
        "listen-client-urls",
        "listen-peer-urls",
    ];
    let embedded_struct = if CONFIG_JSON_FIELDS.contains(&flag) { "configJSON" } else { "Config" };
    format!("configYAML.{embedded_struct}.{flag}")
}

fn go_type(flag: &FlagDefinition) -> &'static str {
    match (flag.kind, flag.name) {
        (_, "quota-backend-bytes") => "int64",
        (_, "snapshot-count" | "snapshot-catchup-entries") => "uint64",
        (SettingType::Bool, _) => "bool",
        (SettingType::Duration | SettingType::Period, _) => "time.Duration",
        (SettingType::Int, _) => "int",
        (SettingType::Uint, _) => "uint",
        (SettingType::Uint32, _) => "uint32",
        (
            SettingType::Gates
            | SettingType::OneOf(_)
            | SettingType::Origins
            | SettingType::SomeOf(_)
            | SettingType::Text
            | SettingType::Urls,
            _,
        ) => "string",
    }
}

fn unmarshal_error(found_type: &str, target: &str) -> ConfigFileError {
    ConfigFileError::WrongType { found_type: found_type.to_string(), target: target.to_string() }
}

/// Returns the name that Go's `encoding/json` uses for the value's type.
fn json_type_name(value: &Yaml) -> &'static str {
    match value {
        Yaml::Null => "null",
        Yaml::Bool(_) => "bool",
        Yaml::List(_) => "array",
        Yaml::Map(_) => "object",
        Yaml::Number(_) => "number",
        Yaml::Text(_) => "string",
    }
}

/// Decodes a file as UTF-8, or as UTF-16 if it has such a byte-order mark, as files saved on
/// Windows may.
fn decode(bytes: &[u8]) -> Result<String, YamlError> {
    let text = match encoding_rs::UTF_8.decode(bytes) {
        (text, _, false) => text.into_owned(),
        (_, encoding, true) if encoding == encoding_rs::UTF_8 => {
            return Err(YamlError::InvalidUtf8);
        }
        (_, _, true) => return Err(YamlError::InvalidUtf16),
    };
    let is_allowed = |c: char| !c.is_control() || "\t\n\r\u{85}".contains(c);
    if text.chars().all(is_allowed) { Ok(text) } else { Err(YamlError::ControlCharacter) }
}

#[cfg(test)]
mod tests;
