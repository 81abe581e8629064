//! The settings of the audit log.

use crate::{BadConfig, LogConfig, LogOutput, RawSettings, Rotation};

/// The `--audit-log-*` flags.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct AuditConfig {
    /// `--audit-log-outputs`. If it is empty, the audit log is disabled.
    pub outputs: Vec<LogOutput>,
    /// The rotation settings, which are shared with the main log.
    pub rotation: Option<Rotation>,
    /// `--audit-log-reads`: whether reads and watches are audited too.
    pub includes_reads: bool,
    /// `--audit-log-exclude-prefixes`: the key prefixes whose reads and writes are not audited.
    pub excluded_prefixes: Vec<String>,
}

impl AuditConfig {
    pub(crate) fn from_settings(settings: &RawSettings) -> Result<Self, BadConfig> {
        // Drop empty items: an empty prefix, as from a trailing comma, would exclude every key.
        let items = |flag| {
            let trimmed = || settings.list(flag).into_iter().map(str::trim).collect();
            settings.file_list(flag).unwrap_or_else(trimmed).into_iter().filter(|it| !it.is_empty())
        };
        let outputs = std::collections::BTreeSet::from_iter(items("audit-log-outputs"));
        let outputs: Vec<_> = outputs.into_iter().map(LogOutput::from_name).collect();
        if outputs.is_empty() {
            return Ok(Self::default());
        }
        let log = LogConfig::from_settings(settings)?;
        let is_main_log_file =
            |it: &LogOutput| matches!(it, LogOutput::File(_)) && log.outputs.contains(it);
        if log.rotation.is_some() && outputs.iter().any(is_main_log_file) {
            let message =
                "with rotation, --audit-log-outputs and --log-outputs need different files";
            return Err(BadConfig::Log(message.to_owned()));
        }
        Ok(Self {
            outputs,
            rotation: log.rotation,
            includes_reads: settings.bool("audit-log-reads"),
            excluded_prefixes: items("audit-log-exclude-prefixes").map(str::to_owned).collect(),
        })
    }
}
