//! The global flags and their `ETCDCTL_*` environment variables: endpoints, TLS, credentials,
//! timeouts and the output format.

use std::time::Duration;

use client::Credentials;
use go::quote;
use srv::{Domain, Service};

use crate::failure::{CliFailure, ExitKind};
use crate::flags::{Flag, FlagType, ParsedArgs};
use crate::offline::OfflineSource;
use crate::print::OutputFormat;

#[cfg(test)]
mod tests;

/// The global flags, sorted by name.
pub(crate) static FLAGS: [Flag; 21] = [
    Flag::new(
        "auth-jwt-token",
        FlagType::String,
        "token to send instead of logging in with --user",
    ),
    Flag::new("cacert", FlagType::String, "PEM file with trusted CAs; if empty, the system's"),
    Flag::new("cert", FlagType::String, "PEM file with the client certificate; requires --key"),
    Flag::new(
        "command-timeout",
        FlagType::Duration,
        "timeout of a request with its retries; 0 means none",
    )
    .default("5s"),
    Flag::new("debug", FlagType::Bool, "print the values of these flags to standard error"),
    Flag::new("dial-timeout", FlagType::Duration, "timeout for connecting; 0 means none")
        .default("2s"),
    Flag::new("discovery-srv", FlagType::String, "domain whose SRV records list the endpoints")
        .short('d'),
    Flag::new(
        "discovery-srv-name",
        FlagType::String,
        "suffix of the service name for --discovery-srv",
    ),
    Flag::new("endpoints", FlagType::Strings, "host:port or URL of members, separated by commas")
        .default("127.0.0.1:2379"),
    Flag::new(
        "hex",
        FlagType::Bool,
        "print bytes and IDs in hexadecimal, where the format allows it",
    ),
    Flag::new("insecure-discovery", FlagType::Bool, "accept SRV records of endpoints without TLS")
        .default("true"),
    Flag::new("insecure-skip-tls-verify", FlagType::Bool, "accept any server certificate"),
    Flag::new(
        "insecure-transport",
        FlagType::Bool,
        "use TLS only with TLS flags or for https URLs",
    )
    .default("true"),
    Flag::new(
        "keepalive-time",
        FlagType::Duration,
        "idle time before a ping; at least 10s, and 0 means no pings",
    )
    .default("2s"),
    Flag::new(
        "keepalive-timeout",
        FlagType::Duration,
        "time to wait for the reply to a ping; 0 means 20s",
    )
    .default("6s"),
    Flag::new(
        "key",
        FlagType::String,
        "PEM file with the client certificate's key; requires --cert",
    ),
    Flag::new(
        "max-recv-bytes",
        FlagType::Int,
        "maximum response size in bytes; 0 means 2147483647",
    ),
    Flag::new("max-request-bytes", FlagType::Int, "maximum request size in bytes; 0 means 2097152"),
    Flag::new("password", FlagType::String, "password of --user"),
    Flag::new("user", FlagType::String, "user name, or name:password; asks for a missing password"),
    Flag::new(
        "write-out",
        FlagType::String,
        "output format: fields, json, protobuf, simple or table; for get also yaml",
    )
    .short('w')
    .default("simple"),
];

/// The `ETCDCTL_*` environment variables that have no matching flag. The `watch` command reads
/// them.
const NON_FLAG_ENV_VARS: [&str; 2] = ["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];

/// The default for `--max-recv-bytes`: the largest message that Go's gRPC library accepts.
const RECEIVE_BYTES_MAX: usize = i32::MAX as usize;

/// The default for `--max-request-bytes`: the server's default limit of 1.5 MiB, plus encoding
/// overhead.
const SEND_BYTES_MAX: usize = 2 << 20;

/// The value of a timeout or interval that the user has turned off with 0. No command waits this
/// long, and unlike `Duration::MAX`, it can be added to a time.
const NEVER: Duration = Duration::from_hours(365 * 24);

/// The flags that allow plaintext by default. Ignoring a misspelled `false` in their environment
/// variables would send credentials without TLS.
const PLAINTEXT_FLAGS: [&str; 2] = ["insecure-discovery", "insecure-transport"];

/// The parsed and validated global settings.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct GlobalSettings {
    /// A snapshot or directory to read instead of a cluster. If set, there are no endpoints, TLS
    /// settings or credentials.
    pub(crate) offline: Option<OfflineSource>,
    pub(crate) endpoints: Vec<String>,
    pub(crate) tls: Option<tls::Settings>,
    pub(crate) credentials: Option<Credentials>,
    pub(crate) command_timeout: Duration,
    /// Whether `command_timeout` was set explicitly, by a flag or an environment variable.
    pub(crate) is_command_timeout_set: bool,
    pub(crate) dial_timeout: Duration,
    pub(crate) keep_alive_interval: Duration,
    pub(crate) keep_alive_timeout: Duration,
    pub(crate) receive_bytes_max: usize,
    pub(crate) send_bytes_max: usize,
    pub(crate) format: OutputFormat,
    pub(crate) hex: bool,
    /// Lines to print to standard error: warnings, and the settings if `--debug` is set.
    pub(crate) diagnostics: Vec<String>,
}

