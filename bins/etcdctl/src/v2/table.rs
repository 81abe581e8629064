//! The table of all v2 commands and flags. Their names and help texts match etcd 3.4.

use super::call::V2CommandFn;
use super::flags::{V2Flag, V2FlagType};
use super::{keys, members, users};

/// A command, or a group of commands.
pub(super) struct V2Command {
    pub(super) name: &'static str,
    pub(super) arguments: &'static str,
    pub(super) summary: &'static str,
    /// Additional help text, including its indentation.
    pub(super) description: &'static str,
    pub(super) flags: &'static [V2Flag],
    pub(super) action: V2Action,
}

#[derive(Clone, Copy)]
pub(super) enum V2Action {
    Run(V2CommandFn),
    /// The first argument selects one of these subcommands.
    Subcommands(&'static [V2Command]),
}

pub(super) static ROOT: V2Command =
    group("etcdctl", "A simple command line client for etcd.", COMMANDS).with_flags(GLOBAL_FLAGS);

const GLOBAL_FLAGS: &[V2Flag] = &[
    switch(&["debug"], "output cURL commands which can be used to reproduce the request"),
    switch(&["no-sync"], "don't synchronize cluster information before sending request"),
    text(
        &["output", "o"],
        "output response in the given format (simple, `extended` or `json`) (default: \"simple\")",
    ),
    text(
        &["discovery-srv", "D"],
        "domain name to query for SRV records describing cluster endpoints",
    ),
    switch(&["insecure-discovery"], "accept insecure SRV records describing cluster endpoints"),
    text(&["peers", "C"], DEPRECATED),
    text(&["endpoint"], DEPRECATED),
    text(
        &["endpoints"],
        "a comma-delimited list of machine addresses in the cluster \
         (default: \"http://127.0.0.1:2379,http://127.0.0.1:4001\")",
    ),
    text(&["cert-file"], "identify HTTPS client using this SSL certificate file"),
    text(&["key-file"], "identify HTTPS client using this SSL key file"),
    text(&["ca-file"], "verify certificates of HTTPS-enabled servers using this CA bundle"),
    text(&["username", "u"], "provide username[:password] and prompt if password is not supplied."),
    duration(&["timeout"], "connection timeout per request (default: 2s)"),
    duration(&["total-timeout"], "timeout for the command execution (except watch) (default: 5s)"),
    switch(&["version", "v"], "print the version"),
];

const DEPRECATED: &str = "DEPRECATED - \"--endpoints\" should be used instead";
const REMOVE_EMPTY_HELP: &str = "removes the key if it is an empty directory or a key-value pair";
const KEY_AND_VALUE: &str = "<key> <value>";

const TTL: V2Flag = number(&["ttl"], "key time-to-live in seconds");
const SORT: V2Flag = switch(&["sort"], "returns result in sorted order");
const QUORUM: V2Flag = switch(&["quorum", "q"], "require quorum for get request");
const AFTER_INDEX: V2Flag = number(&["after-index"], "watch after the given index");
const ROLES: V2Flag = text(&["roles"], "List of roles to grant or revoke");

const COMMANDS: &[V2Command] = &[
    command("backup", " ", "backup an etcd directory", members::backup).with_flags(&[
        text(&["data-dir"], "Path to the etcd data dir"),
        text(&["wal-dir"], "Path to the etcd wal dir"),
        text(&["backup-dir"], "Path to the backup dir"),
        text(&["backup-wal-dir"], "Path to the backup wal dir"),
        switch(&["with-v3"], "Backup v3 backend data"),
    ]),
    command("cluster-health", " ", "check the health of the etcd cluster", members::cluster_health)
        .with_flags(&[switch(
            &["forever", "f"],
            "forever check the health every 10 second until CTRL+C",
        )]),
    command("mk", KEY_AND_VALUE, "make a new key with a given value", keys::mk)
        .with_flags(&[switch(&["in-order"], "create in-order key under directory <key>"), TTL]),
    command("mkdir", "<key>", "make a new directory", keys::mkdir).with_flags(&[TTL]),
    command("rm", "<key>", "remove a key or a directory", keys::rm).with_flags(&[
        switch(&["dir"], REMOVE_EMPTY_HELP),
        switch(&["recursive", "r"], "removes the key and all child keys(if it is a directory)"),
        text(&["with-value"], "previous value"),
        number(&["with-index"], "previous index"),
    ]),
    command("rmdir", "<key>", REMOVE_EMPTY_HELP, keys::rmdir),
    command("get", "<key>", "retrieve the value of a key", keys::get).with_flags(&[SORT, QUORUM]),
    command("ls", "[key]", "retrieve a directory", keys::ls).with_flags(&[
        SORT,
        switch(&["recursive", "r"], "returns all key names recursively for the given path"),
        switch(&["p"], "append slash (/) to directories"),
        QUORUM,
    ]),
    V2Command {
        description: "   Set sets the value of a key.\n\n   \
                      When <value> begins with '-', <value> is interpreted as a flag.\n   \
                      Insert '--' for workaround:\n\n   \
                      $ set -- <key> <value>\n",
        ..command("set", KEY_AND_VALUE, "set the value of a key", keys::set)
    }
    .with_flags(&[
        TTL,
        text(&["swap-with-value"], "previous value"),
        number(&["swap-with-index"], "previous index"),
    ]),
    command(
        "setdir",
        "<key>",
        "create a new directory or update an existing directory TTL",
        keys::setdir,
    )
    .with_flags(&[TTL]),
    command("update", KEY_AND_VALUE, "update an existing key with a given value", keys::update)
        .with_flags(&[TTL]),
    command("updatedir", KEY_AND_VALUE, "update an existing directory", keys::updatedir)
        .with_flags(&[TTL]),
    command("watch", "<key>", "watch a key for changes", keys::watch).with_flags(&[
        switch(&["forever", "f"], "forever watch a key until CTRL+C"),
        AFTER_INDEX,
        switch(&["recursive", "r"], "returns all values for key and child keys"),
    ]),
    command(
        "exec-watch",
        "<key> <command> [args...]",
        "watch a key for changes and exec an executable",
        keys::exec_watch,
    )
    .with_flags(&[
        AFTER_INDEX,
        switch(&["recursive", "r"], "watch all values for key and child keys"),
    ]),
    group("member", "member add, remove and list subcommands", MEMBER),
    group("user", "user add, grant and revoke subcommands", USER),
    group("role", "role add, grant and revoke subcommands", ROLE),
    group("auth", "overall auth controls", AUTH),
];

const MEMBER: &[V2Command] = &[
    command("list", " ", "enumerate existing cluster members", members::list),
    command("add", "<name> <peerURL>", "add a new member to the etcd cluster", members::add),
    command(
        "remove",
        "<memberID>",
        "remove an existing member from the etcd cluster",
        members::remove,
    ),
    command(
        "update",
        "<memberID> <peerURLs>",
        "update an existing member in the etcd cluster",
        members::update,
    ),
];

const USER: &[V2Command] = &[
    command("add", "<user>", "add a new user for the etcd cluster", users::add_user),
    command("get", "<user>", "get details for a user", users::show_user),
    command("list", "<user>", "list all current users", users::list_users),
    command("remove", "<user>", "remove a user for the etcd cluster", users::remove_user),
    command("grant", "<user>", "grant roles to an etcd user", users::grant_roles)
        .with_flags(&[ROLES]),
    command("revoke", "<user>", "revoke roles for an etcd user", users::revoke_roles)
        .with_flags(&[ROLES]),
    command("passwd", "<user>", "change password for a user", users::change_password),
];

const ROLE: &[V2Command] = &[
    command("add", "<role> ", "add a new role for the etcd cluster", users::add_role),
    command("get", "<role>", "get details for a role", users::show_role),
    command("list", " ", "list all roles", users::list_roles),
    command("remove", "<role>", "remove a role from the etcd cluster", users::remove_role),
    command("grant", "<role>", "grant path matches to an etcd role", users::grant_path).with_flags(
        &[
            text(&["path"], "Path granted for the role to access"),
            switch(&["read"], "Grant read-only access"),
            switch(&["write"], "Grant write-only access"),
            switch(&["readwrite", "rw"], "Grant read-write access"),
        ],
    ),
    command("revoke", "<role>", "revoke path matches for an etcd role", users::revoke_path)
        .with_flags(&[
            text(&["path"], "Path revoked for the role to access"),
            switch(&["read"], "Revoke read access"),
            switch(&["write"], "Revoke write access"),
            switch(&["readwrite", "rw"], "Revoke read-write access"),
        ]),
];

const AUTH: &[V2Command] = &[
    command("enable", " ", "enable auth access controls", users::enable),
    command("disable", " ", "disable auth access controls", users::disable),
];

impl V2Command {
    const fn with_flags(self, flags: &'static [V2Flag]) -> Self {
        Self { flags, ..self }
    }
}

const fn command(
    name: &'static str,
    arguments: &'static str,
    summary: &'static str,
    run: V2CommandFn,
) -> V2Command {
    V2Command { name, arguments, summary, description: "", flags: &[], action: V2Action::Run(run) }
}

const fn group(
    name: &'static str,
    summary: &'static str,
    commands: &'static [V2Command],
) -> V2Command {
    let action = V2Action::Subcommands(commands);
    V2Command { name, arguments: "", summary, description: "", flags: &[], action }
}

const fn switch(names: &'static [&'static str], help: &'static str) -> V2Flag {
    V2Flag { names, kind: V2FlagType::Switch, help }
}

const fn number(names: &'static [&'static str], help: &'static str) -> V2Flag {
    V2Flag { names, kind: V2FlagType::Number, help }
}

const fn duration(names: &'static [&'static str], help: &'static str) -> V2Flag {
    V2Flag { names, kind: V2FlagType::Duration, help }
}

const fn text(names: &'static [&'static str], help: &'static str) -> V2Flag {
    V2Flag { names, kind: V2FlagType::Text, help }
}
