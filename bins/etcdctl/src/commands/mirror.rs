//! The `make-mirror` command, which copies keys to another cluster and then replicates their
//! changes.

use std::num::NonZero;
use std::time::Duration;

use client::Client;
use go::{NumberBase, parse_uint};
use tokio::time::sleep;
use tools::mirror::{Mirror, MirrorOptions, verify_and_remove_timeout};

use crate::call::CommandCall;
use crate::commands::text;
use crate::failure::{CliFailure, ExitKind, write_stdout};
use crate::flags::{Flag, FlagType, ParsedArgs};
use crate::global::{GlobalSettings, user_credentials};
use crate::password;

pub(crate) static FLAGS: [Flag; 11] = [
    Flag::new("dest-cacert", FlagType::String, "like --cacert, for the destination"),
    Flag::new("dest-cert", FlagType::String, "like --cert, for the destination"),
    Flag::new(
        "dest-insecure-transport",
        FlagType::Bool,
        "use TLS only with TLS flags or for https",
    )
    .default("true"),
    Flag::new("dest-key", FlagType::String, "like --key, for the destination"),
    Flag::new("dest-password", FlagType::String, "password of --dest-user"),
    Flag::new("dest-prefix", FlagType::String, "prefix that replaces --prefix at the destination"),
    Flag::new("dest-user", FlagType::String, "like --user, for the destination"),
    Flag::new("max-txn-ops", FlagType::Int, "maximum changes per transaction; 0 means no limit")
        .default("128"),
    Flag::new("no-dest-prefix", FlagType::Bool, "remove --prefix from the keys at the destination"),
    Flag::new("prefix", FlagType::String, "copy only the keys with this prefix"),
    Flag::new("rev", FlagType::Int, "if above 1, copy only the changes from this revision on"),
];

/// The interval between progress lines, as in etcd.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) fn make_mirror(call: &CommandCall) -> Result<(), CliFailure> {
    let operations_max = operations_max(&call.flags)?;
    let [endpoint] = call.exact_arguments("make-mirror takes one destination argument")?;
    let prefix = call.flags.string("prefix");
    let new_prefix = match (call.flags.string("dest-prefix"), call.flags.bool("no-dest-prefix")) {
        ("", false) => prefix,
        (new_prefix @ "", true) | (new_prefix, false) => new_prefix,
        (_, true) => {
            return Err(CliFailure::bad_arguments(
                "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
            ));
        }
    };
    let mut options = MirrorOptions::default();
    options.prefix = prefix.to_owned().into();
    options.new_prefix = new_prefix.to_owned().into();
    options.operations_max = operations_max;
    options.start_revision = call.flags.int("rev");
    let destination_client =
        call.request(verify_and_remove_timeout(&destination_client(call, &text(endpoint))?))?;
    let mirror = Mirror::new(
        call.request(verify_and_remove_timeout(&call.client()?))?,
        destination_client,
        options,
    );
    let on_retry = |reason: &str| eprintln!("Warning: still retrying: {reason}");
    call.block_on(async {
        tokio::select! {
            result = mirror.run(on_retry) => result.map(drop).map_err(CliFailure::from),
            failed = report_progress(&mirror) => failed,
        }
    })?
}

fn operations_max(flags: &ParsedArgs) -> Result<Option<NonZero<usize>>, CliFailure> {
    let value = flags.int("max-txn-ops").to_string();
    let limit = parse_uint(&value, NumberBase::FromPrefix).map_err(|error| {
        let message = format!("invalid argument {value:?} for \"--max-txn-ops\" flag: {error}");
        CliFailure::new(ExitKind::Error, message)
    })?;
    Ok(usize::try_from(limit).ok().and_then(NonZero::new))
}

/// Returns a client for the destination cluster. It inherits neither the TLS files nor the
/// credentials of the source.
fn destination_client(call: &CommandCall, endpoint: &str) -> Result<Client, CliFailure> {
    let [cert, key, cacert, user, password] =
        ["dest-cert", "dest-key", "dest-cacert", "dest-user", "dest-password"]
            .map(|name| call.flags.string(name));
    let key_pair =
        tls::Pair::of(cert, key).map_err(|error| CliFailure::bad_arguments(error.to_string()))?;
    let ca_file = (!cacert.is_empty()).then(|| cacert.into());
    let has_tls =
        key_pair.is_some() || ca_file.is_some() || !call.flags.bool("dest-insecure-transport");
    call.client_with(&GlobalSettings {
        endpoints: vec![endpoint.to_owned()],
        tls: has_tls.then(|| tls::Settings {
            own: key_pair,
            trusted: ca_file,
            ..tls::Settings::default()
        }),
        credentials: user_credentials(user.into(), password.into(), password::prompt_destination)?,
        ..call.settings()?.clone()
    })
}

async fn report_progress(mirror: &Mirror) -> Result<(), CliFailure> {
    loop {
        sleep(REPORT_INTERVAL).await;
        write_stdout(format!("{}\n", mirror.copied()).as_bytes())?;
    }
}
