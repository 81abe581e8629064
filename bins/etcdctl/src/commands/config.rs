//! The `config` commands, which read and change the settings that all members share. etcd's
//! `etcdctl` does not have them.

use std::collections::{BTreeMap, BTreeSet};

use proto::autopilotpb::{ConfigResponse, ConfigSetRequest};
use proto::message;

use super::autopilot::{call_rpc, print_output, tabulate};
use crate::call::CommandCall;
use crate::commands::exact_name;
use crate::failure::{CliFailure, ExitKind};
use crate::flags::{Flag, FlagType};
use crate::prompt;

type Command = crate::command::CliCommand<CommandCall>;

pub(crate) static COMMANDS: [Command; 3] = [
    Command::new("get", "[name...]", "Shows the value that each member uses.", get)
        .examples(&["etcdctl config get quota-backend-bytes"]),
    Command::new(
        "set",
        "<name>=<value>...",
        "Sets values for all members, if each running member accepts them.\n\n\
         The names are those of flags: quota-backend-bytes, auto-compaction-mode,\n\
         auto-compaction-retention, tls-san, backup-target, backup-interval, backup-keep-for and\n\
         backup-encrypt-to. A list is replaced as a whole.",
        set,
    )
    .examples(&["etcdctl config set auto-compaction-retention=6h"])
    .flags(&[YES]),
    Command::new("unset", "<name>...", "Lets each member use its own flag again.", unset)
        .examples(&["etcdctl config unset quota-backend-bytes"])
        .flags(&[YES]),
];

const YES: Flag = Flag::new(
    "yes",
    FlagType::Bool,
    "do not ask; a script needs this to drop SANs, or to stop, delete or expose backups",
);

fn get(call: &CommandCall) -> Result<(), CliFailure> {
    let response = call_rpc(call, async |client| client.config_get(Default::default()).await)?;
    print_settings(call, &response, &text_arguments(call)?)?;
    let is_complete = response.members.iter().all(|member| member.error.is_empty());
    let message = "the values of some members are unknown; see `etcdctl autopilot status`";
    is_complete.then_some(()).ok_or_else(|| CliFailure::new(ExitKind::Error, message))
}

fn set(call: &CommandCall) -> Result<(), CliFailure> {
    let values: Option<BTreeMap<String, String>> = match &text_arguments(call)?[..] {
        [] => None,
        [name, value] if !name.contains('=') => Some([(name.clone(), value.clone())].into()),
        pairs => pairs
            .iter()
            .map(|pair| pair.split_once('=').map(|(name, value)| (name.into(), value.into())))
            .collect(),
    };
    let values =
        values.ok_or_else(|| CliFailure::bad_arguments("config set expects <name>=<value>..."))?;
    // If a name is repeated, the map has fewer entries than there are arguments.
    if call.arguments()[0].contains(&b'=') && values.len() < call.arguments().len() {
        return Err(CliFailure::bad_arguments(
            "a name is repeated; separate a list's values by commas",
        ));
    }
    apply_change(call, message!(ConfigSetRequest { set: values }))
}

fn unset(call: &CommandCall) -> Result<(), CliFailure> {
    if call.arguments().is_empty() {
        return Err(CliFailure::bad_arguments("config unset expects <name>..."));
    }
    apply_change(call, message!(ConfigSetRequest { unset: text_arguments(call)? }))
}

fn apply_change(call: &CommandCall, request: ConfigSetRequest) -> Result<(), CliFailure> {
    let names = Vec::from_iter(request.set.keys().chain(&request.unset).cloned());
    confirm(call, &request)?;
    print_settings(
        call,
        &call_rpc(call, async |client| client.config_set(request).await)?,
        &names,
    )?;
    if names.iter().any(|name| name == "quota-backend-bytes")
        && !call_rpc(call, async |client| client.alarms().await)?.alarms.is_empty()
    {
        eprintln!("An alarm is active. If it is NOSPACE, `etcdctl alarm disarm` resumes writes.");
    }
    Ok(())
}

/// Warns about the data that a change would delete or expose, and asks for confirmation. Without a
/// terminal, only severe consequences require `--yes`.
fn confirm(call: &CommandCall, request: &ConfigSetRequest) -> Result<(), CliFailure> {
    let preview = call_rpc(call, async |client| client.config_preview(request.clone()).await)?;
    let consequences = preview.consequences;
    consequences.iter().for_each(|item| eprintln!("Warning: {}", item.text));
    let is_accepted = if consequences.is_empty() || call.flags.bool(YES.name) {
        true
    } else if prompt::is_interactive() {
        prompt::confirm("Change the settings?")?
    } else {
        consequences.iter().all(|item| !item.is_severe)
    };
    let message = "not confirmed, so nothing was changed; in a script, pass --yes";
    is_accepted.then_some(()).ok_or_else(|| CliFailure::new(ExitKind::Error, message))
}

fn text_arguments(call: &CommandCall) -> Result<Vec<String>, CliFailure> {
    call.arguments().iter().map(|argument| exact_name(argument).map(str::to_owned)).collect()
}

/// Prints one row per distinct value of each setting in `names`. An empty `names` selects all
/// settings.
fn print_settings(
    call: &CommandCall,
    response: &ConfigResponse,
    names: &[String],
) -> Result<(), CliFailure> {
    let mut members_by_value = BTreeMap::<(&String, &String), Vec<&str>>::new();
    for member in &response.members {
        if !member.error.is_empty() {
            eprintln!("Warning: member {}: {}", member.name, member.error);
        }
        member
            .settings
            .iter()
            .for_each(|setting| members_by_value.entry(setting).or_default().push(&member.name));
    }
    let known = BTreeSet::from_iter(members_by_value.keys().map(|(name, _)| *name));
    if let Some(name) = names.iter().find(|name| !known.contains(name)) {
        return Err(CliFailure::bad_arguments(format!(
            "{name:?} is not a shared setting; see `etcdctl config get`"
        )));
    }
    members_by_value.retain(|(name, _), _| names.is_empty() || names.contains(name));
    let rows = members_by_value.into_iter().map(|((name, value), members)| {
        let source = if response.settings.get(name) == Some(value) { "cluster" } else { "member" };
        [name.clone(), value.clone(), source.to_owned(), members.join(", ")]
    });
    let (table, json) = tabulate(["NAME", "VALUE", "SOURCE", "MEMBERS"], &Vec::from_iter(rows));
    print_output(call, &table, &json)
}
