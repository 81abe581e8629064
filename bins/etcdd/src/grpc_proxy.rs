//! The `grpc-proxy start` subcommand: builds the proxy's configuration from the flags, and runs the
//! proxy.

mod flags;

use std::path::{Path, PathBuf};
use std::time::Duration;

use cmdline::command::CliCommand;
use cmdline::failure::CliFailure;
use cmdline::flags::ParsedArgs;
use member::Keepalive;
use proxy::{Config, ProxyRegistration};
use tls::{Pair, Protocol, Settings};
use tracing::{Level, info, warn};
use urls::{Url, Urls};

use self::flags::FLAGS;
use crate::command::{ENDPOINTS, listen_url, plain_failure};
use crate::discovery::{discover, urls_of};

pub(crate) static COMMAND: CliCommand<ParsedArgs> =
    CliCommand::group("grpc-proxy", "Runs the gRPC proxy.", &[("Available Commands:", &START)]);

static START: [CliCommand<ParsedArgs>; 1] = [CliCommand::new(
    "start",
    "",
    "Starts a gRPC proxy that merges watches and caches reads.",
    start,
)
.examples(&["etcdd grpc-proxy start --endpoints 10.0.0.1:2379 --namespace /team-a/"])
.flags(&FLAGS)];

/// Flags that are accepted for compatibility but have no effect, each with the reason.
const IGNORED_FLAGS: [(&str, &str); 2] = [
    ("grpc-keepalive-min-time", "clients may send pings at any rate"),
    ("permit-without-stream", "only connections with open calls are tested"),
];

/// The minimum keep-alive ping interval, as in Go's gRPC library.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(1);

fn start(flags: &ParsedArgs) -> Result<(), CliFailure> {
    let level = if flags.bool("debug") { Level::DEBUG } else { Level::INFO };
    let result = member::run_service(level, |stop| async move {
        proxy::start(config(flags).await?, stop).await.map_err(|error| error.to_string())
    });
    result.map_err(plain_failure)
}

async fn config(flags: &ParsedArgs) -> Result<Config, String> {
    for (name, reason) in IGNORED_FLAGS.into_iter().filter(|(name, _)| flags.is_set(name)) {
        warn!("setting" = name, "reason" = reason, "this setting has no effect");
    }
    let registration = registration(flags)?;
    let streams_max = u32_flag(flags, "max-concurrent-streams")?;
    let listen_metrics =
        non_empty_flag(flags, "metrics-addr").map(|url| Urls::parse(&[url])).transpose();
    let listen_metrics =
        listen_metrics.map_err(|error| format!("invalid metrics-addr: {error}"))?;
    let keepalive = Keepalive {
        interval: duration_or_default(flags, "grpc-keepalive-interval").max(PING_INTERVAL_MIN),
        timeout: duration_or_default(flags, "grpc-keepalive-timeout"),
    };
    let listen_tls = listen_tls(flags)?;
    let listen = listen_url(flags, if listen_tls.is_some() { "https" } else { "http" })?;

    let mut config = Config::new(listen, keepalive, client_options(flags).await?);
    config.listen_metrics = listen_metrics;
    config.listen_tls = listen_tls.unwrap_or_default();
    if streams_max > 0 {
        config.streams_max = streams_max;
    }
    let interval = flags.duration("endpoints-auto-sync-interval");
    config.sync_interval = (!interval.is_zero()).then_some(interval);
    flags.string("namespace").clone_into(&mut config.namespace);
    flags.string("experimental-leasing-prefix").clone_into(&mut config.leasing_prefix);
    config.advertised_url = non_empty_flag(flags, "advertise-client-url").map(str::to_owned);
    config.registration = registration;
    config.monotonic_reads = flags.bool("experimental-serializable-ordering");
    config.logs_calls = flags.bool("experimental-enable-grpc-logging");
    config.profiles = flags.bool("enable-pprof");
    Ok(config)
}

/// Returns the prefix and TTL with which the proxy registers itself in the cluster, so that proxies
/// can find each other. Returns `None` if it does not register.
fn registration(flags: &ParsedArgs) -> Result<Option<ProxyRegistration>, String> {
    match (flags.string("resolver-prefix"), flags.int("resolver-ttl")) {
        ("", ..=0) => Ok(None),
        ("", _) => Err("invalid resolver-prefix \"\"".to_owned()),
        (_, ttl_s @ ..=0) => Err(format!("invalid resolver-ttl {ttl_s}")),
        _ if flags.string("advertise-client-url").is_empty() => {
            Err("invalid advertise-client-url \"\"".to_owned())
        }
        (prefix, ttl_s) => Ok(Some(ProxyRegistration::new(prefix.to_owned(), ttl_s))),
    }
}

