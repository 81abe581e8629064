//! Starts the member after setup, through systemd or by replacing this process. Also hands the
//! member's files to the service user, and verifies the setup first.

use std::env;
use std::fs::{self, File};
use std::io::{self, IsTerminal};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, chown, lchown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use autopilot::backups;
use member::{Config, Member};
use nix::libc::O_NOFOLLOW;
use nix::unistd::{Gid, Group, User, geteuid};
use urls::Urls;

use super::configuration::UNVERIFIED_MARKER;
use super::context::{self, START, SetupContext, print_line};
use super::unit::{self, SERVICE, systemctl};

/// Creates the data and WAL directories in advance. The member would create any missing parent
/// directories with permissions that lock out other users.
pub(super) fn make_directories(config: &Config) -> Result<(), String> {
    Ok([&config.storage.data_dir]
        .into_iter()
        .chain(&config.storage.wal_dir)
        .try_for_each(|it| pki::make_directory(it))?)
}

/// Starts a temporary member in this process. The audit log is disabled, because its file would be
/// owned by root. Clients must not reach the member, because it may still lack revocations.
pub(super) async fn start_in_process(mut config: Config) -> Result<Member, String> {
    config.audit.outputs.clear();
    config.clients.listen_urls = Urls::parse_list("https://127.0.0.1:0").expect("it is valid");
    config.clients.http.listen_urls = None;
    Member::start(config).await.map_err(|error| error.to_string())
}

/// Runs `etcdd verify`, unless the configuration has already passed that check.
pub(super) fn verify_if_new(ctx: &SetupContext<'_>) -> Result<(), String> {
    if !ctx.directory.file(UNVERIFIED_MARKER).exists() {
        return Ok(());
    }
    make_directories(&ctx.loader.stored_config()?)?;
    chown_to_service_user(ctx)?;
    verify(ctx).map_err(|error| format!("{error}; fix that, and repeat this command"))?;
    Ok(ctx.directory.set(UNVERIFIED_MARKER, None)?)
}

/// Runs `etcdd verify` as a child process, because that command drops root privileges.
fn verify(ctx: &SetupContext<'_>) -> Result<(), String> {
    let run = |executable| {
        Command::new(executable).args(["verify", "--dir"]).arg(&ctx.directory.0).output()
    };
    let output = env::current_exe()
        .and_then(run)
        .map_err(|error| format!("cannot run `etcdd verify`: {error}"))?;
    let error_message =
        || String::from_utf8_lossy(&output.stderr).trim().trim_start_matches("Error: ").to_owned();
    output.status.success().then_some(()).ok_or_else(error_message)
}

/// Starts the systemd unit. Without one, replaces this process with the member (`exec`), which also
/// removes the join token from the process's arguments.
pub(super) fn start(ctx: &SetupContext<'_>) -> Result<(), String> {
    let owner = chown_to_service_user(ctx)?;
    if !ctx.is_system_dir() && ctx.flags.is_set(context::DIR.name) {
        let path = ctx.directory.0.to_string_lossy();
        print_line(&format!("For etcdctl, run: export ETCDD_DIR={}", shell_quote(&path)?))?;
    }
    if !ctx.flags.bool(START.name) {
        return Ok(());
    }
    if has_systemd_unit(ctx) {
        print_line("Starting the member; `journalctl -u etcdd` shows its log.")?;
        // `systemctl` returns once the member is serving clients.
        systemctl(&["enable", "--now", "--quiet"])?;
        verify(ctx)?;
        return print_line("The member serves clients.");
    }
    // If the ports are in use, the member may already be running.
    context::bind_ports(&ctx.directory.credential()?)
        .map_err(|reason| format!("the member may run already: {reason}"))?;
    let mut member = Command::new(env::current_exe().map_err(|error| error.to_string())?);
    member.envs(ctx.loader.env_vars()?).env_remove("ETCD_CONFIG_FILE");
    if let Some(owner) = owner {
        member.uid(owner.uid.as_raw()).gid(owner.gid.as_raw());
    }
    // On a terminal, send the log to a file, so that it does not scroll the setup instructions off
    // the screen.
    if io::stderr().is_terminal() {
        let path = ctx.directory.file("etcdd.log");
        let log = File::options().create(true).append(true).custom_flags(O_NOFOLLOW).open(&path);
        member.stderr(log.map_err(|error| format!("cannot open {}: {error}", path.display()))?);
        print_line(&format!("The member runs until you stop it. Its log is {}.", path.display()))?;
    }
    Err(format!("cannot start the member: {}", member.exec()))
}

