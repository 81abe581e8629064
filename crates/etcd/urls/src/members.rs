//! Member URLs: those that a member listens on, and those that it advertises.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use go::quote;

use crate::components::UrlComponents;

/// A member URL. As in etcd, it has a scheme and an address, but no path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    /// The normalized URL; see [`as_str`](Self::as_str).
    text: String,
    scheme: Scheme,
    /// A host name or IP address, unescaped and without brackets, possibly with an IPv6 zone. For
    /// `unix` and `unixs`, the socket path.
    host: String,
    port: Option<u16>,
}

/// The protocol that a URL selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    /// TCP.
    Http,
    /// TLS over TCP.
    Https,
    /// QUIC, over UDP.
    Quic,
    /// A Unix socket.
    Unix,
    /// TLS over a Unix socket.
    Unixs,
}

impl Scheme {
    /// Returns the scheme of a URL. Does not validate the rest, because members store URLs exactly
    /// as clients supplied them.
    #[must_use]
    pub fn of(url: &str) -> Option<Self> {
        let (scheme, _) = url.split_once("://")?;
        Self::from_name(&scheme.to_ascii_lowercase())
    }

    /// Returns whether connections with this scheme are always encrypted, even without configured
    /// certificates.
    #[must_use]
    pub fn always_encrypts(self) -> bool {
        matches!(self, Self::Quic)
    }

    /// Returns whether a member can serve clients with this scheme. Clients use HTTP over TCP or a
    /// Unix socket.
    #[must_use]
    pub fn is_for_clients(self) -> bool {
        !matches!(self, Self::Quic)
    }

    fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "http" => Self::Http,
            "https" => Self::Https,
            "quic" => Self::Quic,
            "unix" => Self::Unix,
            "unixs" => Self::Unixs,
            _ => return None,
        })
    }
}

impl fmt::Display for Scheme {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Http => "http",
            Self::Https => "https",
            Self::Quic => "quic",
            Self::Unix => "unix",
            Self::Unixs => "unixs",
        })
    }
}

/// The URLs of one member: a non-empty list, sorted as in etcd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Urls(Vec<Url>);

/// Why a member URL, or a list of them, is invalid. The messages match etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadUrl {
    /// The list is empty.
    #[error("no valid URLs given")]
    Empty,
    /// A URL has no host and port.
    #[error("URL address does not have the form \"host:port\": {0}")]
    NoAddress(String),
    /// A URL has a path.
    #[error("URL must not contain a path: {0}")]
    Path(String),
    /// The scheme of a URL is unknown or missing.
    #[error("URL scheme must be http, https, unix, or unixs: {0}")]
    Scheme(String),
    /// The input cannot be parsed as a URL.
    #[error("parse {}: {why}", quote(.url.as_bytes()))]
    Syntax {
        /// The input.
        url: String,
        /// The reason, in the wording of Go's `net/url` package.
        why: String,
    },
}

impl FromStr for Url {
    type Err = BadUrl;

    fn from_str(text: &str) -> Result<Self, BadUrl> {
        let input = text.trim();
        let UrlComponents { scheme, host, path, text } = UrlComponents::parse(input)?;
        let scheme = Scheme::from_name(&scheme).ok_or_else(|| BadUrl::Scheme(input.to_owned()))?;
        if matches!(scheme, Scheme::Unix | Scheme::Unixs) {
            // `unix://a/b` means the relative path `a/b`, so its first segment was parsed as the
            // host.
            return Ok(Self { text, scheme, host: format!("{host}{path}"), port: None });
        }
        let Some((host, port)) = split_port(&host) else {
            return Err(BadUrl::NoAddress(input.to_owned()));
        };
        if !path.is_empty() {
            return Err(BadUrl::Path(input.to_owned()));
        }
        let port = match port {
            "" => None,
            // Go accepts any number here, and fails only when it connects or listens.
            digits => Some(digits.parse().map_err(|_| BadUrl::Syntax {
                url: input.to_owned(),
                why: format!("invalid port \":{digits}\" after host"),
            })?),
        };
        Ok(Self { text, scheme, host: host.to_owned(), port })
    }
}

