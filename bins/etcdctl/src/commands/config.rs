//! The commands of `config`. etcd's `etcdctl` does not have them.

use std::collections::{BTreeMap, BTreeSet};

use go::parse_duration;
use proto::autopilotpb::{ConfigConsequence, ConfigResponse, ConfigSetRequest};
use proto::message;

use super::autopilot::{ask, ask_if_known, show, tabulate};
use crate::call::Call;
use crate::commands::exact_name;
use crate::failure::{Exit, Failure};
use crate::flags::{Flag, FlagType};
use crate::prompt;

type Command = crate::command::Command<Call>;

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
    "do not ask; a script needs this to delete backups or to end their encryption",
);

fn get(call: &Call) -> Result<(), Failure> {
    let response = ask(call, async |client| client.config_get(Default::default()).await)?;
    print(call, &response, &words(call)?)
}

fn set(call: &Call) -> Result<(), Failure> {
    let values: Option<BTreeMap<String, String>> = match &words(call)?[..] {
        [] => None,
        [name, value] if !name.contains('=') => Some([(name.clone(), value.clone())].into()),
        pairs => pairs
            .iter()
            .map(|it| it.split_once('=').map(|(name, value)| (name.into(), value.into())))
            .collect(),
    };
    let values =
        values.ok_or_else(|| Failure::arguments("config set expects <name>=<value>..."))?;
    if call.arguments()[0].contains(&b'=') && values.len() < call.arguments().len() {
        return Err(Failure::arguments("a name is repeated; separate a list's values by commas"));
    }
    change(call, message!(ConfigSetRequest { set: values }))
}

fn unset(call: &Call) -> Result<(), Failure> {
    if call.arguments().is_empty() {
        return Err(Failure::arguments("config unset expects <name>..."));
    }
    change(call, message!(ConfigSetRequest { unset: words(call)? }))
}

fn change(call: &Call, request: ConfigSetRequest) -> Result<(), Failure> {
    let names = Vec::from_iter(request.set.keys().chain(&request.unset).cloned());
    confirm(call, &request)?;
    print(call, &ask(call, async |client| client.config_set(request).await)?, &names)?;
    if names.iter().any(|name| name == "quota-backend-bytes")
        && !ask(call, async |client| client.alarms().await)?.alarms.is_empty()
    {
        eprintln!("An alarm is active. If it is NOSPACE, `etcdctl alarm disarm` resumes writes.");
    }
    Ok(())
}

/// Says what a change destroys or exposes, and fails unless the operator accepts that.
fn confirm(call: &Call, request: &ConfigSetRequest) -> Result<(), Failure> {
    let preview = ask_if_known(call, async |client| client.config_preview(request.clone()).await)?;
    let consequences = match preview {
        Some(preview) => preview.consequences,
        None => {
            vec![guess(request, &ask(call, async |it| it.config_get(Default::default()).await)?)]
        }
    };
    consequences.iter().for_each(|it| eprintln!("Warning: {}", it.text));
    let is_accepted = if consequences.is_empty() || call.flags.bool(YES.name) {
        true
    } else if prompt::is_interactive() {
        prompt::confirm("Change the settings?")?
    } else {
        consequences.iter().all(|it| !it.is_severe)
    };
    let why = "not confirmed, so nothing was changed; in a script, pass --yes";
    is_accepted.then_some(()).ok_or_else(|| Failure::new(Exit::Error, why))
}

/// Release 0.1.4 has no preview, so any change that may be severe counts as that.
fn guess(request: &ConfigSetRequest, present: &ConfigResponse) -> ConfigConsequence {
    let may_lose = |name: &str, is_less: fn(&str, &str) -> bool| {
        let values = present.members.iter().filter_map(|member| member.settings.get(name));
        values.filter(|old| !old.is_empty()).any(|old| match request.set.get(name) {
            Some(new) => is_less(new, old),
            None => request.unset.iter().any(|it| it == name),
        })
    };
    let is_severe = may_lose("backup-encrypt-to", |new, _| new.is_empty())
        || may_lose("backup-keep-for", |new, old| {
            parse_duration(new).ok() < parse_duration(old).ok()
        });
    let text = "the endpoint runs an older release, which cannot say what this change destroys";
    message!(ConfigConsequence { text: text.to_owned(), is_severe: is_severe })
}

fn words(call: &Call) -> Result<Vec<String>, Failure> {
    call.arguments().iter().map(|word| exact_name(word).map(str::to_owned)).collect()
}

/// Prints a row for each value of these settings, or of all.
fn print(call: &Call, response: &ConfigResponse, names: &[String]) -> Result<(), Failure> {
    let mut users = BTreeMap::<(&String, &String), Vec<&str>>::new();
    for member in &response.members {
        if !member.error.is_empty() {
            eprintln!("Warning: member {}: {}", member.name, member.error);
        }
        member.settings.iter().for_each(|it| users.entry(it).or_default().push(&member.name));
    }
    let known = BTreeSet::from_iter(users.keys().map(|(name, _)| *name));
    if let Some(name) = names.iter().find(|name| !known.contains(name)) {
        return Err(Failure::arguments(format!(
            "{name:?} is not a shared setting; see `etcdctl config get`"
        )));
    }
    users.retain(|(name, _), _| names.is_empty() || names.contains(name));
    let rows = users.into_iter().map(|((name, value), members)| {
        let source = if response.settings.get(name) == Some(value) { "cluster" } else { "member" };
        [name.clone(), value.clone(), source.to_owned(), members.join(", ")]
    });
    let (table, json) = tabulate(["NAME", "VALUE", "SOURCE", "MEMBERS"], &Vec::from_iter(rows));
    show(call, &table, &json)
}