/// Stops the systemd unit, if the machine has one.
pub(super) fn stop_unit(ctx: &SetupContext<'_>) -> Result<(), String> {
    if has_systemd_unit(ctx) { systemctl(&["stop"]) } else { Ok(()) }
}

/// Undoes [`stop_unit`], without waiting for the member.
pub(super) fn resume_unit(ctx: &SetupContext<'_>) -> Result<(), String> {
    if has_systemd_unit(ctx) { systemctl(&["start", "--no-block"]) } else { Ok(()) }
}

/// Checks that the member will be able to save backups, if the backup target is a local directory.
pub(super) async fn check_backup_target(
    ctx: &SetupContext<'_>,
    config: &Config,
) -> Result<(), String> {
    let backups = config.autopilot.backups.as_ref();
    let Some(backups) = backups.filter(|it| !it.target.contains("://")) else { return Ok(()) };
    let target = &backups.target;
    let unusable_error = |reason: String| format!("--backup-target is unusable: {reason}");
    backups::has_backup(backups).await.map_err(|error| unusable_error(error.to_string()))?;
    // Run `test -w` as the member's user, to check that it can write to the target.
    let mut probe = Command::new("test");
    let mut uid = geteuid();
    if let (Some(user), Ok(metadata)) = (service_user(ctx)?, fs::metadata(target)) {
        let group = Group::from_gid(Gid::from_raw(metadata.gid())).ok().flatten();
        let gid = group.filter(|it| it.mem.contains(&user.name)).map_or(user.gid, |it| it.gid);
        uid = user.uid;
        probe.uid(uid.as_raw()).gid(gid.as_raw());
    }
    // Ignore a failure to run `test`, because the container image does not have that binary.
    if probe.args(["-w", target]).status().is_ok_and(|status| !status.success()) {
        return Err(unusable_error(format!(
            "the member's user, with the ID {uid}, cannot write to {target}; it needs the same ID \
             on all machines"
        )));
    }
    Ok(())
}

/// Quotes an argument for a shell command that the operator will paste.
pub(super) fn shell_quote(word: &str) -> Result<String, String> {
    Ok(shlex::try_quote(word).map_err(|error| error.to_string())?.into_owned())
}

pub(super) fn has_systemd_unit(ctx: &SetupContext<'_>) -> bool {
    unit::runs_member(&ctx.directory)
}

/// Returns the service user (the `etcdd` system account) if the member runs as that user, or `None`
/// if it runs as the current user.
pub(super) fn service_user(ctx: &SetupContext<'_>) -> Result<Option<User>, String> {
    if !ctx.is_system_dir() || !geteuid().is_root() {
        return Ok(None);
    }
    User::from_name(SERVICE).map_err(|error| format!("cannot read users: {error}"))
}

/// Makes the service user, if there is one, the owner of the member's files, and returns that user.
/// The member needs write access to the machine directory to renew its certificates.
fn chown_to_service_user(ctx: &SetupContext<'_>) -> Result<Option<User>, String> {
    let Some(user) = service_user(ctx)? else { return Ok(None) };
    pki::make_directory(&ctx.data_dir)?;
    // Only the `member` subdirectory is changed recursively, because the data directory may hold
    // unrelated files.
    let result = chown(&ctx.data_dir, Some(user.uid.as_raw()), Some(user.gid.as_raw()));
    result.map_err(|error| format!("cannot give the data directory to {SERVICE}: {error}"))?;
    let wal_dir = ctx.loader.setting("wal-dir")?.map(|it| PathBuf::from(it).join("."));
    for path in [ctx.directory.file("."), ctx.data_dir.join("member")].into_iter().chain(wal_dir) {
        let result = chown_recursive(&path, &user);
        result.map_err(|error| format!("cannot give {} to {SERVICE}: {error}", path.display()))?;
    }
    Ok(Some(user))
}

/// Changes the owner of a directory tree. Does not follow symlinks, and skips files that a running
/// member deletes concurrently.
fn chown_recursive(path: &Path, user: &User) -> io::Result<()> {
    let result = path.symlink_metadata().and_then(|metadata| {
        if metadata.is_dir() {
            fs::read_dir(path)?.try_for_each(|entry| chown_recursive(&entry?.path(), user))?;
        }
        lchown(path, Some(user.uid.as_raw()), Some(user.gid.as_raw()))
    });
    result
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
