//! The packaged systemd unit.

use std::path::Path;
use std::process::Command;

use pki::MachineDir;

/// The unit, and the user as which it runs.
pub(super) const SERVICE: &str = "etcdd";

/// Whether the unit reads this directory.
pub(super) fn uses_directory(directory: &MachineDir) -> bool {
    directory.0.as_os_str() == MachineDir::SYSTEM_PATH
}

/// Whether systemd has the unit, and so runs the member of this directory.
pub(super) fn runs_member(directory: &MachineDir) -> bool {
    uses_directory(directory)
        && Path::new("/run/systemd/system").exists()
        && systemctl(&["cat"]).is_ok()
}

pub(super) fn systemctl(arguments: &[&str]) -> Result<(), String> {
    let output = Command::new("systemctl").args(arguments).arg(SERVICE).output();
    let output = output.map_err(|error| format!("cannot run systemctl: {error}"))?;
    output
        .status
        .success()
        .then_some(())
        .ok_or_else(|| String::from_utf8_lossy(&output.stderr).into())
}
