//! Turns the parameters of a PostgreSQL URL into login and TLS settings, following libpq's rules.
//! The URL locates the journal.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tls::{Connector, Pair, Protocol};
use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, SslMode};

use crate::password::PasswordSource;
use crate::url::{EnvLookup, PostgresHost, PostgresUrl};

/// How long a host may be silent during login, unless the URL sets `connect_timeout`. This leaves
/// time to retransmit a lost packet. An unreachable host delays the attempt on the next host by
/// this long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum length of a cluster name, in bytes. Every row and index entry contains the name.
const CLUSTER_NAME_BYTES_MAX: usize = 255;

/// Why the journal's connection settings are invalid. The message never contains the password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PostgresSettingsError {
    /// The cluster name is empty, too long, or contains a NUL byte.
    #[error("the name of the journal's cluster must have 1 to 255 bytes, and no zero byte")]
    Cluster,
    /// The password file cannot be read.
    #[error("{0}")]
    Password(String),
    /// A certificate or key file cannot be used.
    #[error("the journal's TLS files cannot be used: {0}")]
    Tls(String),
    /// The URL is malformed, or a parameter has an invalid value.
    #[error("the journal's URL is invalid: {0}")]
    Url(String),
}

/// Everything that is needed to connect.
pub(crate) struct PostgresSettings {
    pub(crate) url: PostgresUrl,
    pub(crate) cluster: String,
    /// The user, database and similar parameters. The password and the TLS mode are set for each
    /// attempt.
    pub(crate) login: Config,
    pub(crate) password: PasswordSource,
    /// The TLS modes that `sslmode` stands for, or that are the default on this machine.
    ssl_modes: &'static [SslMode],
    pub(crate) connector: Connector,
    /// Whether the server's certificate must match its host name.
    pub(crate) verifies_hostname: bool,
    pub(crate) connect_timeout: Duration,
}

impl PostgresSettings {
    pub(crate) fn new(
        url: &str,
        cluster: &str,
        password_file: Option<&Path>,
        environment: EnvLookup<'_>,
    ) -> Result<Self, PostgresSettingsError> {
        let url = PostgresUrl::parse(url, environment)
            .map_err(|error| PostgresSettingsError::Url(error.to_string()))?;
        if cluster.is_empty() || cluster.len() > CLUSTER_NAME_BYTES_MAX || cluster.contains('\0') {
            return Err(PostgresSettingsError::Cluster);
        }
        let login = login_config(&url, environment)?;
        let home = environment("HOME").map(PathBuf::from);
        let pgpass = url.value("passfile").map(PathBuf::from);
        let pgpass = pgpass.or_else(|| Some(home.as_ref()?.join(".pgpass")));
        let password = match (url.value("password"), password_file) {
            (Some(_), Some(_)) => {
                return Err(invalid_url("it has a password, although a file with one is given"));
            }
            (Some(password), None) => PasswordSource::Fixed(Some(password.as_bytes().to_vec())),
            (None, Some(file)) => PasswordSource::File(file.to_owned()),
            (None, None) => {
                match (environment("PGPASSWORD").filter(|value| !value.is_empty()), pgpass) {
                    (None, Some(file)) => {
                        let names = [login.get_dbname(), login.get_user()];
                        PasswordSource::Pgpass(
                            file,
                            names.map(|name| name.unwrap_or_default().to_owned()),
                        )
                    }
                    (password, _) => PasswordSource::Fixed(password.map(String::into_bytes)),
                }
            }
        };
        password
            .read(&url.hosts[0])
            .map_err(|error| PostgresSettingsError::Password(error.to_string()))?;
        let connect_timeout = match url
            .value("connect_timeout")
            .map(|value| value.trim().parse::<i32>())
        {
            None => CONNECT_TIMEOUT,
            // In libpq, zero or a negative value means no limit.
            Some(Ok(..=0)) => Duration::from_secs(u16::MAX.into()),
            Some(Ok(seconds)) => Duration::from_secs(seconds.unsigned_abs().into()),
            Some(Err(_)) => return Err(invalid_url("connect_timeout must be a number of seconds")),
        };
        let (modes, connector, verifies_hostname) = tls_settings(&url, home.as_deref())?;
        Ok(Self {
            cluster: cluster.to_owned(),
            login,
            url,
            password,
            ssl_modes: modes,
            verifies_hostname,
            connector: connector.with_connect_timeout(connect_timeout),
            connect_timeout,
        })
    }