impl GlobalSettings {
    /// Returns the flags that select the same cluster or offline source, for command lines that
    /// `etcdctl` suggests to the user. The flags never include a password.
    pub(crate) fn connection_flags(&self) -> Vec<String> {
        let mut files = Vec::new();
        let mut flags = Vec::new();
        match &self.offline {
            Some(OfflineSource::Snapshot { path, identity_file }) => {
                files.push(("snapshot", path));
                files.extend(identity_file.iter().map(|path| ("identity-file", path)));
            }
            Some(OfflineSource::Directory { path, wal_dir }) => {
                files.push(("data-dir", path));
                files.extend(wal_dir.iter().map(|path| ("wal-dir", path)));
            }
            None => flags.push(format!("--endpoints={}", self.endpoints.join(","))),
        }
        if let Some(tls) = &self.tls {
            files.extend(tls.trusted.iter().map(|path| ("cacert", path)));
            files.extend(
                tls.own
                    .iter()
                    .flat_map(|key_pair| [("cert", &key_pair.certificate), ("key", &key_pair.key)]),
            );
            if tls.trusts_any_server {
                flags.push("--insecure-skip-tls-verify".to_owned());
            } else if files.is_empty() {
                flags.push("--insecure-transport=false".to_owned());
            }
        }
        flags.extend(files.into_iter().map(|(name, path)| format!("--{name}={}", path.display())));
        if let Some(Credentials::User { name, .. }) = &self.credentials {
            flags.push(format!("--user={name}"));
        }
        flags
    }

    /// Builds the settings from flags and environment variables. Calls `prompt_password` if a
    /// password is needed.
    pub(crate) fn read(
        flags: &ParsedArgs,
        env_vars: impl IntoIterator<Item = (String, String)>,
        prompt_password: impl FnOnce() -> Result<String, CliFailure>,
    ) -> Result<Self, CliFailure> {
        // `migrate check` connects to a cluster. Its `--data-dir` only selects the disk to check
        // for free space.
        let is_migrate_check = flags.command == ["migrate", "check"];
        let offline = if is_migrate_check { None } else { OfflineSource::from_flags(flags, "")? };
        let mut flags = flags.clone();
        let mut diagnostics = apply_env_vars(&mut flags, env_vars)?;
        let format = match flags.string("write-out") {
            "yaml" if flags.command == ["get"] => OutputFormat::Yaml,
            name => OutputFormat::parse(name)?,
        };
        reject_empty_tls_paths(&flags)?;
        if flags.bool("debug") {
            diagnostics.extend(
                FLAGS
                    .iter()
                    .map(|flag| format!("{}={}", env_var_name(flag), redacted_value(flag, &flags))),
            );
        }
        let size_limit = |name, default| match usize::try_from(flags.int(name)) {
            Ok(size_limit) if size_limit > 0 => size_limit,
            _ => default,
        };
        let time_limit =
            |name| Some(flags.duration(name)).filter(|time| !time.is_zero()).unwrap_or(NEVER);
        let (endpoints, tls, credentials) = match offline {
            Some(_) => (Vec::new(), None, None),
            None => (
                discover_endpoints(&flags, &mut diagnostics)?
                    .unwrap_or_else(|| parse_endpoints(&flags)),
                parse_tls(&flags)?,
                parse_credentials(&flags, prompt_password)?,
            ),
        };
        Ok(Self {
            offline,
            endpoints,
            tls,
            credentials,
            command_timeout: time_limit("command-timeout"),
            is_command_timeout_set: flags.is_set("command-timeout"),
            dial_timeout: time_limit("dial-timeout"),
            keep_alive_interval: time_limit("keepalive-time"),
            keep_alive_timeout: flags.duration("keepalive-timeout"),
            receive_bytes_max: size_limit("max-recv-bytes", RECEIVE_BYTES_MAX),
            send_bytes_max: size_limit("max-request-bytes", SEND_BYTES_MAX),
            format,
            hex: flags.bool("hex"),
            diagnostics,
        })
    }

