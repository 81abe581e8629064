//! Starts the member of a machine that is set up.

use std::env;
use std::fs::{self, File};
use std::io::{self, IsTerminal};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, chown, lchown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use autopilot::{backups, settings};
use member::{Config, Member};
use nix::libc::O_NOFOLLOW;
use nix::unistd::{Gid, Group, User, geteuid};

use super::configuration::UNVERIFIED;
use super::site::{self, START, Site, say};
use super::unit::{self, SERVICE, systemctl};

/// Creates the member's directories. A member would create parents that no other user can enter.
pub(super) fn make_directories(config: &Config) -> Result<(), String> {
    Ok([&config.data_dir]
        .into_iter()
        .chain(&config.wal_dir)
        .try_for_each(|it| pki::make_directory(it))?)
}

/// Starts a member in this process. It writes no audit log, whose file would belong to root.
pub(super) async fn start_here(mut config: Config) -> Result<Member, String> {
    config.cluster.audit.outputs.clear();
    Member::start(config).await.map_err(|error| error.to_string())
}

/// Checks a configuration that has just been written, or whose check has failed before.
pub(super) fn verify_if_new(site: &Site<'_>) -> Result<(), String> {
    if !site.directory.file(UNVERIFIED).exists() {
        return Ok(());
    }
    make_directories(&site.loader.stored_config()?)?;
    hand_over(site)?;
    verify(site).map_err(|why| format!("{why}; fix that, and repeat this command"))?;
    Ok(site.directory.set(UNVERIFIED, None)?)
}

/// This needs a process of its own, because `etcdd verify` gives up root.
fn verify(site: &Site<'_>) -> Result<(), String> {
    let run =
        |program| Command::new(program).args(["verify", "--dir"]).arg(&site.directory.0).output();
    let ran = env::current_exe()
        .and_then(run)
        .map_err(|error| format!("cannot run `etcdd verify`: {error}"))?;
    let why =
        || String::from_utf8_lossy(&ran.stderr).trim().trim_start_matches("Error: ").to_owned();
    ran.status.success().then_some(()).ok_or_else(why)
}

/// Starts the unit, or replaces this process with the member. Its arguments have no token then.
pub(super) fn start(site: &Site<'_>) -> Result<(), String> {
    let owner = hand_over(site)?;
    settings::ignored_lines(&site.directory).iter().for_each(|line| eprintln!("Warning: {line}"));
    if !site.is_of_system() && site.flags.given(site::DIR.name) {
        let path = site.directory.0.to_string_lossy();
        say(&format!("For etcdctl, run: export ETCDD_DIR={}", quoted(&path)?))?;
    }
    if !site.flags.bool(START.name) {
        return Ok(());
    }
    if has_unit(site) {
        say("Starting the member; `journalctl -u etcdd` shows its log.")?;
        // The unit's start ends when the member serves clients.
        systemctl(&["enable", "--now", "--quiet"])?;
        verify(site)?;
        return say("The member serves clients.");
    }
    site::bind(&site.directory.credential()?)
        .map_err(|why| format!("the member may run already: {why}"))?;
    let mut member = Command::new(env::current_exe().map_err(|error| error.to_string())?);
    member.envs(site.loader.variables()?).env_remove("ETCD_CONFIG_FILE");
    if let Some(owner) = owner {
        member.uid(owner.uid.as_raw()).gid(owner.gid.as_raw());
    }
    // The log would push the lines for the operator off the screen.
    if io::stderr().is_terminal() {
        let path = site.directory.file("etcdd.log");
        let log = File::options().create(true).append(true).custom_flags(O_NOFOLLOW).open(&path);
        member.stderr(log.map_err(|error| format!("cannot open {}: {error}", path.display()))?);
        say(&format!("The member runs until you stop it. Its log is {}.", path.display()))?;
    }
    Err(format!("cannot start the member: {}", member.exec()))
}

/// Stops the unit, if the machine has one.
pub(super) fn stop_unit(site: &Site<'_>) -> Result<(), String> {
    if has_unit(site) { systemctl(&["stop"]) } else { Ok(()) }
}

/// Undoes [`stop_unit`], without waiting for the member.
pub(super) fn resume_unit(site: &Site<'_>) -> Result<(), String> {
    if has_unit(site) { systemctl(&["start", "--no-block"]) } else { Ok(()) }
}

/// Checks that the member will be able to save backups, if its target is a directory.
pub(super) async fn check_target(site: &Site<'_>, config: &Config) -> Result<(), String> {
    let backups = config.cluster.autopilot.backups.as_ref();
    let Some(backups) = backups.filter(|it| !it.target.contains("://")) else { return Ok(()) };
    let (target, unusable) =
        (&backups.target, |why: String| format!("--backup-target is unusable: {why}"));
    backups::has_backup(backups).await.map_err(|error| unusable(error.to_string()))?;
    let (mut probe, mut uid) = (Command::new("test"), geteuid());
    if let (Some(user), Ok(about)) = (service_user(site)?, fs::metadata(target)) {
        let group = Group::from_gid(Gid::from_raw(about.gid())).ok().flatten();
        let gid = group.filter(|it| it.mem.contains(&user.name)).map_or(user.gid, |it| it.gid);
        uid = user.uid;
        probe.uid(uid.as_raw()).gid(gid.as_raw());
    }
    // The image has no such program.
    if probe.args(["-w", target]).status().is_ok_and(|status| !status.success()) {
        return Err(unusable(format!(
            "the member's user, with the ID {uid}, cannot write to {target}; it needs the same ID \
             on all machines"
        )));
    }
    Ok(())
}

/// A word for a command that the operator pastes.
pub(super) fn quoted(word: &str) -> Result<String, String> {
    Ok(shlex::try_quote(word).map_err(|error| error.to_string())?.into_owned())
}

pub(super) fn has_unit(site: &Site<'_>) -> bool {
    unit::runs(&site.directory)
}

/// The user as which the member runs, if that is not the present one.
pub(super) fn service_user(site: &Site<'_>) -> Result<Option<User>, String> {
    if !site.is_of_system() || !geteuid().is_root() {
        return Ok(None);
    }
    User::from_name(SERVICE).map_err(|error| format!("cannot read users: {error}"))
}

/// Gives the files to the user of the unit, if that exists. Its member renews the certificates.
fn hand_over(site: &Site<'_>) -> Result<Option<User>, String> {
    let Some(user) = service_user(site)? else { return Ok(None) };
    pki::make_directory(&site.data_dir)?;
    // Only the member's folder is handed over as a whole, because the disk may have other files.
    let given = chown(&site.data_dir, Some(user.uid.as_raw()), Some(user.gid.as_raw()));
    given.map_err(|error| format!("cannot give the data directory to {SERVICE}: {error}"))?;
    let wal_dir = site.loader.setting("wal-dir")?.map(|it| PathBuf::from(it).join("."));
    for path in [site.directory.file("."), site.data_dir.join("member")].into_iter().chain(wal_dir)
    {
        let given = give(&path, &user);
        given.map_err(|error| format!("cannot give {} to {SERVICE}: {error}", path.display()))?;
    }
    Ok(Some(user))
}

/// Follows no link, and skips the files that a running member removes meanwhile.
fn give(path: &Path, user: &User) -> io::Result<()> {
    let given = path.symlink_metadata().and_then(|about| {
        if about.is_dir() {
            fs::read_dir(path)?.try_for_each(|entry| give(&entry?.path(), user))?;
        }
        lchown(path, Some(user.uid.as_raw()), Some(user.gid.as_raw()))
    });
    given.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
