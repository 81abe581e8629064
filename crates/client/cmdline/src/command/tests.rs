use crate::command::{CliCommand, edit_distance, find_command, unknown_command_message};
use crate::flags::{Flag, FlagType, ParsedArgs};

static PERSISTENT_FLAGS: [Flag; 3] = [
    Flag::new("debug", FlagType::Bool, "tell more"),
    Flag::new("hex", FlagType::Bool, "in hexadecimal digits"),
    Flag::new("write-out", FlagType::String, "how").short('w'),
];
static CLUSTER_FLAG: [Flag; 1] = [Flag::new("cluster", FlagType::Bool, "all of them")];

const fn leaf_command(name: &'static str) -> CliCommand<ParsedArgs> {
    CliCommand::new(name, "", "Does it.", |_| Ok(()))
}

static LIST: [CliCommand<ParsedArgs>; 1] = [leaf_command("list")];
static HEALTH: [CliCommand<ParsedArgs>; 1] = [leaf_command("health")];
static COMMANDS: [CliCommand<ParsedArgs>; 9] = [
    leaf_command("compaction"),
    leaf_command("elect"),
    CliCommand::group("endpoint", "", &[("Commands:", &HEALTH)]).persistent_flags(&CLUSTER_FLAG),
    leaf_command("get"),
    CliCommand::group("lease", "", &[("Commands:", &LIST)]).abbreviation("le"),
    leaf_command("lock"),
    CliCommand::group("member", "", &[("Commands:", &LIST)]),
    leaf_command("put"),
    leaf_command("watch"),
];
static ROOT: CliCommand<ParsedArgs> = CliCommand::group("etcdctl", "", &[("Commands:", &COMMANDS)])
    .persistent_flags(&PERSISTENT_FLAGS);

fn words(text: &str) -> Vec<Vec<u8>> {
    text.split_whitespace().map(|word| word.as_bytes().to_vec()).collect()
}

/// Resolves a command line, and formats the result as `command path: remaining arguments`.
fn resolve(text: &str) -> String {
    let (path, rest) = find_command(&ROOT, &words(text));
    let names: Vec<&str> = path.iter().skip(1).map(|command| command.name).collect();
    let rest: Vec<_> = rest.iter().map(|word| String::from_utf8_lossy(word)).collect();
    format!("{}: {}", names.join(" "), rest.join(" ")).trim().to_owned()
}

#[test]
fn a_command_is_found_between_flags() {
    assert_eq!(resolve("get k1"), "get: k1");
    assert_eq!(resolve("-w json get k1"), "get: -w json k1");
    assert_eq!(resolve("--hex get k1"), "get: --hex k1");
    assert_eq!(
        resolve("--write-out json lease --debug list"),
        "lease list: --write-out json --debug"
    );
    assert_eq!(resolve("--write-out=json member list x"), "member list: --write-out=json x");
    assert_eq!(resolve("endpoint --cluster health"), "endpoint health: --cluster");
    assert_eq!(resolve("get get"), "get: get");
}

#[test]
fn an_unambiguous_prefix_selects_a_command() {
    assert_eq!(resolve("ge k1"), "get: k1");
    assert_eq!(resolve("compact 7"), "compaction: 7");
    assert_eq!(resolve("mem l"), "member list:");
    assert_eq!(resolve("e"), ": e");
    assert_eq!(resolve("l list"), "lease list:", "the abbreviation is reserved");
}

#[test]
fn the_word_after_an_unknown_flag_is_its_value() {
    assert_eq!(resolve("--bogus get k1"), ": --bogus get k1");
    assert_eq!(resolve("-- watch wk"), ": -- watch wk");
    assert_eq!(resolve("lease bogus"), "lease: bogus");
}

#[test]
fn similar_commands_are_suggested_for_an_unknown_one() {
    assert_eq!(
        unknown_command_message(&ROOT, b"bogus"),
        "unknown command \"bogus\" for \"etcdctl\"\nRun 'etcdctl --help' for usage."
    );
    assert_eq!(
        unknown_command_message(&ROOT, b"gut"),
        "unknown command \"gut\" for \"etcdctl\"\n\nDid you mean this?\n\tget\n\tput\n\n\
         Run 'etcdctl --help' for usage."
    );
    assert_eq!(edit_distance("kitten", "sitting"), 3);
    assert_eq!(edit_distance("", "abc"), 3);
}