impl Url {
    /// Returns the normalized URL: as Go formats it after parsing, with the scheme in lower case.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the scheme.
    #[must_use]
    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// Returns the host name or IP address, which may be empty, or the path of a Unix socket.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the port, or 0 if the URL has none, which lets the operating system choose one.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port.unwrap_or(0)
    }

    /// Returns `host:port`, or the path of a Unix socket.
    #[must_use]
    pub fn address(&self) -> String {
        let Self { host, port, .. } = self;
        match port {
            _ if self.is_unix() => host.clone(),
            Some(port) if host.contains(':') => format!("[{host}]:{port}"),
            Some(port) => format!("{host}:{port}"),
            None if host.contains(':') => format!("[{host}]:"),
            None => format!("{host}:"),
        }
    }

    /// Returns whether connections to this URL use QUIC.
    #[must_use]
    pub fn is_quic(&self) -> bool {
        self.scheme == Scheme::Quic
    }

    /// Returns whether the address is a Unix socket.
    #[must_use]
    pub fn is_unix(&self) -> bool {
        matches!(self.scheme, Scheme::Unix | Scheme::Unixs)
    }

    /// Returns whether connections to this URL use TLS over TCP or over a Unix socket.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        matches!(self.scheme, Scheme::Https | Scheme::Unixs)
    }

    /// Returns whether a member can listen on this URL. The host must be `localhost` or an IP
    /// address, not a name that needs to be resolved. Unix sockets always qualify.
    #[must_use]
    pub fn is_bindable(&self) -> bool {
        self.is_unix() || self.host == "localhost" || self.host.parse::<IpAddr>().is_ok()
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Urls {
    /// Parses each string as one URL.
    ///
    /// # Errors
    ///
    /// Fails if a string is not a valid URL, or if there are none.
    pub fn parse<T: AsRef<str>>(texts: &[T]) -> Result<Self, BadUrl> {
        if texts.is_empty() {
            return Err(BadUrl::Empty);
        }
        let mut urls =
            texts.iter().map(|text| text.as_ref().parse()).collect::<Result<Vec<Url>, _>>()?;
        urls.sort();
        Ok(Self(urls))
    }

    /// Parses a comma-separated list of URLs, and removes duplicates.
    ///
    /// # Errors
    ///
    /// Fails if an item is not a valid URL.
    pub fn parse_list(text: &str) -> Result<Self, BadUrl> {
        let mut urls = Self::parse(&text.split(',').collect::<Vec<_>>())?;
        urls.0.dedup();
        Ok(urls)
    }

    /// Returns the URLs in sorted order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Url> {
        self.0.iter()
    }

    /// Returns the URLs in [normalized form](Url::as_str).
    #[must_use]
    pub fn to_strings(&self) -> Vec<String> {
        self.0.iter().map(Url::to_string).collect()
    }
}

/// Splits `host:port`, and strips the brackets of an IPv6 host. The port may be empty. Returns
/// `None` if the colon is missing.
fn split_port(host: &str) -> Option<(&str, &str)> {
    let (host, port) = match host.strip_prefix('[') {
        Some(rest) => rest.rsplit_once(']')?,
        None => host.split_at(host.rfind(':')?),
    };
    Some((host, port.strip_prefix(':')?))
}

impl fmt::Display for Urls {
    /// Separates the URLs by commas.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_strings().join(","))
    }
}

/// Parses the value of `--initial-cluster`, `name=url,name=url`, into member names and their URLs.
///
/// # Errors
///
/// Fails if a URL is missing or invalid.
pub fn parse_cluster(text: &str) -> Result<BTreeMap<String, Urls>, BadUrl> {
    let mut texts: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for item in text.split(',').filter(|item| !item.is_empty()) {
        let (name, url) = item.split_once('=').unwrap_or((item, ""));
        texts.entry(name.trim().to_owned()).or_default().push(url);
    }
    let members = texts.into_iter().map(|(name, urls)| Ok((name, Urls::parse(&urls)?)));
    members.collect()
}
