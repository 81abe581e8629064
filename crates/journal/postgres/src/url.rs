//! Parses libpq connection URLs:
//! `postgres://user:password@host:port,host:port/database?name=value`.
//!
//! Error messages never quote a malformed URL, because any part of it could belong to the password.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

const DEFAULT_PORT: u16 = 5432;

/// The supported libpq parameters, each with the environment variable that supplies its default.
const PARAMETERS: [(&str, &str); 21] = [
    ("application_name", "PGAPPNAME"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("dbname", "PGDATABASE"),
    ("fallback_application_name", ""),
    ("gssencmode", "PGGSSENCMODE"),
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("options", "PGOPTIONS"),
    ("passfile", "PGPASSFILE"),
    ("password", ""),
    ("port", "PGPORT"),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION"),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION"),
    ("sslcert", "PGSSLCERT"),
    ("sslcrl", "PGSSLCRL"),
    ("sslkey", "PGSSLKEY"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("target_session_attrs", "PGTARGETSESSIONATTRS"),
    ("user", "PGUSER"),
];

/// The parameters that are accepted but ignored. The TCP keepalive options are unnecessary, because
/// the statement timeout detects a lost connection sooner than the kernel would.
const IGNORED_PARAMETERS: [&str; 13] = [
    "client_encoding",
    "gssdelegation",
    "gsslib",
    "keepalives",
    "keepalives_count",
    "keepalives_idle",
    "keepalives_interval",
    "krbsrvname",
    "load_balance_hosts",
    "sslcompression",
    "sslnegotiation",
    "sslsni",
    "tcp_user_timeout",
];

/// The parameters that determine which database and tables a URL refers to. Releases up to 0.1.2
/// ignore the environment variables of these parameters.
const LOCATION_PARAMETERS: [&str; 4] = ["dbname", "hostaddr", "options", "port"];

/// The directory in which Debian's libpq looks for the server's socket if the URL has no host.
const DEFAULT_SOCKET_DIR: &str = "/var/run/postgresql";

/// Looks up an environment variable.
pub(crate) type EnvLookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The characters that are percent-encoded in the parameter values of a printed URL.
const ESCAPED_IN_VALUES: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'&').add(b'?').add(b'@');
/// The characters that are percent-encoded in the user and database names.
const ESCAPED_IN_NAMES: &AsciiSet = &ESCAPED_IN_VALUES.add(b'/').add(b':');

/// A decoded URL. It has no `Debug`, and `Display` leaves out the password.
pub(crate) struct PostgresUrl {
    /// The hosts to try. Never empty.
    pub(crate) hosts: Vec<PostgresHost>,
    /// The parameters, including `user`, `password` and `dbname`. No value is empty.
    values: BTreeMap<&'static str, String>,
}

/// A server's host name, IP address or socket directory, and its port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PostgresHost {
    pub(crate) name: String,
    pub(crate) port: u16,
    /// The address to connect to instead of the name.
    pub(crate) address: Option<String>,
}

/// Returns the URL without its password, for logging. A malformed URL is replaced by a placeholder.
#[must_use]
pub fn redact(url: &str) -> String {
    PostgresUrl::parse(url, &|_| None)
        .map_or_else(|_| "(malformed URL)".to_owned(), |url| url.to_string())
}

/// Why a URL cannot be parsed. The messages do not quote the URL, which may contain a password.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PostgresUrlError {
    #[error("it must begin with postgres:// or postgresql://")]
    Scheme,
    #[error("write / as %2F and ? as %3F in the password, and @ as %40 after it")]
    UnescapedPassword,
    #[error("parameter {number} is not NAME=VALUE with one of the names {names}")]
    UnknownParameter { number: u32, names: String },
    #[error("there must be one port, or one for each host")]
    PortCount,
    #[error("{name} must be UTF-8 without a zero byte")]
    InvalidText { name: &'static str },
    #[error("each port must be from 1 to 65535")]
    InvalidPort,
    #[error("each host must be a name, an address, or the folder of a Unix socket")]
    InvalidHost,
}

