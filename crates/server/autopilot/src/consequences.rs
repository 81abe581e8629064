//! Previews a change to the cluster's shared settings (`etcdctl config set`), and warns about data
//! that it would delete or expose.
//!
//! Members can run with different flags, so the values before and after the change are compared for
//! each member.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use config::RECIPIENTS_FLAG;
use pki::Variables;
use proto::autopilotpb::ConfigConsequence;
use proto::message;

use crate::member_reports::label;
use crate::pilot::Pilot;
use crate::settings::SettingsProposal;

const KEEP_FOR: &str = "backup-keep-for";
const TARGET: &str = "backup-target";

/// The effective settings of one member, before and after a change.
struct SettingsChange<'a> {
    before: &'a Variables,
    after: &'a Variables,
}

/// Returns the consequences of `proposal`. Each description lists the affected members, unless all
/// members are affected.
pub(crate) async fn preview(pilot: &Pilot, proposal: &SettingsProposal) -> Vec<ConfigConsequence> {
    let mut members_by_consequence = BTreeMap::<_, Vec<String>>::new();
    let mut targets = BTreeSet::new();
    let mut consequences = Vec::new();
    for (member, report) in &proposal.reports {
        let Ok(report) = report else {
            let text = format!(
                "member {} does not respond, so the effect on it is unknown",
                label(member)
            );
            consequences.push(message!(ConfigConsequence { text: text }));
            continue;
        };
        let Some(mut after) = report.proposed.clone() else { continue };
        let mut before = report.settings.clone();
        // A member without a backup target reports no encryption recipients, so take them from the
        // shared settings or from its flags.
        for (values, shared) in [(&mut before, &proposal.current), (&mut after, &proposal.next)] {
            if values.get(TARGET).is_none_or(String::is_empty) {
                let list = shared.get(RECIPIENTS_FLAG).or(report.flags.get(RECIPIENTS_FLAG));
                values.insert(RECIPIENTS_FLAG.to_owned(), list.cloned().unwrap_or_default());
            }
        }
        let change = SettingsChange { before: &before, after: &after };
        for consequence in change.consequences() {
            members_by_consequence.entry(consequence).or_default().push(label(member));
        }
        targets.extend(change.pruned_target());
    }
    let responding = proposal.reports.iter().filter(|(_, report)| report.is_ok()).count();
    for ((text, is_severe), names) in members_by_consequence {
        let affects_all = names.len() == responding;
        let text = if affects_all { text } else { format!("on {}, {text}", names.join(", ")) };
        consequences.push(message!(ConfigConsequence { text: text, is_severe: is_severe }));
    }
    for (target, keep_for) in targets {
        let text = deleted_backups(pilot, &target, keep_for).await;
        consequences
            .extend(text.map(|text| message!(ConfigConsequence { text: text, is_severe: true })));
    }
    consequences
}

impl SettingsChange<'_> {
    /// Returns a description of each consequence, and whether it is severe.
    fn consequences(&self) -> Vec<(String, bool)> {
        let minor = [
            self.shorter_history(),
            self.lower_quota(),
            self.shorter_retention(),
            self.longer_interval(),
            self.dropped_recipients(),
        ];
        let severe = [self.dropped_sans(), self.stopped_backups(), self.disabled_encryption()];
        let minor = minor.into_iter().flatten().map(|text| (text, false));
        minor.chain(severe.into_iter().flatten().map(|text| (text, true))).collect()
    }

    /// Returns the value of the setting `name` before and after the change.
    fn values(&self, name: &str) -> [&str; 2] {
        [self.before, self.after].map(|values| values.get(name).map_or("", String::as_str))
    }

    /// Returns the items that the change removes from the comma-separated setting `name`.
    fn removed_items(&self, name: &str) -> Option<String> {
        let [before, after] =
            self.values(name).map(|list| BTreeSet::from_iter(list.split_terminator(',')));
        Some(Vec::from_iter(before.difference(&after).copied()).join(", "))
            .filter(|list| !list.is_empty())
    }

    fn is_shorter(&self, name: &str) -> bool {
        let [before, after] = self.values(name).map(|value| go::parse_duration(value).ok());
        before.zip(after).is_some_and(|(before, after)| after < before)
    }

    fn shorter_history(&self) -> Option<String> {
        const RETENTION: &str = "auto-compaction-retention";
        let [before, after] = self.values(RETENTION);
        let modes = self.values("auto-compaction-mode");
        let keeps_less = match modes {
            _ if after == "0" => false,
            _ if before == "0" => true,
            ["periodic", "periodic"] => self.is_shorter(RETENTION),
            ["revision", "revision"] => after.parse::<i64>().ok() < before.parse().ok(),
            _ => true,
        };
        let describe_retention = |value: &str, mode: &str| match (value, mode) {
            ("0", _) => "all".to_owned(),
            (_, "revision") => format!("{value} revisions"),
            _ => value.to_owned(),
        };
        keeps_less.then(|| {
            format!(
                "compaction keeps {} of history instead of {}, and deletes older revisions",
                describe_retention(after, modes[1]),
                describe_retention(before, modes[0])
            )
        })
    }

    fn lower_quota(&self) -> Option<String> {
        let [before, after] =
            self.values("quota-backend-bytes").map(|value| value.parse::<u64>().ok());
        let after = after.filter(|after| before.is_none_or(|before| *after < before))?;
        let before = before.map_or("none".to_owned(), |value| value.to_string());
        Some(format!("writes stop at a quota of {after} bytes, instead of {before}"))
    }

    fn dropped_sans(&self) -> Option<String> {
        let items = self.removed_items("tls-san")?;
        Some(format!(
            "the server certificate drops {items}; clients that use such a name will fail"
        ))
    }

    fn stopped_backups(&self) -> Option<String> {
        let [before, after] = self.values(TARGET);
        (!before.is_empty() && after.is_empty()).then(|| "scheduled backups stop".to_owned())
    }

    fn shorter_retention(&self) -> Option<String> {
        let [before, after] = self.values(KEEP_FOR);
        self.is_shorter(KEEP_FOR)
            .then(|| format!("backups are kept for {after} instead of {before}"))
    }

    fn longer_interval(&self) -> Option<String> {
        let [before, after] = self.values("backup-interval");
        let is_longer = go::parse_duration(after).ok()? > go::parse_duration(before).ok()?;
        is_longer.then(|| format!("a backup is saved every {after} instead of every {before}"))
    }

    fn dropped_recipients(&self) -> Option<String> {
        let [_, after] = self.values(RECIPIENTS_FLAG);
        let recipients = self.removed_items(RECIPIENTS_FLAG).filter(|_| !after.is_empty())?;
        Some(format!(
            "new backups are not encrypted to {recipients}; keep that key to read the older \
             backups, which contain the CA keys; if the key has leaked, run `etcdctl ca start \
             --leaked-backup-key`"
        ))
    }

    fn disabled_encryption(&self) -> Option<String> {
        let [before, after] = self.values(RECIPIENTS_FLAG);
        (!before.is_empty() && after.is_empty())
            .then(|| "new backups are not encrypted, and lack the CAs".to_owned())
    }

    /// Returns the new backup target and retention period, if the change may cause existing backups
    /// to be pruned.
    fn pruned_target(&self) -> Option<(String, Duration)> {
        let [before, after] = self.values(TARGET);
        let keep_for = go::parse_duration(self.values(KEEP_FOR)[1]).ok()?;
        (!after.is_empty() && (before != after || self.is_shorter(KEEP_FOR)))
            .then(|| (after.to_owned(), keep_for))
    }
}