/// Builds the options for the proxy's connections to the cluster.
async fn client_options(flags: &ParsedArgs) -> Result<client::Options, String> {
    let mut endpoints = urls_of(&discover(flags, "cacert").await?);
    if endpoints.is_empty() {
        endpoints = flags.strings(ENDPOINTS.name).to_vec();
    }
    let mut options = client::Options::new(endpoints);
    options.keep_alive_every = flags.duration("dial-keepalive-time");
    options.keep_alive_timeout = duration_or_default(flags, "dial-keepalive-timeout");
    let limit = |name: &str| usize::try_from(flags.int(name)).ok().filter(|bytes| *bytes > 0);
    options.send_bytes_max = limit("max-send-bytes").unwrap_or(options.send_bytes_max);
    options.receive_bytes_max = limit("max-recv-bytes").unwrap_or(options.receive_bytes_max);
    options.tls = tls_files(flags, ["cacert", "cert", "key"])?;
    if flags.bool("insecure-skip-tls-verify") {
        options.tls.get_or_insert_default().trusts_any_server = true;
        warn!(
            "--insecure-skip-tls-verify was given, this grpc proxy process skips authentication of \
             etcd server TLS certificates. This option should be enabled only for testing purposes."
        );
    }
    if let Some(settings) = &options.tls {
        info!("tls-info" = %settings, "gRPC proxy client TLS");
    }
    Ok(options)
}

/// Builds the TLS settings for the proxy's listener. Returns `None` if it serves plaintext.
fn listen_tls(flags: &ParsedArgs) -> Result<Option<Settings>, String> {
    let min = flags.string("tls-min-version");
    let max = flags.string("tls-max-version");
    Protocol::of(min, "", &[]).map_err(|error| format!("tls-min-version is invalid: {error}"))?;
    Protocol::of("", max, &[]).map_err(|error| format!("tls-max-version is invalid: {error}"))?;
    let protocol = Protocol::of(min, max, flags.strings("listen-cipher-suites"));
    let protocol = protocol.map_err(|error| error.to_string())?;
    let files = match tls_files(flags, ["trusted-ca-file", "cert-file", "key-file"])? {
        Some(files) => files,
        None if flags.bool("auto-tls") => {
            Settings { own: Some(self_signed_certificate(flags)?), ..Settings::default() }
        }
        None => return Ok(None),
    };
    let crl_file = non_empty_flag(flags, "client-crl-file").map(PathBuf::from);
    let settings = Settings { revoked: crl_file, protocol, ..files };
    info!("tls-info" = %settings, "gRPC proxy server TLS");
    Ok(Some(settings))
}

fn self_signed_certificate(flags: &ParsedArgs) -> Result<Pair, String> {
    let years = u32_flag(flags, "self-signed-cert-validity")?;
    if years == 0 {
        return Err("selfSignedCertValidity is invalid,it should be greater than 0".to_owned());
    }
    let urls = listen_url(flags, "https")?;
    let hosts: Vec<&str> = urls.iter().map(Url::host).collect();
    let directory = Path::new(flags.string("data-dir")).join("fixtures").join("proxy");
    tls::self_made(&directory, &hosts, years).map_err(|error| error.to_string())
}

/// Builds TLS settings from the named CA, certificate and key flags. Returns `None` if all three
/// are empty.
fn tls_files(flags: &ParsedArgs, [ca, cert, key]: [&str; 3]) -> Result<Option<Settings>, String> {
    let key_pair =
        Pair::of(flags.string(cert), flags.string(key)).map_err(|error| error.to_string())?;
    let ca_file = non_empty_flag(flags, ca).map(PathBuf::from);
    let is_set = key_pair.is_some() || ca_file.is_some();
    Ok(is_set.then(|| Settings { own: key_pair, trusted: ca_file, ..Settings::default() }))
}

fn non_empty_flag<'a>(flags: &'a ParsedArgs, name: &str) -> Option<&'a str> {
    Some(flags.string(name)).filter(|value| !value.is_empty())
}

fn u32_flag(flags: &ParsedArgs, name: &str) -> Result<u32, String> {
    let value = flags.int(name);
    u32::try_from(value).map_err(|_| format!("invalid {name} {value}: value out of range"))
}

/// Returns the value of a keep-alive duration flag. As in Go's gRPC library, 0 selects the default.
fn duration_or_default(flags: &ParsedArgs, name: &str) -> Duration {
    let value = flags.duration(name);
    if value.is_zero() { ParsedArgs::new(&FLAGS).duration(name) } else { value }
}
