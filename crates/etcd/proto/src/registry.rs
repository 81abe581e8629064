//! The rules of the autopilot's replicated state.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use crate::autopilotpb::{CaRotateRequest, Certificate, Registry, Token};

/// Short-lived users must not fill the registry.
const REVOKED_USERS_MAX: usize = 500;

impl Registry {
    /// The limit of the encoding. Each change is an entry with the whole registry. This is enough
    /// for about 1,500 certificates.
    pub const BYTES_MAX: usize = 256 << 10;

    /// Whether a member with this name belongs into the cluster.
    #[must_use]
    pub fn wants(&self, name: &str) -> bool {
        self.names.is_empty() || self.names.iter().any(|wanted| wanted == name)
    }

    /// The user certificates that are neither revoked nor replaced. They may have expired.
    pub fn certificates_in_use(&self) -> impl Iterator<Item = &Certificate> {
        let is_confirmed = |it: &Certificate| !it.is_revoked && !it.is_unconfirmed;
        // Another replacement counts only if its file was written, as a later renewal shows.
        let written = BTreeSet::from_iter(self.certificates.iter().map(|it| &it.replaces));
        let replacing =
            self.certificates.iter().filter(|it| is_confirmed(it) || written.contains(&it.serial));
        let replaced = BTreeSet::from_iter(replacing.map(|it| &it.replaces));
        let valid = self
            .certificates
            .iter()
            .filter(move |it| is_confirmed(it) || !it.is_revoked && written.contains(&it.serial));
        valid.filter(move |it| !replaced.contains(&it.serial))
    }

    /// Revokes the certificates that a user has got until now. Returns the name whose revocation
    /// this has displaced: the oldest that is not a user, whose certificates have no rights anyway.
    #[doc(hidden)]
    pub fn revoke_user(
        &mut self,
        user: &str,
        now_s: i64,
        is_user: impl Fn(&str) -> bool,
    ) -> Option<String> {
        let users = &mut self.revoked_users;
        users.entry(user.into()).and_modify(|time| *time = now_s.max(*time)).or_insert(now_s);
        if users.len() <= REVOKED_USERS_MAX {
            return None;
        }
        let others = users.iter().filter(|(name, _)| *name != user);
        let evicted = others.min_by_key(|(name, time)| (is_user(name), **time))?.0.clone();
        users.remove_entry(&evicted).map(|(name, _)| name)
    }

    /// The registry of a cluster that is restored from this one; `None` if nothing remains.
    #[must_use]
    pub fn for_snapshot(&self) -> Option<Self> {
        let origin = if self.history.is_empty() { &self.restored_from } else { &self.history };
        let restored = Self {
            replaced: Vec::new(),
            replaced_urls: BTreeMap::new(),
            drained: Vec::new(),
            history: String::new(),
            restored_from: origin.clone(),
            ..self.clone()
        };
        (restored != Self { version: self.version, ..Self::default() }).then_some(restored)
    }
}

impl CaRotateRequest {
    /// Whether it names a lost machine or a backup key.
    #[doc(hidden)]
    #[must_use]
    pub fn has_compromised_keys(&self) -> bool {
        let lists = [&self.lost_machines, &self.leaked_recipients, &self.new_recipients];
        lists.iter().any(|list| !list.is_empty())
    }
}

impl Certificate {
    /// Whether a quarter of its life or less is left, and at most 30 days. Renewals come earlier.
    #[must_use]
    pub fn is_expiring(&self, now_s: i64) -> bool {
        const WARNING_MAX_S: i64 = 30 * 24 * 3_600;
        let warning_s = if self.life_seconds > 0 { self.life_seconds / 4 } else { WARNING_MAX_S };
        self.expires.saturating_sub(now_s) <= warning_s.min(WARNING_MAX_S)
    }
}

impl Token {
    /// The name under which an operator lists and revokes the token.
    #[must_use]
    pub fn id(&self) -> &str {
        self.hash.get(..12).unwrap_or(&self.hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revoking_unknown_names_does_not_evict_the_revocation_of_a_real_user() {
        let (mut registry, is_user) = (Registry::default(), |name: &str| name == "al");
        assert_eq!(registry.revoke_user("al", 0, is_user), None);
        let revoke =
            |index: i64| registry.revoke_user(&alloc::format!("typo{index}"), index, is_user);
        assert_eq!(Vec::from_iter((1..=501).filter_map(revoke)), ["typo1", "typo2"]);
        assert_eq!(registry.revoke_user("bo", 0, |name| name != "bo").as_deref(), Some("al"));
    }

    #[test]
    fn a_renewal_replaces_a_certificate_only_when_its_file_was_written() {
        let mut registry = Registry::default();
        for (serial, replaces, is_unconfirmed, in_use) in [
            ("first", "", false, "first"),
            ("lost", "first", true, "first"),
            ("written", "first", true, "first"),
            ("lost too", "written", true, "written"),
            ("confirmed", "written", false, "confirmed"),
        ] {
            let (serial, replaces) = (serial.into(), replaces.into());
            registry.certificates.push(Certificate {
                serial,
                replaces,
                is_unconfirmed,
                ..Default::default()
            });
            assert_eq!(
                Vec::from_iter(registry.certificates_in_use().map(|it| &it.serial)),
                [in_use]
            );
        }
    }
}