#[cfg(feature = "backups")]
async fn deleted_backups(pilot: &Pilot, target: &str, keep_for: Duration) -> Option<String> {
    let expired = match crate::backups::backups_older_than(pilot, target, keep_for).await {
        Ok(expired) => expired,
        Err(cause) => return Some(format!("existing backups in {target} may be deleted: {cause}")),
    };
    let (first, last) = expired.first().zip(expired.last())?;
    Some(format!(
        "existing backups in {target} will be deleted ({}): from backup {} of {:.0} to backup {} \
         of {:.0}",
        expired.len(),
        first.number,
        first.time,
        last.number,
        last.time
    ))
}

/// Without the `backups` feature, the member rejects any backup target, so nothing is deleted.
#[cfg(not(feature = "backups"))]
async fn deleted_backups(_: &Pilot, _: &str, _: Duration) -> Option<String> {
    None
}

#[cfg(test)]
mod tests {
    use config::Config;

    use super::*;

    /// Parses `name=value` pairs into effective settings. In a name, `~` abbreviates
    /// `auto-compaction-`, and `%` abbreviates `backup-`.
    fn settings(flags: &str) -> Variables {
        let flags = flags.replace('~', "auto-compaction-").replace('%', "backup-");
        let pairs = flags.split_whitespace().filter_map(|pair| pair.split_once('='));
        let changed = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Config::from_flags([]).unwrap().with_live_settings(&changed).unwrap().live_settings()
    }

    #[test]
    fn only_changes_that_lose_something_are_reported() {
        for (before, after, expected) in [
            ("~retention=2h", "~retention=30m", "keeps 30m0s of history instead of 2h0m0s"),
            ("~retention=0", "~retention=2h", "instead of all"),
            ("~retention=2h", "~mode=revision ~retention=9", "keeps 9 revisions"),
            ("~mode=revision ~retention=10", "~mode=revision ~retention=9", "of 10 revisions"),
            ("quota-backend-bytes=-1", "quota-backend-bytes=9", "9 bytes, instead of none"),
            ("quota-backend-bytes=10", "quota-backend-bytes=9", "9 bytes, instead of 10"),
            ("tls-san=a.example,b.example", "tls-san=b.example", "drops a.example;"),
            ("%target=/b", "%target=/b %keep-for=1m", "kept for 1m0s instead of 168h"),
            ("%target=/b", "%target=/b %interval=9h", "every 9h0m0s instead"),
            ("%target=/b", "", "backups stop"),
            ("%target=/b %encrypt-to=age1a", "%target=/c", "not encrypted, and"),
        ] {
            let [before, after] = [before, after].map(settings);
            let consequences = SettingsChange { before: &before, after: &after }.consequences();
            let is_severe =
                ["encrypted", "drops", "backups stop"].iter().any(|it| expected.contains(it));
            assert!(
                matches!(&consequences[..], [it] if it.0.contains(expected) && it.1 == is_severe),
                "{consequences:?}"
            );
            let reverse = SettingsChange { before: &after, after: &before }.consequences();
            assert_eq!(reverse.is_empty(), expected != "keeps 9 revisions", "{reverse:?}");
        }
    }
}
