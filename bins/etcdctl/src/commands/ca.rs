//! The `ca` commands, which rotate the cluster's client CA and peer CA. etcd's `etcdctl` does not
//! have them.
//!
//! A rotation has three steps: `start` makes the members trust new CAs, `reissue` replaces the
//! members' certificates, and `finish` drops the old CAs. The cluster reports its phase as `idle`,
//! `trusting` (after `start`) or `reissuing` (after `reissue`). Flags and fields call a CA an
//! "authority".
//!
//! A lost machine or a leaked backup key could be used to obtain the new CA keys too. `start`
//! therefore first removes such machines and replaces such keys.

use std::collections::BTreeSet;
use std::path::Path;

use backup::Recipients;
use client::Client;
use proto::autopilotpb::ca_rotate_request::Step;
use proto::autopilotpb::{CaRotateRequest, CaStatusResponse};
use proto::message;
use serde_json::json;

use super::autopilot::{call_rpc, print_output, tabulate};
use super::credentials::retry_at_voter;
use crate::call::CommandCall;
use crate::failure::{CliFailure, ExitKind};
use crate::flags::{Flag, FlagType};
use crate::prompt;

type Command = crate::command::CliCommand<CommandCall>;

pub(crate) static COMMANDS: [Command; 6] = [
    Command::new("abort", "", "Undoes reissue, or else drops the new CAs.", |call| {
        rotate(call, Step::Abort)
    })
    .examples(&["etcdctl ca abort"])
    .flags(&[FORCE]),
    Command::new("bundle", "", "Prints the CAs that clients must trust.", bundle)
        .examples(&["etcdctl ca bundle > ca.crt"]),
    Command::new(
        "finish",
        "",
        "Step 3: drops the old CAs, so that their keys grant nothing.",
        |call| rotate(call, Step::Finish),
    )
    .examples(&["etcdctl ca finish"])
    .flags(&[FORCE, YES]),
    Command::new(
        "reissue",
        "",
        "Step 2: gives the members certificates from the new CAs.",
        |call| rotate(call, Step::Reissue),
    )
    .examples(&["etcdctl ca reissue"])
    .flags(&[FORCE]),
    Command::new(
        "start",
        "",
        "Step 1: trusts a new client CA and a new peer CA.\n\n\
         It first shuts out what has leaked, which would get the new keys too. Unless a flag\n\
         names that, it asks in a terminal, and fails in a script.",
        |call| rotate(call, Step::Start),
    )
    .examples(&[
        "etcdctl ca start --lost-machine m3",
        "etcdctl ca start --nothing-leaked --authority-cert chain.crt --authority-key new.key",
    ])
    .flags(&[
        Flag::new(
            "authority-cert",
            FlagType::String,
            "PEM file of your own new client CA, with its chain",
        ),
        Flag::new("authority-key", FlagType::String, "PEM file with its key"),
        Flag::new("force", FlagType::Bool, "replace your own client CA with a generated one"),
        Flag::new("leaked-backup-key", FlagType::Strings, "public key of each leaked backup key"),
        Flag::new(
            "lost-machine",
            FlagType::Strings,
            "remove the machines with these names or IDs first",
        ),
        Flag::new(
            "new-backup-key",
            FlagType::Strings,
            "public keys that replace the leaked ones in scheduled backups; by default, all",
        ),
        Flag::new(
            "nothing-leaked",
            FlagType::Bool,
            "no machine is lost, and no backup key has leaked",
        ),
    ]),
    Command::new(
        "status",
        "",
        "Lists what still depends on the old CAs, and the next step.",
        |call| print_status(call, &fetch_status(call)?),
    )
    .examples(&["etcdctl ca status"]),
];

const FORCE: Flag =
    Flag::new("force", FlagType::Bool, "continue even if members or clients lose access");

const YES: Flag =
    Flag::new("yes", FlagType::Bool, "do not ask about clients that have not tried the new CA");

const AFTER_START: &str = "The members trust the old and the new CAs. Next:
  1. For each client, run `etcdctl cert issue USER --renew --dir DIR`. This also updates ca.crt.
     Clients that log in by password only need the output of `etcdctl ca bundle`.
  2. Give each client its new files, and restart it. If it reads them at each connection, you can
     instead close its old connections with `etcdctl cert revoke SERIAL`.
  3. Run `etcdctl ca reissue`. This also revokes all join tokens.";

