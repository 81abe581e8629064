//! The commands of `ca`. etcd's `etcdctl` does not have them.

use std::path::Path;

use proto::autopilotpb::ca_rotate_request::Step;
use proto::autopilotpb::{CaRotateRequest, CaStatusResponse};
use proto::message;
use serde_json::json;

use super::autopilot::{ask, show, tabulate};
use super::credentials::at_voter;
use crate::call::Call;
use crate::failure::Failure;
use crate::flags::{Flag, FlagType};

type Command = crate::command::Command<Call>;

pub(crate) static COMMANDS: [Command; 6] = [
    Command::new("abort", "", "Drops the new CAs. This is possible until reissue.", |call| {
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
    .flags(&[FORCE]),
    Command::new(
        "reissue",
        "",
        "Step 2: gives the members certificates from the new CAs.",
        |call| rotate(call, Step::Reissue),
    )
    .examples(&["etcdctl ca reissue"])
    .flags(&[FORCE]),
    Command::new("start", "", "Step 1: trusts a new client CA and a new peer CA.", |call| {
        rotate(call, Step::Start)
    })
    .examples(&[
        "etcdctl ca start",
        "etcdctl ca start --authority-cert chain.crt --authority-key new.key",
    ])
    .flags(&[
        Flag::new(
            "authority-cert",
            FlagType::String,
            "PEM file of your own new client CA, with its chain",
        ),
        Flag::new("authority-key", FlagType::String, "PEM file with its key"),
        Flag::new("force", FlagType::Bool, "replace your own client CA with a generated one"),
    ]),
    Command::new(
        "status",
        "",
        "Lists what still depends on the old CAs, and the next step.",
        |call| print(call, &fetch(call)?),
    )
    .examples(&["etcdctl ca status"]),
];

const FORCE: Flag =
    Flag::new("force", FlagType::Bool, "continue even if members or clients lose access");

const AFTER_START: &str = "The members trust the old and the new CAs. Next:
  1. For each client, run `etcdctl cert issue USER --renew --dir DIR`. This also updates ca.crt.
     Clients that log in by password only need the output of `etcdctl ca bundle`.
  2. Give each client its new files, and restart it. If it reads them at each connection, you can
     instead close its old connections with `etcdctl cert revoke SERIAL`.
  3. Run `etcdctl ca reissue`. This also revokes all join tokens.";

const AFTER_REISSUE: &str = "The members move to the new CAs, and still trust the old ones. Next:
  1. Check that your clients work.
  2. Run `etcdctl ca finish`.";

const AFTER_FINISH: &str = "The old keys grant nothing. Next:
  1. Run `etcdctl cert issue USER --renew --dir DIR` again, so that clients drop the old CA.
  2. Wait for the next backup, or save one. Older backups contain the old keys.
  3. If an old key was stolen, review `etcdctl user list`, `cert list` and `autopilot status`.";

fn fetch(call: &Call) -> Result<CaStatusResponse, Failure> {
    call.exactly::<0>("the commands of ca accept no arguments")?;
    ask(call, async |client| client.ca_status(Default::default()).await)
}

fn bundle(call: &Call) -> Result<(), Failure> {
    let bundle = fetch(call)?.authority_pem;
    show(call, &bundle, &json!({ "bundle": bundle }))
}

fn rotate(call: &Call, step: Step) -> Result<(), Failure> {
    call.exactly::<0>("the commands of ca accept no arguments")?;
    let flags = &call.flags;
    let mut request = message!(CaRotateRequest { step: step.into(), force: flags.bool("force") });
    match ["authority-cert", "authority-key"]
        .map(|name| (step == Step::Start && flags.given(name)).then(|| flags.string(name)))
    {
        [None, None] => {}
        [Some(certificate), Some(key)] => {
            request.certificate_pem = pki::read(Path::new(certificate))?;
            request.key_pem = pki::read(Path::new(key))?;
            pki::Authority::adopt(&request.certificate_pem, &request.key_pem)?;
        }
        _ => {
            return Err(Failure::arguments("--authority-cert and --authority-key need each other"));
        }
    }
    let is_finishing = step == Step::Finish && fetch(call)?.phase != "idle";
    let rotate = async |client: &client::Client| client.ca_rotate(request.clone()).await;
    let status = ask(call, async |client| at_voter(&client, rotate).await)?;
    if is_finishing { print_with(call, &status, AFTER_FINISH) } else { print(call, &status) }
}

fn print(call: &Call, status: &CaStatusResponse) -> Result<(), Failure> {
    let next = match &*status.phase {
        "trusting" => AFTER_START,
        "reissuing" => AFTER_REISSUE,
        _ => "No rotation is in progress. `etcdctl ca start` begins one.",
    };
    print_with(call, status, next)
}

fn print_with(call: &Call, status: &CaStatusResponse, next: &str) -> Result<(), Failure> {
    let rows =
        status.dependents.iter().map(|it| [&it.kind, &it.name, &it.reason].map(String::clone));
    let (table, listed) = tabulate(["KIND", "NAME", "STATE"], &Vec::from_iter(rows));
    let text = match &*status.phase {
        _ if status.dependents.is_empty() => next.to_owned(),
        "idle" => format!(
            "After a missed rotation, a member needs `etcdd join` with a new token:\n{table}{next}"
        ),
        _ => format!("These depend on the old CAs:\n{table}{next}"),
    };
    let is_ready = status.dependents.iter().all(|it| !it.blocks);
    show(call, &text, &json!({ "phase": status.phase, "ready": is_ready, "dependents": listed }))
}
