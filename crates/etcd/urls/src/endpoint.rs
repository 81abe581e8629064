//! Parses client endpoints as etcd's clients do.

/// The server that a client endpoint refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointTarget {
    /// The server's URI. The server's certificate must be valid for its host.
    pub uri: String,
    /// The path of the Unix socket on which the server listens, or `None` if it listens on TCP.
    pub socket: Option<String>,
}

impl EndpointTarget {
    /// Parses an endpoint. If it has no scheme, or the `unix` scheme, the connection uses TLS only
    /// if the client has TLS settings (`has_tls`).
    ///
    /// # Errors
    ///
    /// Returns the reason if the text is not a valid endpoint.
    pub fn parse(endpoint: &str, has_tls: bool) -> Result<Self, &'static str> {
        let (scheme, rest) = match endpoint.split_once("://") {
            Some(split) => split,
            None => match endpoint.split_once(':') {
                Some((scheme @ ("unix" | "unixs"), path)) => (scheme, path),
                _ => ("", endpoint),
            },
        };
        let is_secure = match scheme.to_ascii_lowercase().as_str() {
            "http" => false,
            "https" | "unixs" => true,
            "" | "unix" => has_tls,
            _ => return Err("unknown scheme: use http, https, unix or unixs"),
        };
        let http_scheme = if is_secure { "https" } else { "http" };
        if scheme.to_ascii_lowercase().starts_with("unix") {
            if rest.is_empty() {
                return Err("the endpoint has no path");
            }
            // The TLS server name is the socket's file name, up to the first colon. For example, it
            // is `localhost` for `unixs://localhost:2379`.
            let file = rest.rsplit_once('/').map_or(rest, |(_, file)| file);
            let name = file.split_once(':').map_or(file, |(name, _)| name);
            // A file name is not always a valid host name. Without TLS, any host name will do.
            let name = if is_secure { name } else { "localhost" };
            return Ok(Self {
                uri: format!("{http_scheme}://{name}"),
                socket: Some(rest.to_owned()),
            });
        }
        let authority = rest.split_once('/').map_or(rest, |(authority, _)| authority);
        if authority.is_empty() {
            return Err("the endpoint has no host");
        }
        // As in Go, a port without a host means `localhost`.
        let host = if authority.starts_with(':') { "localhost" } else { "" };
        Ok(Self { uri: format!("{http_scheme}://{host}{authority}"), socket: None })
    }
}