const AFTER_REISSUE: &str = "The members move to the new CAs, and still trust the old ones. Next:
  1. Restart each client, and check that it works. The members cannot know which CAs a client
     trusts, and an open connection keeps working with the old one.
  2. Run `etcdctl ca finish`. Until then, `etcdctl ca abort` returns to the old certificates,
     unless the old keys are lost.";

const LEAK_FLAGS: [&str; 3] = ["lost-machine", "leaked-backup-key", "new-backup-key"];

const AFTER_FINISH: &str = "The old keys grant nothing. Next:
  1. Run `etcdctl cert issue USER --renew --dir DIR` again, so that clients drop the old CA.
  2. Wait for the next backup, or save one. Older backups contain the old keys.
  3. If an old key was stolen, review `etcdctl user list`, `cert list` and `autopilot status`.";

fn fetch_status(call: &CommandCall) -> Result<CaStatusResponse, CliFailure> {
    call.exact_arguments::<0>("the commands of ca accept no arguments")?;
    call_rpc(call, async |client| client.ca_status(Default::default()).await)
}

fn bundle(call: &CommandCall) -> Result<(), CliFailure> {
    let bundle = fetch_status(call)?.authority_pem;
    print_output(call, &bundle, &json!({ "bundle": bundle }))
}

fn rotate(call: &CommandCall, step: Step) -> Result<(), CliFailure> {
    call.exact_arguments::<0>("the commands of ca accept no arguments")?;
    let flags = &call.flags;
    let mut request = message!(CaRotateRequest { step: step.into(), force: flags.bool("force") });
    match ["authority-cert", "authority-key"]
        .map(|name| (step == Step::Start && flags.is_set(name)).then(|| flags.string(name)))
    {
        [None, None] => {}
        [Some(certificate), Some(key)] => {
            request.certificate_pem = pki::read(Path::new(certificate))?;
            request.key_pem = pki::read(Path::new(key))?;
            // Validate the certificate and its key before sending them.
            pki::CertificateAuthority::import(&request.certificate_pem, &request.key_pem)?;
        }
        _ => {
            return Err(CliFailure::bad_arguments(
                "--authority-cert and --authority-key need each other",
            ));
        }
    }
    let status_before = fetch_status(call)?;
    match (step, &*status_before.phase) {
        (Step::Start, _) => collect_leaks(call, &status_before, &mut request)?,
        (Step::Finish, "reissuing") => confirm_unverified_clients(call, &status_before)?,
        _ => {}
    }
    let rotate = async |client: &Client| client.ca_rotate(request.clone()).await;
    let status = call_rpc(call, async |client| retry_at_voter(&client, rotate).await)?;
    status.notes.iter().for_each(|note| eprintln!("{note}"));
    status.warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
    match step == Step::Finish && status_before.phase != "idle" {
        true => print_with_next_step(call, &status, AFTER_FINISH),
        false => print_status(call, &status),
    }
}

/// Adds the lost machines and leaked backup keys to `request`, from the flags or by prompting.
fn collect_leaks(
    call: &CommandCall,
    status: &CaStatusResponse,
    request: &mut CaRotateRequest,
) -> Result<(), CliFailure> {
    let flags = &call.flags;
    let nothing_leaked = call.flags.bool("nothing-leaked");
    [request.lost_machines, request.leaked_recipients, request.new_recipients] =
        LEAK_FLAGS.map(|name| flags.strings(name).to_vec());
    let set_flags = Vec::from_iter(LEAK_FLAGS.into_iter().filter(|name| flags.is_set(name)));
    if let Some(name) = set_flags.iter().find(|name| flags.strings(name).is_empty()) {
        return Err(CliFailure::bad_arguments(format!("--{name} is empty")));
    }
    match (&set_flags[..], nothing_leaked) {
        ([name, ..], true) => {
            return Err(CliFailure::bad_arguments(format!(
                "--nothing-leaked contradicts --{name}"
            )));
        }
        ([], false) if status.phase == "idle" && prompt::is_interactive() => {
            prompt_for_leaks(status, request)?;
        }
        ([], false) if status.phase == "idle" => {
            return Err(CliFailure::bad_arguments(
                "a lost machine or a leaked backup key would get the new keys too; name them with \
                 --lost-machine and --leaked-backup-key, or pass --nothing-leaked",
            ));
        }
        _ => {}
    }
    for list in [&request.leaked_recipients, &request.new_recipients] {
        list.chunks(1)
            .try_for_each(|key| Recipients::parse(key).map(drop))
            .map_err(CliFailure::bad_arguments)?;
    }
    Ok(())
}

