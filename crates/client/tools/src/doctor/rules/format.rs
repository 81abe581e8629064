//! Formats the durations, counts and suggested commands in the doctor's findings.

use crate::doctor::cluster_sample::{ClusterSample, Implementation, MemberId, SampledMember};
use crate::inspect::escape;

/// Formats a duration in the largest unit that fits at least twice, such as `90 minutes`.
pub(super) fn format_seconds(seconds: f64) -> String {
    let units = [(86_400.0, "day"), (3_600.0, "hour"), (60.0, "minute")];
    let unit = units.into_iter().find(|(length, _)| seconds >= 2.0 * length);
    let (length, unit) = unit.unwrap_or((1.0, "second"));
    pluralize((seconds / length) as u64, unit)
}

/// Formats a count with its noun, such as `1 voter` or `3 voters`.
pub(super) fn pluralize(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Returns a member's label, or its ID if it is not in the member list.
pub(super) fn member_label(sample: &ClusterSample, id: MemberId) -> String {
    sample.member(id).map_or_else(|| id.to_string(), SampledMember::label)
}

/// Returns the command that starts a member of this cluster with additional `flags`.
pub(super) fn restart_command(sample: &ClusterSample, flags: &str) -> String {
    let runs =
        |implementation| sample.members.iter().any(|member| member.program == Some(implementation));
    let is_etcd = runs(Implementation::Etcd) && !runs(Implementation::Etcdd);
    format!("{} ... {flags}", if is_etcd { "etcd" } else { "etcdd" })
}

/// Returns an `etcdctl config set` command if this cluster can change `flags` at runtime. Otherwise
/// returns the result of [`restart_command`].
pub(super) fn reconfigure_command(sample: &ClusterSample, flags: &str) -> String {
    let is_dynamic = ["--auto-compaction-", "--backup-", "--quota-", "--tls-san"]
        .iter()
        .any(|prefix| flags.starts_with(prefix));
    match is_dynamic
        && sample.member_metrics().any(|(_, metrics)| metrics.setting("config-set").is_some())
    {
        true => format!("etcdctl config set {flags}").replace(" --", " "),
        false => restart_command(sample, flags),
    }
}

/// Returns the command that shows the status of `urls`. It avoids `--cluster`, which needs a
/// quorum.
pub(super) fn status_command<'a>(urls: impl IntoIterator<Item = &'a String>) -> String {
    format!("etcdctl endpoint status -w table {}", endpoints_flag(urls))
}

/// Returns an `--endpoints` flag for `urls`.
pub(super) fn endpoints_flag<'a>(urls: impl IntoIterator<Item = &'a String>) -> String {
    let urls: Vec<_> = urls.into_iter().map(|url| shell_quote(&escape(url.as_bytes()))).collect();
    format!("--endpoints={}", urls.join(","))
}

/// Quotes a Go-escaped string as a single shell word.
pub(super) fn shell_quote(escaped: &str) -> String {
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "/._-:".contains(character);
    match escaped.chars().all(is_plain) {
        true => escaped.to_owned(),
        false => format!("$'{}'", escaped.replace('\'', "\\'")),
    }
}
