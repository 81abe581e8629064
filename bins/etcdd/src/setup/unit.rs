//! Queries and controls the systemd unit that etcdd's packages install.

use std::path::Path;
use std::process::Command;

use pki::MachineDir;

/// The name of the unit, and of the user that it runs as.
pub(super) const SERVICE: &str = "etcdd";

/// Returns whether the unit uses `directory`, which holds a member's certificates and
/// configuration.
pub(super) fn uses_directory(directory: &MachineDir) -> bool {
    directory.0.as_os_str() == MachineDir::SYSTEM_PATH
}

/// Returns whether systemd runs this directory's member: the unit uses the directory, systemd is
/// running, and the unit is installed.
pub(super) fn runs_member(directory: &MachineDir) -> bool {
    uses_directory(directory)
        && Path::new("/run/systemd/system").exists()
        && systemctl(&["cat"]).is_ok()
}

/// Runs `systemctl` with `arguments` on the unit. On failure, returns its standard error.
pub(super) fn systemctl(arguments: &[&str]) -> Result<(), String> {
    let output = Command::new("systemctl").args(arguments).arg(SERVICE).output();
    let output = output.map_err(|error| format!("cannot run systemctl: {error}"))?;
    output
        .status
        .success()
        .then_some(())
        .ok_or_else(|| String::from_utf8_lossy(&output.stderr).into())
}