    /// Returns whether `host` must use TLS although the URL has no `sslmode`. libpq would fall back
    /// to plaintext, and send all keys over the network.
    pub(crate) fn implies_tls(&self, host: &PostgresHost) -> bool {
        self.url.value("sslmode").is_none() && host.socket_path().is_none() && !host.is_loopback()
    }

    /// Returns the TLS modes to try on `host`, in order. Unix sockets never use TLS.
    pub(crate) fn ssl_modes(&self, host: &PostgresHost) -> &'static [SslMode] {
        if host.socket_path().is_some() {
            &[SslMode::Disable]
        } else if self.implies_tls(host) {
            &[SslMode::Require]
        } else {
            self.ssl_modes
        }
    }
}

fn invalid_url(reason: &str) -> PostgresSettingsError {
    PostgresSettingsError::Url(reason.to_owned())
}

fn login_config(
    url: &PostgresUrl,
    environment: EnvLookup<'_>,
) -> Result<Config, PostgresSettingsError> {
    let os_user = environment("USER");
    let user = url
        .value("user")
        .or(os_user.as_deref())
        .ok_or_else(|| invalid_url("it must name a user"))?;
    if !matches!(url.value("gssencmode"), None | Some("disable" | "prefer")) {
        return Err(invalid_url(
            "gssencmode must be disable or prefer, because there is no GSSAPI",
        ));
    }
    let binding = match url.value("channel_binding") {
        Some("disable") => ChannelBinding::Disable,
        Some("prefer") | None => ChannelBinding::Prefer,
        Some("require") => ChannelBinding::Require,
        Some(_) => return Err(invalid_url("channel_binding must be disable, prefer or require")),
    };
    if !matches!(url.value("target_session_attrs"), None | Some("any" | "primary" | "read-write")) {
        return Err(invalid_url("target_session_attrs must be any, primary or read-write"));
    }
    let mut login = Config::new();
    login.user(user).dbname(url.value("dbname").unwrap_or(user)).channel_binding(binding);
    let name = url.value("application_name").or(url.value("fallback_application_name"));
    login.application_name(name.unwrap_or("etcdd"));
    if let Some(options) = url.value("options") {
        login.options(options);
    }
    Ok(login)
}

/// Interprets the TLS parameters as libpq does. Returns the modes to try, the connector, and
/// whether to verify the host name.
fn tls_settings(
    url: &PostgresUrl,
    home: Option<&Path>,
) -> Result<(&'static [SslMode], Connector, bool), PostgresSettingsError> {
    let resolve_file = |parameter: &str, default_file: &str| {
        let default_file =
            || Some(home?.join(".postgresql").join(default_file)).filter(|path| path.exists());
        url.value(parameter).map(PathBuf::from).or_else(default_file)
    };
    let root_cert = url.value("sslrootcert");
    let uses_system_roots = root_cert == Some("system");
    let mode =
        url.value("sslmode").unwrap_or(if uses_system_roots { "verify-full" } else { "prefer" });
    let modes: &'static [SslMode] = match mode {
        "disable" => &[SslMode::Disable],
        "allow" => &[SslMode::Disable, SslMode::Require],
        "prefer" => &[SslMode::Prefer, SslMode::Disable],
        "require" | "verify-ca" | "verify-full" => &[SslMode::Require],
        _ => {
            let reason =
                "sslmode must be disable, allow, prefer, require, verify-ca or verify-full";
            return Err(invalid_url(reason));
        }
    };
    let verifies_hostname = mode == "verify-full";
    // Any server can get a certificate for its own name from a public CA, so verifying only the
    // chain proves nothing.
    if uses_system_roots && !verifies_hostname {
        return Err(invalid_url("sslrootcert=system needs sslmode=verify-full"));
    }
    let root_cert = resolve_file("sslrootcert", "root.crt");
    if mode == "verify-ca" && root_cert.is_none() {
        return Err(invalid_url("sslmode=verify-ca needs sslrootcert"));
    }
    let client =
        match (resolve_file("sslcert", "postgresql.crt"), resolve_file("sslkey", "postgresql.key"))
        {
            (Some(certificate), Some(key)) => Some(Pair { certificate, key }),
            (None, _) if url.value("sslkey").is_none() => None,
            _ => return Err(invalid_url("sslcert and sslkey need each other")),
        };
    let settings = tls::Settings {
        client,
        trusts_any_server: root_cert.is_none() && !verifies_hostname,
        trusted: root_cert.filter(|_| !uses_system_roots),
        revoked: resolve_file("sslcrl", "root.crl"),
        protocol: tls_protocol(url)?,
        ..tls::Settings::default()
    };
    let connector = Connector::new(&settings, &[b"postgresql"]);
    if mode != "disable" {
        connector.config().map_err(|error| PostgresSettingsError::Tls(error.to_string()))?;
    }
    // The `secure` module verifies the host name itself, because libpq's rules differ from Go's,
    // which the connector follows.
    Ok((modes, connector.with_any_host(), verifies_hostname))
}