    /// Returns the offline path or the endpoints, for use in messages.
    pub(crate) fn source_name(&self) -> String {
        self.offline.as_ref().map_or_else(|| self.endpoints.join(","), OfflineSource::name)
    }
}

/// Returns the endpoints, trimmed. Empty entries, such as after a trailing comma, are skipped.
fn parse_endpoints(flags: &ParsedArgs) -> Vec<String> {
    let endpoints = flags.strings("endpoints").iter().map(|endpoint| endpoint.trim());
    endpoints.filter(|endpoint| !endpoint.is_empty()).map(str::to_owned).collect()
}

/// Returns the name of the environment variable for `flag`.
fn env_var_name(flag: &Flag) -> String {
    format!("ETCDCTL_{}", flag.name.to_ascii_uppercase().replace('-', "_"))
}

/// Sets flags from environment variables, and returns warnings. Fails if both a flag and its
/// variable are set, even if the variable is empty, because the precedence would not be obvious.
fn apply_env_vars(
    flags: &mut ParsedArgs,
    env_vars: impl IntoIterator<Item = (String, String)>,
) -> Result<Vec<String>, CliFailure> {
    let mut diagnostics = Vec::new();
    for (name, value) in env_vars {
        let is_v3_selector = name == "ETCDCTL_API" && value == "3";
        if !name.starts_with("ETCDCTL_") || is_v3_selector || NON_FLAG_ENV_VARS.contains(&&*name) {
            continue;
        }
        let Some(flag) = FLAGS.iter().find(|flag| env_var_name(flag) == name) else {
            // The v2 commands accept `name:password` in `ETCDCTL_USERNAME`, so keep the password
            // out of the log.
            let user = value.split_once(':').filter(|_| name == "ETCDCTL_USERNAME");
            let variable = format!("{name}={}", user.map_or(&*value, |(user, _)| user));
            diagnostics.push(env_log_line("warn", "unrecognized environment variable", &variable));
            continue;
        };
        if flags.is_set(flag.name) {
            let message = "conflicting environment variable is shadowed by corresponding \
                       command-line flag (either unset environment variable or disable flag))";
            diagnostics.push(env_log_line("fatal", message, &name));
            return Err(CliFailure::log_lines(ExitKind::Error, diagnostics.join("\n")));
        }
        if value.is_empty() {
            continue;
        }
        if let Err(message) = flags.assign(flag.name, &value) {
            if PLAINTEXT_FLAGS.contains(&flag.name) {
                return Err(CliFailure::bad_arguments(format!(
                    "{name}={value:?} is invalid; set it to true or false"
                )));
            }
            diagnostics.push(format!("Warning: {name} is ignored: {message}"));
        }
    }
    Ok(diagnostics)
}

/// Formats a log line about an environment variable as etcd's `etcdctl` does, without the timestamp
/// and source location.
fn env_log_line(level: &str, message: &str, variable: &str) -> String {
    let message = quote(message.as_bytes());
    let variable = quote(variable.as_bytes());
    format!("{{\"level\":\"{level}\",\"msg\":{message},\"environment-variable\":{variable}}}")
}

/// Rejects empty file names, because they usually come from an unset variable in a script.
fn reject_empty_tls_paths(flags: &ParsedArgs) -> Result<(), CliFailure> {
    for name in ["cert", "key", "cacert"] {
        if flags.is_set(name) && flags.string(name).is_empty() {
            return Err(CliFailure::bad_arguments(format!(
                "empty string is passed to --{name} option"
            )));
        }
    }
    Ok(())
}

