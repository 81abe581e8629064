//! The syntax of libpq's URLs: `postgres://user:password@host:port,host:port/database?name=value`.
//!
//! No error quotes a malformed URL, because any part of it can belong to the password.

use std::collections::BTreeMap;
use std::fmt;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

const DEFAULT_PORT: u16 = 5432;

const PARAMETERS: [&str; 11] = [
    "application_name",
    "channel_binding",
    "connect_timeout",
    "dbname",
    "password",
    "sslcert",
    "sslkey",
    "sslmode",
    "sslrootcert",
    "target_session_attrs",
    "user",
];

/// The characters that are encoded in the values of a printed URL.
const IN_VALUES: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'&').add(b'?').add(b'@');
/// The same for the user and the database.
const IN_NAMES: &AsciiSet = &IN_VALUES.add(b'/').add(b':');

/// A decoded URL. It has no `Debug`, and `Display` leaves out the password.
pub(crate) struct Url {
    /// There is at least one.
    pub(crate) hosts: Vec<Host>,
    /// The parameters, and among them `user`, `password` and `dbname`. No value is empty.
    values: BTreeMap<&'static str, String>,
}

/// A server's name or address, and its port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) port: u16,
}

/// The URL without its password, for logs. Nothing of a malformed URL is shown.
#[must_use]
pub fn redact(url: &str) -> String {
    Url::parse(url).map_or_else(|_| "(malformed URL)".to_owned(), |url| url.to_string())
}

impl Url {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let rest = text.strip_prefix("postgres://").or_else(|| text.strip_prefix("postgresql://"));
        let rest = rest.ok_or("it must begin with postgres:// or postgresql://")?;
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        // A parser that accepts these would take a part of the password for a host or a database.
        if login.contains(['/', '?']) {
            return Err("write / as %2F and ? as %3F in the password, and @ as %40 after it".into());
        }
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (hosts, database) = rest.split_once('/').unwrap_or((rest, ""));
        let hosts = hosts.split(',').map(Host::parse).collect::<Result<_, _>>()?;
        let mut url = Self { hosts, values: BTreeMap::new() };
        url.set("user", user)?;
        url.set("password", password)?;
        url.set("dbname", database)?;
        for (pair, number) in query.split('&').filter(|pair| !pair.is_empty()).zip(1_u32..) {
            let known = pair.split_once('=').and_then(|(name, value)| {
                PARAMETERS.into_iter().find(|known| *known == name).map(|name| (name, value))
            });
            let (name, value) = known.ok_or_else(|| {
                let names = PARAMETERS.join(", ");
                format!("parameter {number} is not NAME=VALUE with one of the names {names}")
            })?;
            url.set(name, value)?;
        }
        Ok(url)
    }

    pub(crate) fn value(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    fn set(&mut self, name: &'static str, encoded: &str) -> Result<(), String> {
        let value = percent_decode_str(encoded).decode_utf8().ok();
        let value = value.filter(|value| !value.contains('\0'));
        let value = value.ok_or_else(|| format!("{name} must be UTF-8 without a zero byte"))?;
        if !value.is_empty() {
            self.values.insert(name, value.into_owned());
        }
        Ok(())
    }
}

impl Host {
    fn parse(text: &str) -> Result<Self, String> {
        let split = match text.strip_prefix('[') {
            Some(rest) => rest.split_once(']'),
            None => Some(text.split_at(text.find(':').unwrap_or(text.len()))),
        };
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-._:".contains(letter);
        let split = split.filter(|(name, _)| !name.is_empty() && name.chars().all(is_plain));
        let (name, port) = split
            .ok_or("each host must be a name or an address; Unix sockets are not supported")?;
        let port = match port {
            "" => Some(DEFAULT_PORT),
            _ => port.strip_prefix(':').and_then(|port| port.parse::<u16>().ok()),
        };
        let port = port.filter(|port| *port > 0).ok_or("each port must be from 1 to 65535")?;
        Ok(Self { name: name.to_owned(), port })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("postgres://")?;
        if let Some(user) = self.value("user") {
            write!(f, "{}@", utf8_percent_encode(user, IN_NAMES))?;
        }
        f.write_str(&self.hosts.iter().map(Host::to_string).collect::<Vec<_>>().join(","))?;
        if let Some(database) = self.value("dbname") {
            write!(f, "/{}", utf8_percent_encode(database, IN_NAMES))?;
        }
        let mut separator = '?';
        for (name, value) in &self.values {
            if !matches!(*name, "user" | "password" | "dbname") {
                write!(f, "{separator}{name}={}", utf8_percent_encode(value, IN_VALUES))?;
                separator = '&';
            }
        }
        Ok(())
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.name.contains(':') {
            write!(f, "[{}]:{}", self.name, self.port)
        } else {
            write!(f, "{}:{}", self.name, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    //! URLs that are accepted, and passwords that must not appear.

    use super::*;

    #[test]
    fn a_url_is_decoded_and_printed_without_its_password() {
        let text = "postgresql://a%40b:p%2Fw:@x@one,[::1]:6432/d%20b?sslmode=require&sslkey=/k&";
        let url = Url::parse(text).unwrap();
        assert_eq!((url.value("user"), url.value("password")), (Some("a@b"), Some("p/w:@x")));
        assert_eq!(url.hosts[1], Host { name: "::1".to_owned(), port: 6432 });
        let printed = "postgres://a%40b@one:5432,[::1]:6432/d%20b?sslkey=/k&sslmode=require";
        assert_eq!(redact(text), printed);
        assert_eq!(redact(printed), printed);
        assert_eq!(redact("postgres://one?user=a&password=b"), "postgres://a@one:5432");
    }

    #[test]
    fn a_malformed_url_is_not_quoted() {
        let malformed = [
            "host=one password=secret",
            "mysql://a:secret@one",
            "postgres://a:secret",
            "postgres://a:secret@",
            "postgres://a:secret@one:0",
            "postgres://a:secret@[::1",
            "postgres://a:secret@%2Ftmp",
            "postgres://a:secret%00@one",
            "postgres://a:1/secret@one",
            "postgres://a:1?sslmode=secret@one",
            "postgres://one?password=a@secret",
            "postgres://one?password=a&secret=b",
        ];
        for text in malformed {
            let why = Url::parse(text).err().expect(text);
            assert!(!why.contains("secret"), "{why}");
            assert_eq!(redact(text), "(malformed URL)");
        }
    }

    #[test]
    fn no_unencoded_password_appears() {
        let parts = ["secret", "1", "@", "/", "?", ":", "&", "=", "#", "%", ",", "[", "]", "é"];
        for seed in 0..5_000 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let password: String = (0..5).map(|_| parts[rng.usize(..parts.len())]).collect();
            let text = format!("postgres://a:{password}@one/b?sslmode=require");
            let shown = Url::parse(&text).map_or_else(|why| why, |url| url.to_string());
            assert!(!shown.contains("secret"), "{text}: {shown}");
        }
    }
}