fn tls_protocol(url: &PostgresUrl) -> Result<Protocol, PostgresSettingsError> {
    let version = |parameter: &str| match url.value(parameter) {
        None | Some("TLSv1" | "TLSv1.1") => String::new(),
        Some(version) => version.replacen("TLSv", "TLS", 1),
    };
    let min = version("ssl_min_protocol_version");
    let max = version("ssl_max_protocol_version");
    Protocol::of(&min, &max, &[])
        .map_err(|error| invalid_url(&format!("ssl_*_protocol_version: {error}")))
}

#[cfg(test)]
mod tests {
    //! Tests of password precedence and of invalid settings.

    use std::fs;

    use super::*;

    fn password(url: &str, file: Option<&Path>) -> Result<Vec<u8>, PostgresSettingsError> {
        let environment = |name: &str| (name == "PGPASSWORD").then(|| "environment".to_owned());
        let settings = PostgresSettings::new(url, "a", file, &environment)?;
        Ok(settings.password.read(&settings.url.hosts[0]).unwrap().unwrap())
    }

    #[test]
    fn the_url_and_the_password_file_override_pgpassword() {
        let temp_dir = tempfile::tempdir().unwrap();
        let file = temp_dir.path().join("password");
        let url_with_password = "postgres://a:url@one";
        let url_without_password = "postgres://a@one";
        assert!(matches!(
            password(url_without_password, Some(&file)),
            Err(PostgresSettingsError::Password(_))
        ));
        fs::write(&file, " file \r\n").unwrap();
        assert_eq!(password(url_without_password, None).unwrap(), b"environment");
        assert_eq!(password(url_with_password, None).unwrap(), b"url");
        assert_eq!(password(url_without_password, Some(&file)).unwrap(), b" file ");
        assert!(matches!(
            password(url_with_password, Some(&file)),
            Err(PostgresSettingsError::Url(_))
        ));
    }

    #[test]
    fn a_remote_host_gets_plaintext_only_with_an_explicit_sslmode() {
        let allows_plaintext = |rest: &str, from_env: Option<&str>| {
            let environment = |name: &str| from_env.filter(|_| name == "PGSSLMODE").map(Into::into);
            let url = format!("postgres://a@{rest}");
            let settings = PostgresSettings::new(&url, "a", None, &environment).unwrap();
            let modes = settings.url.hosts.iter().map(|host| settings.ssl_modes(host));
            Vec::from_iter(modes.map(|modes| modes != [SslMode::Require]))
        };
        assert_eq!(allows_plaintext("db.test,10.0.0.1,localhost", None), [false, false, true]);
        assert_eq!(allows_plaintext("127.0.0.2,[::1],%2Frun", None), [true; 3]);
        assert_eq!(allows_plaintext("localhost?hostaddr=10.0.0.1", None), [false]);
        assert_eq!(allows_plaintext("db.test?sslmode=prefer", None), [true]);
        assert_eq!(allows_plaintext("db.test", Some("disable")), [true]);
    }

    #[test]
    fn errors_name_the_invalid_parameter() {
        let cases = [
            ("channel_binding=yes", "channel_binding"),
            ("connect_timeout=soon", "connect_timeout"),
            ("gssencmode=require", "gssencmode"),
            ("sslcert=/a", "sslkey"),
            ("sslmode=on", "sslmode"),
            ("sslmode=verify-ca", "sslrootcert"),
            ("sslmode=require&sslrootcert=system", "verify-full"),
            ("sslrootcert=/missing/ca.pem", "/missing/ca.pem"),
            ("target_session_attrs=standby", "target_session_attrs"),
        ];
        for (query, expected) in cases {
            let error = password(&format!("postgres://a@one?{query}"), None).unwrap_err();
            assert!(error.to_string().contains(expected), "{query}: {error}");
        }
        assert_eq!(password("postgres://one", None), Err(invalid_url("it must name a user")));
    }

    #[test]
    fn cluster_names_that_cannot_be_stored_are_rejected() {
        for name in ["", "a\0b", "a".repeat(CLUSTER_NAME_BYTES_MAX + 1).as_str()] {
            let settings = PostgresSettings::new("postgres://a@one", name, None, &|_| None);
            assert_eq!(settings.err(), Some(PostgresSettingsError::Cluster));
        }
    }
}