impl PostgresUrl {
    /// Parses a URL. Missing parameters are taken from the environment.
    pub(crate) fn parse(text: &str, environment: EnvLookup<'_>) -> Result<Self, PostgresUrlError> {
        let rest = text.strip_prefix("postgres://").or_else(|| text.strip_prefix("postgresql://"));
        let rest = rest.ok_or(PostgresUrlError::Scheme)?;
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        // An unescaped `/` or `?` is rejected, because it could cause part of the password to be
        // parsed as a host or database name.
        if login.contains(['/', '?']) {
            return Err(PostgresUrlError::UnescapedPassword);
        }
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (hosts, database) = rest.split_once('/').unwrap_or((rest, ""));
        let hosts = hosts.split(',').map(split_port).collect::<Result<Vec<_>, _>>()?;
        let (names, ports): (Vec<_>, Vec<_>) = hosts.into_iter().unzip();
        let mut url = Self { hosts: Vec::new(), values: BTreeMap::new() };
        url.set("user", user)?;
        url.set("password", password)?;
        url.set("dbname", database)?;
        url.set("host", &names.join(","))?;
        if ports.iter().any(|port| !port.is_empty()) {
            url.set("port", &ports.join(","))?;
        }
        for (pair, number) in query.split('&').filter(|pair| !pair.is_empty()).zip(1_u32..) {
            let (name, value) = pair.split_once('=').unwrap_or_default();
            match PARAMETERS.into_iter().find(|(known, _)| *known == name) {
                Some((name, _)) => url.set(name, value)?,
                None if IGNORED_PARAMETERS.contains(&name) => {}
                None => {
                    let names = PARAMETERS.map(|(name, _)| name).join(", ");
                    return Err(PostgresUrlError::UnknownParameter { number, names });
                }
            }
        }
        for (name, env_var) in PARAMETERS.into_iter().filter(|(_, env_name)| !env_name.is_empty()) {
            if let Some(value) = environment(env_var).filter(|value| !value.is_empty()) {
                url.values.entry(name).or_insert(value);
            }
        }
        url.hosts = url.take_hosts()?;
        Ok(url)
    }

    /// Returns whether this environment variable can change which tables a URL refers to.
    pub(crate) fn affects_location(env_var: &str) -> bool {
        PARAMETERS
            .iter()
            .any(|(name, known)| *known == env_var && LOCATION_PARAMETERS.contains(name))
    }

    /// Returns whether both URLs are known to refer to the same tables.
    pub(crate) fn has_same_location(&self, other: &Self) -> bool {
        self.hosts == other.hosts
            && LOCATION_PARAMETERS.iter().all(|name| self.value(name) == other.value(name))
    }

    /// Removes the `host` and `port` parameters, and builds the host list from them. A single port
    /// applies to all hosts.
    fn take_hosts(&mut self) -> Result<Vec<PostgresHost>, PostgresUrlError> {
        let addresses = self.value("hostaddr").map(str::to_owned);
        let names = self.values.remove("host").or_else(|| addresses.clone()).unwrap_or_default();
        let ports = self.values.remove("port").unwrap_or_default();
        let ports: Vec<_> = ports.split(',').collect();
        let count = names.split(',').count();
        if ports.len() != 1 && ports.len() != count {
            return Err(PostgresUrlError::PortCount);
        }
        let mut addresses = addresses.iter().flat_map(|all| all.split(','));
        let hosts = names.split(',').zip(ports.into_iter().cycle());
        hosts.map(|(name, port)| PostgresHost::new(name, port, addresses.next())).collect()
    }

    pub(crate) fn value(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    fn set(&mut self, name: &'static str, encoded: &str) -> Result<(), PostgresUrlError> {
        let value = percent_decode_str(encoded).decode_utf8().ok();
        let value = value.filter(|value| !value.contains('\0'));
        let value = value.ok_or(PostgresUrlError::InvalidText { name })?;
        if !value.is_empty() {
            self.values.insert(name, value.into_owned());
        }
        Ok(())
    }
}

impl PostgresHost {
    fn new(name: &str, port: &str, address: Option<&str>) -> Result<Self, PostgresUrlError> {
        let name = if name.is_empty() { DEFAULT_SOCKET_DIR } else { name };
        let is_host_character =
            |letter: char| letter.is_ascii_alphanumeric() || "-._:".contains(letter);
        if !name.starts_with('/') && !name.chars().all(is_host_character) {
            return Err(PostgresUrlError::InvalidHost);
        }
        let port = if port.is_empty() { Some(DEFAULT_PORT) } else { port.parse::<u16>().ok() };
        let port = port.filter(|port| *port > 0).ok_or(PostgresUrlError::InvalidPort)?;
        let address = address.filter(|address| !address.is_empty()).map(str::to_owned);
        Ok(Self { name: name.to_owned(), port, address })
    }

    /// Returns whether a TCP connection to the server stays on this machine.
    pub(crate) fn is_loopback(&self) -> bool {
        let host = self.address.as_ref().unwrap_or(&self.name);
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    }

