//! The model for the access control test: it predicts the access that each certificate, copied disk
//! and leaked backup key gives. Certificates, disks, CAs and machines are numbered in the order of
//! their creation.

use std::collections::{BTreeMap, BTreeSet};

/// `cert issue` grants access to the first prefix. Editing the user's role adds the second.
pub(super) const PREFIXES: [&str; 2] = ["app/", "pay/"];

type Users = BTreeMap<&'static str, BTreeSet<&'static str>>;

#[derive(Debug, Default)]
pub(super) struct AccessModel {
    pub(super) users: Users,
    pub(super) revoked: BTreeSet<usize>,
    pub(super) phase: RotationPhase,
    /// The users and the revoked certificates in each backup.
    pub(super) backups: BTreeMap<u64, (Users, BTreeSet<usize>)>,
    /// The owner and the issuing CA of each certificate.
    certificates: Vec<(CertificateOwner, usize)>,
    /// The certificate number of each disk's `root.pem`.
    disks: Vec<usize>,
    /// The CA in use, which a rotation replaces. `last_ca` is the most recently created one.
    current_ca: usize,
    last_ca: usize,
    /// For each CA but the first, the number of backup keys that had leaked when it was created.
    leaked_keys: BTreeMap<usize, usize>,
    machine: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CertificateOwner {
    User(&'static str),
    Machine(usize),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RotationPhase {
    #[default]
    Idle,
    Trusting,
    Reissuing,
}

impl AccessModel {
    /// Returns the prefixes that a certificate can read, or `None` if it cannot connect.
    pub(super) fn access(&self, number: usize) -> Option<BTreeSet<&'static str>> {
        let (owner, ca) = self.certificates[number];
        let is_valid =
            [self.current_ca, self.newest_ca()].contains(&ca) && !self.revoked.contains(&number);
        is_valid.then(|| match owner {
            CertificateOwner::User(user) => self.users.get(user).cloned().unwrap_or_default(),
            CertificateOwner::Machine(_) => PREFIXES.into(),
        })
    }

    /// Whether a copied disk can obtain new certificates. That is the case exactly as long as its
    /// old ones are valid.
    pub(super) fn is_disk_valid(&self, number: usize) -> bool {
        self.access(self.disks[number]).is_some()
    }

    /// Returns how many backup keys, from the oldest on, must be unable to reveal the newest CA's
    /// private key.
    pub(super) fn retired_key_count(&self) -> usize {
        self.leaked_keys.get(&self.newest_ca()).copied().unwrap_or(0)
    }

    pub(super) fn user_certificates(&self) -> Vec<(usize, &'static str)> {
        let of_user = |(number, (owner, _)): (usize, &(CertificateOwner, usize))| match owner {
            CertificateOwner::User(user) => Some((number, *user)),
            CertificateOwner::Machine(_) => None,
        };
        self.certificates.iter().enumerate().filter_map(of_user).collect()
    }

    pub(super) fn add_certificate(&mut self, owner: CertificateOwner) {
        let is_new =
            matches!(owner, CertificateOwner::User(_)) || self.phase == RotationPhase::Reissuing;
        self.certificates.push((owner, if is_new { self.newest_ca() } else { self.current_ca }));
    }

    pub(super) fn add_disk(&mut self) {
        self.disks.push(self.certificates.len());
        self.add_certificate(CertificateOwner::Machine(self.machine));
    }

    pub(super) fn revoke(&mut self, owner: CertificateOwner) {
        let numbers = (0..).zip(&self.certificates).filter(|(_, it)| it.0 == owner);
        self.revoked.extend(numbers.map(|(number, _)| number));
    }

    pub(super) fn remove_machine(&mut self) {
        self.revoke(CertificateOwner::Machine(self.machine));
        self.machine += 1;
    }

    pub(super) fn start_rotation(&mut self, leaked_keys: usize) {
        self.phase = RotationPhase::Trusting;
        self.last_ca += 1;
        self.leaked_keys.insert(self.last_ca, leaked_keys);
    }

    pub(super) fn rotate(&mut self, step: &str) {
        self.phase = match (step, self.phase) {
            ("reissue", _) => RotationPhase::Reissuing,
            ("abort", RotationPhase::Reissuing) => RotationPhase::Trusting,
            _ => RotationPhase::Idle,
        };
        if step == "finish" {
            self.current_ca = self.last_ca;
        }
    }

    pub(super) fn save(&mut self, number: u64) {
        self.backups.insert(number, (self.users.clone(), self.revoked.clone()));
    }

    /// Resets the users to those of backup `number`, and the revocations to those of the newest
    /// backup. The CAs do not change.
    pub(super) fn restore(&mut self, number: u64) {
        self.users = self.backups[&number].0.clone();
        self.revoked = self.backups.values().last().expect("there is one").1.clone();
    }

    fn newest_ca(&self) -> usize {
        if self.phase == RotationPhase::Idle { self.current_ca } else { self.last_ca }
    }
}