/// Looks up the endpoints in the SRV records of `--discovery-srv`. Returns `None` without that
/// flag.
fn discover_endpoints(
    flags: &ParsedArgs,
    diagnostics: &mut Vec<String>,
) -> Result<Option<Vec<String>>, CliFailure> {
    let [name, suffix] =
        ["discovery-srv", "discovery-srv-name"].map(|flag| flags.string(flag).to_owned());
    if name.is_empty() {
        return Ok(None);
    }
    let endpoints =
        lookup_srv(&Domain { name, suffix }, flags.bool("insecure-discovery"), diagnostics);
    let endpoints = endpoints.map_err(|message| CliFailure::new(ExitKind::Error, message))?;
    // As in etcd, fall back to `--endpoints` if there is no usable record.
    Ok((!endpoints.is_empty()).then_some(endpoints))
}

/// Returns the client URLs in a domain's SRV records. Adds a line to `diagnostics` for each
/// insecure URL that is ignored.
pub(crate) fn lookup_srv(
    domain: &Domain,
    accepts_insecure: bool,
    diagnostics: &mut Vec<String>,
) -> Result<Vec<String>, String> {
    let [mut endpoints, plain] = match domain.urls(Service::Clients) {
        [Err(secure), Err(plain)] => {
            return Err(format!("dns lookup errors: {secure} and {plain}"));
        }
        // Most domains have only one kind of record, so one failed lookup is not an error.
        lookups => lookups.map(Result::unwrap_or_default),
    };
    if accepts_insecure {
        endpoints.extend(plain);
    } else {
        diagnostics.extend(
            plain.iter().map(|url| format!("ignoring discovered insecure endpoint {url:?}")),
        );
    }
    Ok(endpoints)
}

/// Returns a flag's value for `--debug`, with passwords and tokens hidden.
fn redacted_value(flag: &Flag, flags: &ParsedArgs) -> String {
    let value = flags.value(flag.name).to_string();
    match (flag.name, value.split_once(':')) {
        ("auth-jwt-token" | "password", _) if !value.is_empty() => "(hidden)".to_owned(),
        ("user", Some((name, _))) => format!("{name}:(hidden)"),
        _ => value,
    }
}

/// Returns the credentials from the flags, if any. A token takes precedence over a user.
fn parse_credentials(
    flags: &ParsedArgs,
    prompt_password: impl FnOnce() -> Result<String, CliFailure>,
) -> Result<Option<Credentials>, CliFailure> {
    let [token, user, password] =
        ["auth-jwt-token", "user", "password"].map(|name| flags.string(name).to_owned());
    if !token.is_empty() {
        return Ok(Some(Credentials::Token(token)));
    }
    user_credentials(user, password, prompt_password)
}

/// Returns the credentials for `user`, which may be `name:password`. Like etcd's `etcdctl`, it
/// prompts if the password is missing, and skips the login if the password is empty.
pub(crate) fn user_credentials(
    user: String,
    password: String,
    prompt_password: impl FnOnce() -> Result<String, CliFailure>,
) -> Result<Option<Credentials>, CliFailure> {
    if user.is_empty() {
        return Ok(None);
    }
    let (name, password) = match user.split_once(':') {
        _ if !password.is_empty() => (user, password),
        Some((name, password)) => (name.to_owned(), password.to_owned()),
        None => (user, prompt_password()?),
    };
    let is_complete = !name.is_empty() && !password.is_empty();
    Ok(is_complete.then_some(Credentials::User { name, password }))
}

/// Returns the TLS settings, if any flag requires TLS. An `https` endpoint uses TLS regardless.
fn parse_tls(flags: &ParsedArgs) -> Result<Option<tls::Settings>, CliFailure> {
    let key_pair = tls::Pair::of(flags.string("cert"), flags.string("key"));
    let key_pair = key_pair.map_err(|error| CliFailure::bad_arguments(error.to_string()))?;
    let ca_file = Some(flags.string("cacert")).filter(|file| !file.is_empty()).map(Into::into);
    let trusts_any_server = flags.bool("insecure-skip-tls-verify");
    // Require a certificate for the discovery domain, which is the only proof that the SRV records
    // are not forged.
    let server_name = Some(flags.string("discovery-srv").to_owned())
        .filter(|domain| !domain.is_empty() && !flags.bool("insecure-discovery"));
    let needs_tls = key_pair.is_some()
        || server_name.is_some()
        || ca_file.is_some()
        || trusts_any_server
        || !flags.bool("insecure-transport");
    let settings = tls::Settings {
        own: key_pair,
        trusted: ca_file,
        trusts_any_server,
        server_name,
        ..tls::Settings::default()
    };
    Ok(needs_tls.then_some(settings))
}
