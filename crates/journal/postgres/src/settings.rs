//! What the parameters of a URL mean, and where the password comes from.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tls::{Connector, Pair};
use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, SslMode};

use crate::url::Url;

/// How long one host may take to accept a login, unless the URL has `connect_timeout`. That leaves
/// time to repeat a lost packet. A host that has vanished delays the next one by this time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The longest name of a cluster, in bytes. Each row and each entry of an index contains the name.
const CLUSTER_BYTES_MAX: usize = 255;

/// Why the settings of a journal are invalid. The text contains no password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BadSettings {
    /// The name of the cluster cannot be stored.
    #[error("the name of the journal's cluster must have 1 to 255 bytes, and no zero byte")]
    Cluster,
    /// The file with the password cannot be used.
    #[error("{0}")]
    Password(String),
    /// A file with certificates or a key cannot be used.
    #[error("the journal's TLS files cannot be used: {0}")]
    Tls(String),
    /// The URL is malformed, or a parameter has a wrong value.
    #[error("the journal's URL is invalid: {0}")]
    Url(String),
}

/// All that is needed to connect.
pub(crate) struct Settings {
    pub(crate) url: Url,
    pub(crate) cluster: String,
    /// The user, the database and the like. It lacks the password and the mode of TLS.
    pub(crate) login: Config,
    pub(crate) password: Password,
    /// The modes of TLS to try with one host, in order.
    pub(crate) modes: &'static [SslMode],
    pub(crate) connector: Connector,
    pub(crate) connect_timeout: Duration,
}

pub(crate) enum Password {
    Fixed(Option<Vec<u8>>),
    File(PathBuf),
}

impl Settings {
    /// `environment` is the value of `PGPASSWORD`.
    pub(crate) fn new(
        url: &str,
        cluster: &str,
        password_file: Option<&Path>,
        environment: Option<OsString>,
    ) -> Result<Self, BadSettings> {
        let url = Url::parse(url).map_err(BadSettings::Url)?;
        if cluster.is_empty() || cluster.len() > CLUSTER_BYTES_MAX || cluster.contains('\0') {
            return Err(BadSettings::Cluster);
        }
        let password = match (url.value("password"), password_file) {
            (Some(_), Some(_)) => {
                return Err(invalid("it has a password, although a file with one is given"));
            }
            (Some(password), None) => Password::Fixed(Some(password.as_bytes().to_vec())),
            (None, Some(file)) => Password::File(file.to_owned()),
            (None, None) => Password::Fixed(environment.map(OsString::into_vec)),
        };
        password.read().map_err(BadSettings::Password)?;
        let connect_timeout = match url.value("connect_timeout").map(str::parse::<u16>) {
            None => CONNECT_TIMEOUT,
            Some(Ok(seconds @ 1..)) => Duration::from_secs(seconds.into()),
            Some(_) => return Err(invalid("connect_timeout must be from 1 to 65535 seconds")),
        };
        let (modes, connector) = security(&url)?;
        Ok(Self {
            cluster: cluster.to_owned(),
            login: login(&url)?,
            url,
            password,
            modes,
            connector: connector.with_connect_timeout(connect_timeout),
            connect_timeout,
        })
    }
}

impl Password {
    /// The present password. A file is read each time, so that it can be replaced.
    pub(crate) fn read(&self) -> Result<Option<Vec<u8>>, String> {
        match self {
            Self::Fixed(password) => Ok(password.clone()),
            Self::File(path) => {
                let mut password = fs::read(path).map_err(|error| {
                    format!(
                        "the journal's password cannot be read from {}: {error}",
                        path.display()
                    )
                })?;
                while matches!(password.last(), Some(b'\r' | b'\n')) {
                    password.pop();
                }
                Ok(Some(password))
            }
        }
    }
}

fn invalid(why: &str) -> BadSettings {
    BadSettings::Url(why.to_owned())
}

fn login(url: &Url) -> Result<Config, BadSettings> {
    let user = url.value("user").ok_or_else(|| invalid("it must name a user"))?;
    let binding = match url.value("channel_binding") {
        Some("disable") => ChannelBinding::Disable,
        Some("prefer") | None => ChannelBinding::Prefer,
        Some("require") => ChannelBinding::Require,
        Some(_) => return Err(invalid("channel_binding must be disable, prefer or require")),
    };
    if !matches!(url.value("target_session_attrs"), None | Some("any" | "primary" | "read-write")) {
        return Err(invalid("target_session_attrs must be any, primary or read-write"));
    }
    let mut login = Config::new();
    login.user(user).dbname(url.value("dbname").unwrap_or(user)).channel_binding(binding);
    login.application_name(url.value("application_name").unwrap_or("etcdd"));
    Ok(login)
}