fn prompt_for_leaks(
    status: &CaStatusResponse,
    request: &mut CaRotateRequest,
) -> Result<(), CliFailure> {
    let read_list = |message: &str| -> Result<Vec<String>, CliFailure> {
        let no_reply =
            || CliFailure::new(ExitKind::Error, "no input was entered, so nothing was changed");
        let reply = prompt::read_reply(message)?.ok_or_else(no_reply)?;
        Ok(reply.split([',', ' ']).filter(|item| !item.is_empty()).map(str::to_owned).collect())
    };
    request.lost_machines = read_list(
        "Which machines are lost or stolen? They are removed. Enter their names, or nothing:",
    )?;
    if !status.recipients.is_empty() {
        eprintln!("Scheduled backups are encrypted to {}.", status.recipients.join(", "));
    }
    request.leaked_recipients =
        read_list("Which backup keys have leaked? Enter their public keys (age1…), or nothing:")?;
    if request.leaked_recipients.iter().any(|item| status.recipients.contains(item)) {
        request.new_recipients = read_list("Enter the public key that replaces them:")?;
    }
    Ok(())
}

/// Asks for confirmation if some clients have not connected since `ca reissue`. `ca finish` cannot
/// be undone, and a client that does not trust the new CA is locked out when it reconnects.
fn confirm_unverified_clients(
    call: &CommandCall,
    status: &CaStatusResponse,
) -> Result<(), CliFailure> {
    let unverified = status.dependents.iter().filter(|dependent| dependent.kind == "unverified");
    let users = BTreeSet::from_iter(unverified.map(|dependent| &dependent.name));
    if users.is_empty() {
        return Ok(());
    }
    eprintln!(
        "Warning: these clients have not connected since `ca reissue`, so they may not trust the \
         new CA; restart them: {users:?}"
    );
    let is_accepted = call.flags.bool(FORCE.name)
        || call.flags.bool(YES.name)
        || prompt::is_interactive() && prompt::confirm("Drop the old CAs anyway?")?;
    let message = "nothing was changed; if these clients trust the new CA, pass --yes";
    is_accepted.then_some(()).ok_or_else(|| CliFailure::new(ExitKind::Error, message))
}

fn print_status(call: &CommandCall, status: &CaStatusResponse) -> Result<(), CliFailure> {
    let next_step = match &*status.phase {
        "trusting" => AFTER_START,
        "reissuing" => AFTER_REISSUE,
        _ => "No rotation is in progress. `etcdctl ca start` begins one.",
    };
    print_with_next_step(call, status, next_step)
}

/// Prints the members and clients that still depend on the old CAs, followed by `next_step`.
fn print_with_next_step(
    call: &CommandCall,
    status: &CaStatusResponse,
    next_step: &str,
) -> Result<(), CliFailure> {
    let rows = status
        .dependents
        .iter()
        .map(|dependent| [&dependent.kind, &dependent.name, &dependent.reason].map(String::clone));
    let (table, json_rows) = tabulate(["KIND", "NAME", "STATE"], &Vec::from_iter(rows));
    let text = match &*status.phase {
        _ if status.dependents.is_empty() => next_step.to_owned(),
        "idle" => format!(
            "After a missed rotation, a member needs `etcdd join` with a new token. If it \
             reaches no other member, stop it, or the old keys can read its data:\n\
             {table}{next_step}"
        ),
        _ => format!("These depend on the old CAs:\n{table}{next_step}"),
    };
    let is_ready = status.dependents.iter().all(|dependent| !dependent.blocks);
    print_output(
        call,
        &text,
        &json!({ "phase": status.phase, "ready": is_ready, "dependents": json_rows }),
    )
}
