//! The `gateway start` subcommand, which runs a TCP proxy in front of a cluster. It has the same
//! flags as etcd's.

use cmdline::command::CliCommand;
use cmdline::failure::CliFailure;
use cmdline::flags::{Flag, FlagType, ParsedArgs};
use forwarder::{Config, Endpoint};
use tracing::{Level, info};
use urls::{EndpointTarget, Urls};

use crate::command::{ENDPOINTS, LISTEN_ADDR, listen_url, plain_failure};
use crate::discovery::{self, discover};

pub(crate) static COMMAND: CliCommand<ParsedArgs> =
    CliCommand::group("gateway", "Runs the TCP gateway.", &[("Available Commands:", &START)]);

static START: [CliCommand<ParsedArgs>; 1] =
    [CliCommand::new("start", "", "Forwards TCP connections to the members of a cluster.", start)
        .examples(&["etcdd gateway start --endpoints 10.0.0.1:2379,10.0.0.2:2379"])
        .flags(&FLAGS)];

static FLAGS: [Flag; 7] = [
    Flag::new("discovery-srv", FlagType::String, "domain whose DNS SRV records list the members"),
    discovery::SRV_NAME,
    ENDPOINTS,
    discovery::INSECURE,
    LISTEN_ADDR,
    Flag::new("retry-delay", FlagType::Duration, "how long to skip an endpoint that has failed")
        .default("1m0s"),
    Flag::new(
        "trusted-ca-file",
        FlagType::String,
        "CA bundle that verifies the members from --discovery-srv",
    ),
];

fn start(flags: &ParsedArgs) -> Result<(), CliFailure> {
    let result = member::run_service(Level::INFO, |stop| async move {
        let args = std::env::args_os().map(|arg| arg.to_string_lossy().into_owned());
        let args: Vec<String> = args.collect();
        info!("args" = ?args, "Running: ");
        let listen = listen_url(flags, "http")?;
        let config = Config::new(listen, endpoints(flags).await?, flags.duration("retry-delay"));
        forwarder::start(config, stop).await.map_err(|error| error.to_string())
    });
    result.map_err(plain_failure)
}

async fn endpoints(flags: &ParsedArgs) -> Result<Vec<Endpoint>, String> {
    let records = discover(flags, "trusted-ca-file").await?;
    if records.is_empty() {
        return flags
            .strings(ENDPOINTS.name)
            .iter()
            .map(|text| parse_endpoint(text, 0, 0))
            .collect();
    }
    records
        .iter()
        .map(|record| parse_endpoint(&record.url, record.priority, record.weight))
        .collect()
}

fn parse_endpoint(text: &str, priority: u16, weight: u16) -> Result<Endpoint, String> {
    let invalid = |reason: &str| format!("error parsing endpoint {text:?}: {reason}");
    let target = EndpointTarget::parse(text, false).map_err(invalid)?;
    let urls = Urls::parse(&[&target.uri]).map_err(|error| invalid(&error.to_string()))?;
    let url = urls.iter().find(|url| target.socket.is_none() && url.port() != 0);
    let url = url.ok_or_else(|| invalid("the gateway needs a host and a TCP port"))?;
    Ok(Endpoint::new(url.clone(), priority, weight))
}