/// Follows libpq, but reads no files from `~/.postgresql`.
fn security(url: &Url) -> Result<(&'static [SslMode], Connector), BadSettings> {
    let root = url.value("sslrootcert");
    let is_system = root == Some("system");
    let mode = url.value("sslmode").unwrap_or(if is_system { "verify-full" } else { "prefer" });
    let modes: &'static [SslMode] = match mode {
        "disable" => &[SslMode::Disable],
        "allow" => &[SslMode::Disable, SslMode::Require],
        "prefer" => &[SslMode::Prefer, SslMode::Disable],
        "require" | "verify-ca" | "verify-full" => &[SslMode::Require],
        _ => {
            let why = "sslmode must be disable, allow, prefer, require, verify-ca or verify-full";
            return Err(invalid(why));
        }
    };
    let checks_host = mode == "verify-full";
    // A public authority certifies any server for its own name.
    if is_system && !checks_host {
        return Err(invalid("sslrootcert=system needs sslmode=verify-full"));
    }
    if mode == "verify-ca" && root.is_none() {
        return Err(invalid("sslmode=verify-ca needs sslrootcert"));
    }
    let client = match (url.value("sslcert"), url.value("sslkey")) {
        (Some(certificate), Some(key)) => {
            Some(Pair { certificate: certificate.into(), key: key.into() })
        }
        (None, None) => None,
        _ => return Err(invalid("sslcert and sslkey need each other")),
    };
    let settings = tls::Settings {
        client,
        trusted: root.filter(|_| !is_system).map(PathBuf::from),
        trusts_any_server: root.is_none() && !checks_host,
        ..tls::Settings::default()
    };
    let connector = Connector::new(&settings, &[b"postgresql"]);
    if mode != "disable" {
        connector.config().map_err(|error| BadSettings::Tls(error.to_string()))?;
    }
    Ok((modes, if checks_host { connector } else { connector.with_any_host() }))
}

#[cfg(test)]
mod tests {
    //! The sources of the password, and settings that are rejected.

    use super::*;

    fn password(url: &str, file: Option<&Path>) -> Result<Vec<u8>, BadSettings> {
        let settings = Settings::new(url, "a", file, Some("environment".into()))?;
        Ok(settings.password.read().unwrap().unwrap())
    }

    #[test]
    fn the_url_and_the_file_win_over_the_environment() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("password");
        let (with, without) = ("postgres://a:url@one", "postgres://a@one");
        assert!(matches!(password(without, Some(&file)), Err(BadSettings::Password(_))));
        fs::write(&file, " file \r\n").unwrap();
        assert_eq!(password(without, None).unwrap(), b"environment");
        assert_eq!(password(with, None).unwrap(), b"url");
        assert_eq!(password(without, Some(&file)).unwrap(), b" file ");
        assert!(matches!(password(with, Some(&file)), Err(BadSettings::Url(_))));
    }

    #[test]
    fn wrong_parameters_are_named() {
        let wrong = [
            ("channel_binding=yes", "channel_binding"),
            ("connect_timeout=0", "connect_timeout"),
            ("sslcert=/a", "sslkey"),
            ("sslmode=on", "sslmode"),
            ("sslmode=verify-ca", "sslrootcert"),
            ("sslmode=require&sslrootcert=system", "verify-full"),
            ("sslrootcert=/missing/ca.pem", "/missing/ca.pem"),
            ("target_session_attrs=standby", "target_session_attrs"),
        ];
        for (query, named) in wrong {
            let error = password(&format!("postgres://a@one?{query}"), None).unwrap_err();
            assert!(error.to_string().contains(named), "{query}: {error}");
        }
        assert_eq!(password("postgres://one", None), Err(invalid("it must name a user")));
    }

    #[test]
    fn names_that_cannot_be_stored_are_rejected() {
        for name in ["", "a\0b", "a".repeat(CLUSTER_BYTES_MAX + 1).as_str()] {
            let settings = Settings::new("postgres://a@one", name, None, None);
            assert_eq!(settings.err(), Some(BadSettings::Cluster));
        }
    }
}
