//! The settings for profiles and traces.

use axum::http::uri::Authority;

use super::{BadConfig, Settings};

/// The sampling rate at which every call is traced.
const MILLION: u32 = 1_000_000;

/// Which means to find faults a member offers, beside its log and its metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiagnosticsConfig {
    /// `--enable-pprof` or `--log-level=debug`: whether `/debug/pprof/` is served.
    pub profiles: bool,
    /// `--log-level=debug`: whether `/debug/requests` and `/debug/events` are served.
    pub call_log: bool,
    /// `--enable-distributed-tracing`. It needs the feature `distributed-tracing`.
    pub tracing: Option<TracingConfig>,
}

/// Where traces are sent, and which.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TracingConfig {
    /// `--distributed-tracing-address`: the host and the port of the collector.
    pub address: String,
    /// `--distributed-tracing-service-name`
    pub service_name: String,
    /// `--distributed-tracing-instance-id`; empty for none.
    pub instance_id: String,
    /// `--distributed-tracing-sampling-rate`, for calls whose clients do not decide it.
    pub samples_per_million: u32,
}

impl DiagnosticsConfig {
    pub(super) fn from_settings(settings: &Settings) -> Result<Self, BadConfig> {
        let is_debug = settings.text("log-level") == "debug";
        let is_traced = settings.bool("enable-distributed-tracing");
        let tracing = is_traced.then(|| TracingConfig::from_settings(settings));
        Ok(Self {
            profiles: is_debug || settings.bool("enable-pprof"),
            call_log: is_debug,
            tracing: tracing.transpose().map_err(BadConfig::Tracing)?,
        })
    }
}

impl TracingConfig {
    fn from_settings(settings: &Settings) -> Result<Self, String> {
        let rate = settings.int("distributed-tracing-sampling-rate");
        let samples_per_million = match u32::try_from(rate) {
            Ok(rate @ ..=MILLION) => rate,
            _ if rate < 0 => return Err("tracing sampling rate must be positive".to_owned()),
            _ => return Err(format!("tracing sampling rate must be less than {MILLION}")),
        };
        let address = settings.text("distributed-tracing-address");
        if !address.parse::<Authority>().is_ok_and(|address| address.port().is_some()) {
            return Err(format!("--distributed-tracing-address {address:?} must be \"host:port\""));
        }
        // In Go, an address without a host is on this machine.
        let host = if address.starts_with(':') { "localhost" } else { "" };
        Ok(Self {
            address: format!("{host}{address}"),
            service_name: settings.text("distributed-tracing-service-name").to_owned(),
            instance_id: settings.text("distributed-tracing-instance-id").to_owned(),
            samples_per_million,
        })
    }
}
