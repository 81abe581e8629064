//! Methods on the registry.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use crate::autopilotpb::{CaRotateRequest, Certificate, Machine, Registry, Token};

/// The maximum number of revoked user names, so that short-lived users cannot fill the registry.
const REVOKED_USERS_MAX: usize = 500;

impl Registry {
    /// The maximum encoded size, which is enough for about 1,500 certificates. It is limited
    /// because each change writes the whole registry to the Raft log.
    pub const BYTES_MAX: usize = 256 << 10;

    /// Returns whether the cluster is configured to have a member with this name. If no names are
    /// configured, every name is accepted.
    #[must_use]
    pub fn wants(&self, name: &str) -> bool {
        self.names.is_empty() || self.names.iter().any(|wanted| wanted == name)
    }

    /// Returns the user certificates that are neither revoked nor replaced by a renewal. They may
    /// have expired.
    pub fn certificates_in_use(&self) -> impl Iterator<Item = &Certificate> {
        let is_confirmed =
            |certificate: &Certificate| !certificate.is_revoked && !certificate.is_unconfirmed;
        // A renewal is unconfirmed if the client may have failed to write the new certificate to
        // its file. It counts only once a later renewal lists it in `replaces`, which proves that
        // it was written.
        let written_serials =
            BTreeSet::from_iter(self.certificates.iter().map(|certificate| &certificate.replaces));
        let effective_certificates = self.certificates.iter().filter(|certificate| {
            is_confirmed(certificate) || written_serials.contains(&certificate.serial)
        });
        let replaced_serials =
            BTreeSet::from_iter(effective_certificates.map(|certificate| &certificate.replaces));
        let valid = self.certificates.iter().filter(move |certificate| {
            is_confirmed(certificate)
                || !certificate.is_revoked && written_serials.contains(&certificate.serial)
        });
        valid.filter(move |certificate| !replaced_serials.contains(&certificate.serial))
    }

    /// Returns whether `revoked_users` lists `user`, or has room for it. No entry makes way for
    /// another, because the certificates of the forgotten name would be valid again.
    #[must_use]
    pub fn can_revoke_user(&self, user: &str) -> bool {
        self.revoked_users.len() < REVOKED_USERS_MAX || self.revoked_users.contains_key(user)
    }

    /// Revokes all certificates that were issued to `user` up to `now_s`. Returns `false` if [the
    /// list is full](Self::can_revoke_user).
    #[must_use]
    pub fn revoke_user(&mut self, user: &str, now_s: i64) -> bool {
        let has_room = self.can_revoke_user(user);
        if has_room {
            let time = self.revoked_users.entry(user.into()).or_insert(now_s);
            *time = now_s.max(*time);
        }
        has_room
    }

    /// Revokes the machines that match, and then all join tokens, because such a machine may have
    /// one.
    pub fn revoke_machines(&mut self, matches: impl Fn(&Machine) -> bool) {
        for machine in self.machines.iter_mut().filter(|it| !it.is_revoked && matches(it)) {
            machine.is_revoked = true;
            self.tokens.clear();
        }
    }

    /// Adds the revocations of a `later` registry to this one, which is restored from an older
    /// backup and may have no record of them.
    pub fn adopt_revocations(&mut self, later: &Self) {
        // The later cluster may have revoked a user without knowing the certificates in this
        // registry. So revoke each certificate that was issued before such a newer revocation.
        for certificate in self.certificates.iter_mut().filter(|entry| !entry.is_anonymous) {
            let revoked_later = later.revoked_users.get(&certificate.user);
            let revoked_here = self.revoked_users.get(&certificate.user);
            let issued_at = certificate.expires - certificate.life_seconds;
            certificate.is_revoked |=
                revoked_later > revoked_here && revoked_later >= Some(&issued_at);
        }
        self.revoked_users.extend(later.revoked_users.clone());
        for revoked in later.machines.iter().filter(|entry| entry.is_revoked) {
            let hash = revoked.hash.clone();
            self.machines.retain(|entry| entry.hash != hash);
            self.machines.push(Machine { hash, is_revoked: true, ..Machine::default() });
        }
        for revoked in later.certificates.iter().filter(|entry| entry.is_revoked) {
            match self.certificates.iter_mut().find(|entry| entry.serial == revoked.serial) {
                Some(listed) => listed.is_revoked = true,
                None => self.certificates.push(revoked.clone()),
            }
        }
    }

    /// Returns the registry to store in a snapshot, which is the one that a cluster restored from
    /// the snapshot starts with. Returns `None` if that registry would be empty.
    #[must_use]
    pub fn for_snapshot(&self) -> Option<Self> {
        // `history` is a random ID of this cluster's history, and is empty until a backup needs it.
        // The restored cluster does not inherit the ID, but records it as its origin.
        let origin = if self.history.is_empty() { &self.restored_from } else { &self.history };
        let restored = Self {
            replaced: Vec::new(),
            replaced_urls: BTreeMap::new(),
            drained: Vec::new(),
            standbys: Vec::new(),
            history: String::new(),
            restored_from: origin.clone(),
            ..self.clone()
        };
        (restored != Self { version: self.version, ..Self::default() }).then_some(restored)
    }
}

impl CaRotateRequest {
    /// Returns whether the rotation responds to a compromised key. That is the case if the request
    /// lists a lost machine, or changes the recipients to which backups are encrypted.
    #[must_use]
    pub fn has_compromised_keys(&self) -> bool {
        let lists = [&self.lost_machines, &self.leaked_recipients, &self.new_recipients];
        lists.iter().any(|list| !list.is_empty())
    }
}

impl Certificate {
    /// Returns whether the certificate is in the last quarter of its lifetime, and expires within
    /// 30 days. Renewals happen before this point.
    #[must_use]
    pub fn is_expiring(&self, now_s: i64) -> bool {
        const WARNING_MAX_S: i64 = 30 * 24 * 3_600;
        let warning_s = if self.life_seconds > 0 { self.life_seconds / 4 } else { WARNING_MAX_S };
        self.expires.saturating_sub(now_s) <= warning_s.min(WARNING_MAX_S)
    }
}

impl Token {
    /// Returns the ID with which an operator lists and revokes the token.
    #[must_use]
    pub fn id(&self) -> &str {
        self.hash.get(..12).unwrap_or(&self.hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_list_of_revoked_names_forgets_none() {
        let mut registry = Registry::default();
        assert!((0..500).all(|index| registry.revoke_user(&alloc::format!("user{index}"), 1)));
        let full = registry.clone();
        assert!(!registry.revoke_user("another", 2) && registry == full);
        assert!(registry.revoke_user("user0", 2) && registry.revoked_users["user0"] == 2);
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
            let serial = serial.into();
            let replaces = replaces.into();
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
