//! The settings for profiling, debug endpoints and distributed tracing.

use ::http::uri::Authority;

use crate::{BadConfig, RawSettings};

/// The sampling rate at which every call is traced.
const MILLION: u32 = 1_000_000;

/// The port that is used if a gRPC target does not specify one.
const GRPC_PORT_DEFAULT: u16 = 443;

/// The debugging facilities that a member offers in addition to logs and metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiagnosticsConfig {
    /// `--enable-pprof` or `--log-level=debug`: whether `/debug/pprof/` is served.
    pub profiles: bool,
    /// `--log-level=debug`: whether `/debug/requests` and `/debug/events` are served.
    pub call_log: bool,
    /// `--enable-distributed-tracing`. It requires the `distributed-tracing` Cargo feature.
    pub tracing: Option<TracingConfig>,
}

/// The OpenTelemetry collector and sampling settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TracingConfig {
    /// `--distributed-tracing-address`: the collector's `host:port`, or `unix://` followed by its
    /// socket path.
    pub address: String,
    /// `--distributed-tracing-service-name`
    pub service_name: String,
    /// `--distributed-tracing-instance-id`; empty for none.
    pub instance_id: String,
    /// `--distributed-tracing-sampling-rate`, for calls that carry no sampling decision from the
    /// client.
    pub samples_per_million: u32,
}

impl DiagnosticsConfig {
    pub(crate) fn from_settings(settings: &RawSettings) -> Result<Self, BadConfig> {
        let is_debug = settings.text("log-level") == "debug";
        let is_traced = settings.bool("enable-distributed-tracing");
        let tracing = is_traced.then(|| TracingConfig::from_settings(settings));
        Ok(Self {
            // `--log-level=debug` enables only the endpoints that are compiled in.
            profiles: (is_debug && cfg!(feature = "profile")) || settings.bool("enable-pprof"),
            call_log: is_debug && cfg!(feature = "front-debug"),
            tracing: tracing.transpose().map_err(|error| BadConfig::Tracing(error.to_string()))?,
        })
    }
}

/// Why the flags of distributed tracing are invalid.
#[derive(Debug, thiserror::Error)]
enum TracingFlagError {
    #[error("tracing sampling rate must be positive")]
    NegativeRate,
    #[error("tracing sampling rate must be less than {MILLION}")]
    RateTooHigh,
    #[error(
        "--distributed-tracing-address {address:?} must be \"host:port\", \"dns:///host:port\" or \
         \"unix:///path\""
    )]
    InvalidAddress { address: String },
}

impl TracingConfig {
    fn from_settings(settings: &RawSettings) -> Result<Self, TracingFlagError> {
        let rate = settings.int("distributed-tracing-sampling-rate");
        let samples_per_million = match u32::try_from(rate) {
            Ok(rate @ ..=MILLION) => rate,
            _ if rate < 0 => return Err(TracingFlagError::NegativeRate),
            _ => return Err(TracingFlagError::RateTooHigh),
        };
        let address = settings.text("distributed-tracing-address");
        let address = parse_grpc_target(address)
            .ok_or_else(|| TracingFlagError::InvalidAddress { address: address.to_string() })?;
        Ok(Self {
            address,
            service_name: settings.text("distributed-tracing-service-name").to_owned(),
            instance_id: settings.text("distributed-tracing-instance-id").to_owned(),
            samples_per_million,
        })
    }
}

/// Converts a gRPC target, such as `dns:///host:port`, to an address. Returns `None` if the target
/// is malformed, or specifies its own DNS server.
fn parse_grpc_target(target: &str) -> Option<String> {
    host_and_port(target).or_else(|| {
        let (scheme, rest) = target.split_once(':')?;
        // `//` introduces the URI authority, where a DNS server would be specified. It must be
        // empty.
        let path = rest
            .strip_prefix("//")
            .map_or(Some(rest), |path| path.starts_with('/').then_some(path));
        let path = path.filter(|path| !path.is_empty())?;
        match scheme {
            "dns" | "passthrough" => host_and_port(path.strip_prefix('/').unwrap_or(path)),
            "unix" => Some(format!("unix://{path}")),
            "unix-abstract" => Some(format!("unix://\0{path}")),
            _ => None,
        }
    })
}

fn host_and_port(text: &str) -> Option<String> {
    // In Go, an address without a host means localhost.
    let host = if text.starts_with(':') { "localhost" } else { "" };
    let address: Authority = format!("{host}{text}").parse().ok()?;
    match address.port() {
        Some(_) => Some(address.to_string()),
        None => (address.host() == text).then(|| format!("{text}:{GRPC_PORT_DEFAULT}")),
    }
}

#[cfg(test)]
mod tests {
    use super::parse_grpc_target;

    #[test]
    fn the_collector_address_is_parsed_as_a_grpc_target() {
        for (target, address) in [
            ("a:1", Some("a:1")),
            (":1", Some("localhost:1")),
            ("a", Some("a:443")),
            ("dns:///a:1", Some("a:1")),
            ("dns:a:1", Some("a:1")),
            ("dns:///[::1]", Some("[::1]:443")),
            ("passthrough:///a:1", Some("a:1")),
            ("unix:///run/a.sock", Some("unix:///run/a.sock")),
            ("unix:/run/a.sock", Some("unix:///run/a.sock")),
            ("unix:a.sock", Some("unix://a.sock")),
            ("unix-abstract:a", Some("unix://\0a")),
            ("unix://run/a.sock", None),
            ("dns://server/a:1", None),
            ("http://a:1", None),
            ("a:port", None),
            ("", None),
        ] {
            assert_eq!(parse_grpc_target(target).as_deref(), address, "{target}");
        }
    }
}
