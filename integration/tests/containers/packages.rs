//! Installs, upgrades and removes the deb and rpm packages in a Debian container that also has
//! Debian's etcd installed.
//!
//! systemd does not run in the container. A script records the `systemctl` calls, and the test
//! starts the member with the settings from its unit file.

use std::env;

use integration::{WAIT_MAX, eventually};

use crate::docker::{Container, attempt, docker, import};

/// Makes the packages' maintainer scripts believe that systemd is running.
const IMITATE_SYSTEMD: &str = r#"mkdir -p /run/systemd/system && touch /calls &&
    printf '#!/bin/sh\necho "$*" >> /calls\n' > /usr/bin/systemctl && chmod +x /usr/bin/systemctl"#;

const START_UNIT: &str = r#"unit=/usr/lib/systemd/system/etcdd.service
    setting() { sed -n "s/^$1=-*//p" $unit; }
    set -a; export "$(setting Environment)"
    for file in $(setting EnvironmentFile); do [ ! -e $file ] || . $file; done
    user=$(setting User); echo $$ > /pid
    exec setpriv --reuid=$user --regid=$user --clear-groups "$(setting ExecStart)" 2>> /log"#;

/// Runs `etcdd init` as root. It first fails because the container has no default route, and then
/// because the service's user cannot enter `/closed`.
const INIT_AS_ROOT: &str = r#"umask 077; mkdir /closed
    init() { etcdd init --start=false --data-dir=/disk/new/data "$@" 2>&1 | tee /dev/stderr; }
    init | grep 'set --address'
    flags='--address=127.0.0.1 -- --wal-dir=/closed/new/wal'
    init $flags | grep 'as the user etcdd: cannot write to /closed'
    chmod 755 /closed
    init $flags | grep 'etcdd join'"#;

const START_WITH_EMPTY_FILE: &str = r#": > /etc/etcdd/machine/etcdd.conf
    unit=/usr/lib/systemd/system/etcdd.service
    check=$(sed -n 's/\$\$/$/; /MACHINE_DIR/s/^ExecStartPre=//p' $unit)
    ETCD_MACHINE_DIR=set sh -c "$check"
    ! sh -c "$check""#;

#[test]
fn the_deb_is_installed_upgraded_and_removed_alongside_etcd() {
    check("deb", "dpkg --install /packages/etcdd_*-REVISION_*.deb", "dpkg --purge etcdd");
}

/// The `rpm` database does not know Debian's packages, so it cannot check dependencies.
#[test]
fn the_rpm_is_installed_upgraded_and_removed_alongside_etcd() {
    let install = "rpm --force-debian --upgrade --nodeps /packages/etcdd-*-REVISION.*.rpm";
    check("rpm", install, "rpm --erase etcdd");
}

fn check(kind: &str, install: &str, remove: &str) {
    let directory =
        env::var("ETCDD_PACKAGES").expect("cargo xtask integration builds the packages");
    let volume = format!("--volume={directory}:/packages:ro");
    let image = import("debian");
    let name = format!("etcdd-{kind}-{}", std::process::id());
    let arguments = ["--init", "--network=none", &volume, &image, "sleep", "infinity"];
    let container = Container::run(name, &arguments);
    let shell = |script: &str| docker(&["exec", &container.0, "bash", "-ec", script]);
    let retry = |script: &str| {
        eventually(WAIT_MAX, script, || attempt(&["exec", &container.0, "bash", "-ec", script]))
    };
    let start = || docker(&["exec", "--detach", &container.0, "bash", "-c", START_UNIT]);
    let stop = || retry("kill $(cat /pid) || exit 0; exit 1");
    shell(IMITATE_SYSTEMD);
    shell("cd /packages && sha256sum --check --quiet SHA256SUMS");

    if kind == "deb" {
        shell("groupadd --system etcdd");
    }
    shell(&install.replace("REVISION", "1"));
    shell("test -s /usr/share/doc/etcdd/copyright");
    // Debian's etcd has `etcdctl`, and no `etcdutl`.
    assert!(shell("etcdctl version").starts_with("etcdctl version: 3.4."));
    assert!(shell("etcdutl version").starts_with("etcdutl version: 3.7."));
    for name in ["etcdd", "etcdd-etcdctl", "etcdd-etcdutl"] {
        shell(&format!("grep -q '^.SS ' /usr/share/man/man1/{name}.1"));
    }
    let complete = "source /usr/share/bash-completion/completions/etcdd-etcdctl
        COMP_LINE='etcdd-etcdctl doct' COMP_POINT=18
        _etcdd-etcdctl etcdd-etcdctl; echo $COMPREPLY";
    assert_eq!(shell(complete), "doctor");
    shell("sed -i s/=default/=edited/ /etc/etcdd/etcdd.conf");
    start();
    retry("etcdctl put key kept");
    let pid = shell("cat /pid");

    shell(&install.replace("REVISION", "2"));
    assert_eq!(shell(&format!("kill -0 {pid} && etcdd-etcdctl get key")), "key\nkept");
    assert_eq!(shell("sort -u /calls"), "daemon-reload");
    stop();
    start();
    assert_eq!(retry("etcdd-etcdctl get key"), "key\nkept");
    assert!(shell("etcdd-etcdctl member list").contains(", edited, "));
    stop();

    shell(remove);
    assert_eq!(shell("tail -n 1 /calls"), "disable --now etcdd.service");
    assert_eq!(shell("find /usr -name '*etcdd*' -o -name '*etcdutl*' -type l"), "");
    assert_eq!(shell("stat -c '%U %a' /var/lib/etcdd"), "etcdd 700");
    shell("etcd --version && etcdctl version");
    shell("ln -s /not/mounted /usr/local/bin/etcdutl");
    shell(&install.replace("REVISION", "2"));
    assert_eq!(shell("readlink /usr/local/bin/etcdutl"), "/not/mounted");
    assert_eq!(shell("etcdd-etcdctl --data-dir=/var/lib/etcdd get key"), "key\nkept");

    shell(INIT_AS_ROOT);
    start();
    retry("etcdd verify | grep 'serves clients'");
    stop();
    shell(START_WITH_EMPTY_FILE);
}