    /// Returns the path of the server's Unix socket, or `None` if the server is reached over TCP.
    pub(crate) fn socket_path(&self) -> Option<String> {
        let is_local = self.name.starts_with('/') && self.address.is_none();
        is_local.then(|| format!("{}/.s.PGSQL.{}", self.name, self.port))
    }
}

/// Splits `host:port` or `[address]:port` into host and port. Either may be empty.
fn split_port(text: &str) -> Result<(&str, &str), PostgresUrlError> {
    let Some(rest) = text.strip_prefix('[') else {
        return Ok(text.split_once(':').unwrap_or((text, "")));
    };
    let (address, rest) = rest.split_once(']').ok_or(PostgresUrlError::InvalidHost)?;
    let port = if rest.is_empty() { Some(rest) } else { rest.strip_prefix(':') };
    Ok((address, port.ok_or(PostgresUrlError::InvalidHost)?))
}

impl fmt::Display for PostgresUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("postgres://")?;
        if let Some(user) = self.value("user") {
            write!(f, "{}@", utf8_percent_encode(user, ESCAPED_IN_NAMES))?;
        }
        f.write_str(&self.hosts.iter().map(PostgresHost::to_string).collect::<Vec<_>>().join(","))?;
        if let Some(database) = self.value("dbname") {
            write!(f, "/{}", utf8_percent_encode(database, ESCAPED_IN_NAMES))?;
        }
        let mut separator = '?';
        for (name, value) in &self.values {
            if !matches!(*name, "user" | "password" | "dbname") {
                write!(f, "{separator}{name}={}", utf8_percent_encode(value, ESCAPED_IN_VALUES))?;
                separator = '&';
            }
        }
        Ok(())
    }
}

impl fmt::Display for PostgresHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.name.starts_with('/') {
            write!(f, "{}:{}", utf8_percent_encode(&self.name, ESCAPED_IN_NAMES), self.port)
        } else if self.name.contains(':') {
            write!(f, "[{}]:{}", self.name, self.port)
        } else {
            write!(f, "{}:{}", self.name, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    //! Tests of URL parsing, and that passwords never leak.

    use super::*;

    #[test]
    fn a_url_is_decoded_and_printed_without_its_password() {
        let text = "postgresql://a%40b:p%2Fw:@x@one,[::1]:6432/d%20b?sslmode=require&sslkey=/k&";
        let url = PostgresUrl::parse(text, &|_| None).unwrap();
        assert_eq!((url.value("user"), url.value("password")), (Some("a@b"), Some("p/w:@x")));
        assert_eq!(
            url.hosts[1],
            PostgresHost { name: "::1".to_owned(), port: 6432, address: None }
        );
        let printed = "postgres://a%40b@one:5432,[::1]:6432/d%20b?sslkey=/k&sslmode=require";
        assert_eq!(redact(text), printed);
        assert_eq!(redact(printed), printed);
        assert_eq!(redact("postgres://one?user=a&password=b"), "postgres://a@one:5432");
    }

    #[test]
    fn hosts_and_defaults_follow_libpq() {
        let environment = |name: &str| match name {
            "PGDATABASE" => Some("d".to_owned()),
            "PGPORT" => Some("7".to_owned()),
            _ => None,
        };
        for (text, expected) in [
            ("postgres://a@%2Ftmp/b", "postgres://a@%2Ftmp:7/b"),
            ("postgres:///b?host=/tmp&port=1", "postgres://%2Ftmp:1/b"),
            ("postgres://", "postgres://%2Fvar%2Frun%2Fpostgresql:7/d"),
            ("postgres://one:1,two", "postgres://one:1,two:5432/d"),
            ("postgres://one,two?keepalives=1&sslsni=0", "postgres://one:7,two:7/d"),
        ] {
            assert_eq!(PostgresUrl::parse(text, &environment).unwrap().to_string(), expected);
        }
    }

    #[test]
    fn a_malformed_url_is_not_quoted() {
        let malformed = [
            "host=one password=secret",
            "mysql://a:secret@one",
            "postgres://a:secret",
            "postgres://a:secret@one:0",
            "postgres://a:secret@[::1",
            "postgres://a:secret@one,two?port=1,2,3",
            "postgres://a:secret%00@one",
            "postgres://a:1/secret@one",
            "postgres://a:1?sslmode=secret@one",
            "postgres://one?password=a@secret",
            "postgres://one?password=a&secret=b",
        ];
        for text in malformed {
            let message = PostgresUrl::parse(text, &|_| None).err().expect(text).to_string();
            assert!(!message.contains("secret"), "{message}");
            assert_eq!(redact(text), "(malformed URL)");
        }
    }

    #[test]
    fn an_unescaped_password_never_leaks() {
        let fragments = ["secret", "1", "@", "/", "?", ":", "&", "=", "#", "%", ",", "[", "]", "é"];
        for seed in 0..5_000 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let password: String =
                (0..5).map(|_| fragments[rng.usize(..fragments.len())]).collect();
            let text = format!("postgres://a:{password}@one/b?sslmode=require");
            let output = PostgresUrl::parse(&text, &|_| None)
                .map_or_else(|message| message.to_string(), |url| url.to_string());
            assert!(!output.contains("secret"), "{text}: {output}");
        }
    }
}
