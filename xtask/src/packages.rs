//! `cargo xtask packages`: creates a `.deb` and an `.rpm` with nFPM.
//!
//! A distribution's etcd package owns `/usr/bin/etcdctl`, its man page and its completions, and
//! must stay installed so that a rollback to etcd is possible. Files with etcd's names therefore go
//! under `/usr/lib/etcdd`, and appear in the standard directories with the prefix `etcdd-`. The
//! install and removal scripts are in `packaging/scripts`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::build::{copy, io_error, read, recreate_dir, run_command, workspace_root, write};
use crate::dist::binaries::{BINARIES, BuiltBinaries};
use crate::dist::options::{Options, VERSION};
use crate::dist::{commit_time, copy_manual, licenses, manuals, write_checksums};

pub(crate) const SUMMARY: &str =
    "create a .deb and an .rpm: [--revision=N] and the options of dist";

/// The directory for files that have etcd's names. It has the same layout as `/usr/local`.
const PRIVATE_DIR: &str = "lib/etcdd";

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let (revisions, others): (Vec<String>, Vec<String>) =
        arguments.iter().cloned().partition(|argument| argument.starts_with("--revision="));
    let revision = revisions.last().map_or("1", |flag| &flag["--revision=".len()..]);
    let revision = revision.parse().map_err(|_| format!("--revision={revision} is no number"))?;
    packages(&Options::read(&others)?, &[revision], json!({}))
}

/// Creates packages for tests: revision 1, and revision 2 to upgrade to. They use little or no
/// compression, because compressing unoptimized binaries would take minutes.
pub(crate) fn for_tests(options: &Options) -> Result<(), String> {
    packages(options, &[1, 2], json!({"deb": "none", "rpm": "gzip:1"}))
}

/// Creates a `.deb` and an `.rpm` for each package revision of this release. `compression` maps a
/// package format to its compression method, where that is not the default.
fn packages(options: &Options, revisions: &[u32], compression: Value) -> Result<(), String> {
    run_command(Command::new("packaging/setup").arg("nfpm"))?;
    let binaries = options.binaries()?;
    let work = options.output.join("packages");
    recreate_dir(&work)?;
    populate_usr(&work.join("usr"), options, &binaries)?;
    let file = work.join("nfpm.json");
    for revision in revisions {
        let mut config = nfpm_config(&work, &binaries, *revision)?;
        for kind in ["deb", "rpm"] {
            config[kind] = json!({"compression": compression[kind].as_str().unwrap_or("gzip")});
            write(&file, &config.to_string())?;
            let mut nfpm = Command::new(harness::tools_dir().join("nfpm/nfpm"));
            nfpm.env("SOURCE_DATE_EPOCH", commit_time()?).args(["package", "--packager", kind]);
            run_command(nfpm.arg("--config").arg(&file).arg("--target").arg(&options.output))?;
        }
    }
    fs::remove_dir_all(&work).map_err(|error| io_error("removing", &work, &error))?;
    write_checksums(&options.output)
}

/// Creates the files below `/usr`.
fn populate_usr(usr: &Path, options: &Options, binaries: &BuiltBinaries) -> Result<(), String> {
    let private = usr.join(PRIVATE_DIR);
    recreate_dir(&private.join("bin"))?;
    recreate_dir(&usr.join("bin"))?;
    for (_, binary) in BINARIES {
        let prefixed = if binary == "etcdd" { binary.into() } else { format!("etcdd-{binary}") };
        binaries.copy_stripped(binary, &private.join("bin").join(binary), None)?;
        let link = usr.join("bin").join(&prefixed);
        let linked = symlink(format!("../{PRIVATE_DIR}/bin/{binary}"), &link);
        linked.map_err(|error| io_error("making", &link, &error))?;
        let page = manuals::manual_page(binaries, binary)?;
        let scripts = manuals::completions(binaries, binary)?;
        for (root, name) in [(usr, prefixed.as_str()), (&private, binary)] {
            write(&root.join(format!("share/man/man1/{name}.1")), &page)?;
            for (shell, script) in &scripts {
                let Some(path) = completion_path(shell, name, root == usr) else { continue };
                write(&root.join(path), &script.replace(binary, name))?;
            }
        }
    }
    let unit = read(&workspace_root().join("packaging/etcdd.service"))?;
    write(&usr.join("lib/systemd/system/etcdd.service"), &unit.replace("/usr/local/", "/usr/"))?;
    let manual = usr.join("share/doc/etcdd");
    write(&manual.join(licenses::FILE), &licenses::text(options, binaries.architecture)?)?;
    copy(&workspace_root().join("packaging/copyright"), &manual)?;
    copy_manual(&manual)
}

/// Returns the path, relative to `/usr` or `/usr/local`, at which a shell looks for a command's
/// completions.
fn completion_path(shell: &str, name: &str, is_in_usr: bool) -> Option<String> {
    match shell {
        "bash" => Some(format!("share/bash-completion/completions/{name}")),
        "fish" => Some(format!("share/fish/vendor_completions.d/{name}.fish")),
        "zsh" if is_in_usr => Some(format!("share/zsh/vendor-completions/_{name}")),
        "zsh" => Some(format!("share/zsh/site-functions/_{name}")),
        _ => None,
    }
}

/// Returns the nFPM configuration.
fn nfpm_config(work: &Path, binaries: &BuiltBinaries, revision: u32) -> Result<Value, String> {
    let script = |name: &str| format!("packaging/scripts/{name}");
    let configuration = |name: &str, dir: &str, mode: u32| {
        let source = format!("packaging/{name}");
        let path = format!("{dir}/etcdd.conf");
        json!({"src": source, "dst": path, "type": "config|noreplace", "file_info": {"mode": mode}})
    };
    let glibc = binaries.glibc_minor()?;
    let mut deb = vec![format!("libc6 (>= 2.{glibc})"), "passwd".to_owned()];
    let mut rpm = vec![format!("glibc >= 2.{glibc}"), "/usr/sbin/useradd".to_owned()];
    if binaries.needs_libstdcxx()? {
        deb.push("libstdc++6".to_owned());
        rpm.push("libstdc++.so.6()(64bit)".to_owned());
    }
    Ok(json!({
        "name": "etcdd",
        "version": VERSION,
        "release": revision.to_string(),
        "arch": binaries.architecture.name,
        "section": "database",
        "maintainer": "The etcdd authors",
        "description": "A distributed key-value store that speaks etcd's API",
        "license": env!("CARGO_PKG_LICENSE"),
        "umask": 0o022,
        "contents": [
            {"src": work.join("usr"), "dst": "/usr", "type": "tree"},
            // This file can contain a PostgreSQL password, so it is not world-readable. systemd
            // reads it as root.
            configuration("etcdd.conf", "/etc/etcdd", 0o640),
            configuration("needrestart.conf", "/etc/needrestart/conf.d", 0o644),
        ],
        "scripts": {
            "postinstall": script("after-install"),
            "preremove": script("before-remove"),
        },
        "overrides": {"deb": {"depends": deb}, "rpm": {"depends": rpm}},
    }))
}
