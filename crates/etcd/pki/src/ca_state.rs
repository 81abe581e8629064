//! The state of a CA rotation: which CAs a cluster trusts, and which of them sign.
//!
//! A cluster has a pair of CAs, one for clients and one for peers. A rotation replaces the current
//! pair with the next pair in two phases. "Machines" are the hosts that run members.
//!
//! | phase | trusted | signs for users | signs for machines |
//! |---|---|---|---|
//! | `Idle` | current | current | current |
//! | `Trusting` | both | next | current |
//! | `Reissuing` | both | next | next |
//!
//! Users switch first, because a client receives the new CA together with its new certificate. So
//! each client is updated only once, and trusts the new CA before any server presents a certificate
//! from it.
//!
//! If the keys of the trusted CAs are lost with the voters' site, the survivor starts a rotation
//! without them. The next CAs then sign everything, but in `Trusting`, each machine keeps the
//! certificates that it has.

use std::collections::BTreeSet;
use std::mem;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use crate::bundle;
use crate::ca::CertificateAuthority;
use crate::error::Error;
use crate::token::serial_prefix;

/// The maximum number of retired CA pairs that are recorded. They must fit into the registry.
const RETIRED_MAX: usize = 16;

/// More rotation steps than a survivor can have missed. Its state must supersede that of any
/// machine that returns from the lost site.
const MISSED_STEPS_MAX: u64 = 1_000;

/// The certificate chains of the client CA and of the peer CA, in that order, in PEM.
pub type CaPair = [String; 2];

/// The certificates of a cluster's CAs, and the progress of their rotation. It contains no private
/// keys. From the first rotation on, it is replicated in the registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct CaState {
    /// Incremented by each rotation step.
    pub version: u64,
    /// The phase of the rotation.
    pub phase: RotationPhase,
    /// The CAs in use, which a rotation replaces.
    pub current: CaPair,
    /// The replacement CAs, during a rotation.
    pub next: Option<CaPair>,
    /// The CAs that are no longer trusted, without their issuers.
    pub retired: Vec<CaPair>,
    /// The public keys of the members whose peer connections were open when their CA was retired.
    /// These keys are spared: their connections stay open, because closing them would lose
    /// requests.
    pub spared_keys: BTreeSet<String>,
    /// The [serial prefixes](serial_prefix) of the machines that were removed before the last
    /// rotation step. They are stored here so that the machines stay removed if an older registry
    /// is restored.
    pub removed_machines: BTreeSet<String>,
    /// The backup recipients whose private keys have leaked. No CA key is encrypted to them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub leaked_recipients: BTreeSet<String>,
    /// Whether a machine was removed during the last rotation, and so may have the new CA keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_lost_machine: bool,
    /// Whether the rotation went back from `Reissuing` to `Trusting`. Machines may then still have
    /// certificates from the new CAs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_reissued: bool,
    /// The trusted CAs whose keys are lost. If there are any, they include `current`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<CaPair>,
    /// The ID of the timeline that was left behind when the keys were last lost. Its cluster may
    /// still exist, and does not know the CAs that have replaced them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub abandoned_timeline: Option<u64>,
}

/// The phases of a CA rotation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RotationPhase {
    /// No rotation is in progress.
    #[default]
    Idle,
    /// Both CA pairs are trusted, and users get certificates from the new client CA.
    Trusting,
    /// Machines also get certificates from the new CAs.
    Reissuing,
}

impl CaState {
    /// Returns the state that starts a rotation to the `next` CAs.
    #[must_use]
    pub fn start_rotation(&self, next: CaPair) -> Self {
        Self { next: Some(next), ..self.next_version(RotationPhase::Trusting) }
    }

    /// Returns the state that starts a rotation to the `next` CAs, after the keys of all trusted
    /// CAs were lost together with the voters of `abandoned_timeline`.
    #[must_use]
    pub fn replace_lost(&self, next: CaPair, abandoned_timeline: Option<u64>) -> Self {
        let lost = self.trusted().cloned().collect();
        let version = self.version + MISSED_STEPS_MAX;
        Self { lost, abandoned_timeline, version, ..self.start_rotation(next) }
    }

    /// Returns the state in which machines switch to the new CAs.
    #[must_use]
    pub fn start_reissuing(&self) -> Self {
        self.next_version(RotationPhase::Reissuing)
    }

    /// Returns the state in which machines switch back to the old CAs. Both pairs stay trusted.
    #[must_use]
    pub fn revert_reissuing(&self) -> Self {
        Self { has_reissued: true, ..self.next_version(RotationPhase::Trusting) }
    }

    /// Returns the state that ends the rotation. In the `Reissuing` phase, that retires the old
    /// CAs. In the `Trusting` phase, it abandons the rotation, and retires the new CAs.
    #[must_use]
    pub fn finish_rotation(&self, spared_keys: BTreeSet<String>) -> Self {
        let mut state = Self { spared_keys, ..self.next_version(RotationPhase::Idle) };
        if let Some(mut retiring) = state.next.take() {
            if self.phase == RotationPhase::Reissuing {
                mem::swap(&mut retiring, &mut state.current);
            }
            let lost = mem::take(&mut state.lost).into_iter().filter(|it| *it != self.current);
            let retiring = lost.chain([retiring]);
            state.retired.extend(retiring.map(|pair| pair.map(|chain| bundle::first(&chain))));
        }
        state.retired.drain(..state.retired.len().saturating_sub(RETIRED_MAX));
        state
    }

    /// Returns the CAs that sign machine certificates.
    #[must_use]
    pub fn machine_signers(&self) -> &CaPair {
        let has_switched = self.phase == RotationPhase::Reissuing || !self.lost.is_empty();
        if has_switched { self.newest() } else { &self.current }
    }

    /// Returns the new CAs during a rotation, and otherwise the current ones.
    #[must_use]
    pub fn newest(&self) -> &CaPair {
        self.next.as_ref().unwrap_or(&self.current)
    }

    /// Returns the CAs that members trust.
    pub fn trusted(&self) -> impl Iterator<Item = &CaPair> {
        let lost = self.lost.iter().filter(|pair| **pair != self.current);
        [&self.current].into_iter().chain(&self.next).chain(lost)
    }

    /// Returns whether a rotation has retired a peer CA. From then on, a machine's credential alone
    /// is not enough to get certificates. The machine also needs a join token, or a
    /// [`KeyProof`](crate::KeyProof) that it took part in the rotation.
    #[must_use]
    pub fn has_rotated(&self) -> bool {
        self.retired.iter().any(|[_, peer_ca]| !peer_ca.is_empty())
    }

    /// Returns the CA bundle with which a client verifies the members. It has the full chains,
    /// because OpenSSL needs their roots.
    #[must_use]
    pub fn client_bundle(&self) -> String {
        bundle::update(
            "",
            &String::from_iter(self.trusted().map(|[client_ca, _]| &**client_ca)),
            "",
        )
    }

    /// Returns all retired CAs in PEM.
    #[must_use]
    pub fn retired_bundle(&self) -> String {
        self.retired.concat().concat()
    }

    /// Fails if the current client CA reuses the key of a retired CA, or was issued by one. Members
    /// would reject its certificates.
    pub fn check_not_retired(&self) -> Result<(), Error> {
        let retired = bundle::parse(&self.retired_bundle());
        for ca in bundle::parse(&self.current[0]) {
            if retired.iter().any(|old| old.public_key() == ca.public_key() || ca.is_signed_by(old))
            {
                let reason = "the new CA needs a new key, and no retired CA may be its issuer";
                return Err(Error(reason.to_owned()));
            }
        }
        Ok(())
    }

    /// Returns the fingerprint of the peer CA, which join tokens pin.
    pub fn fingerprint(&self) -> Result<String, Error> {
        CertificateAuthority::fingerprint(&self.machine_signers()[1])
    }

    /// Returns the fingerprints of all trusted and retired peer CAs.
    #[must_use]
    pub fn fingerprints(&self) -> Vec<String> {
        self.trusted()
            .chain(&self.retired)
            .flat_map(|[_, peer_ca]| CertificateAuthority::fingerprint(peer_ca))
            .collect()
    }

    /// Returns the fingerprints of the retired peer CAs.
    #[must_use]
    pub fn retired_fingerprints(&self) -> Vec<String> {
        self.retired.iter().flat_map(|[_, ca]| CertificateAuthority::fingerprint(ca)).collect()
    }

    /// Returns whether this is a later state of the same cluster as `other`. This check keeps an
    /// old snapshot, or a snapshot of another cluster, from changing a machine's CAs.
    #[must_use]
    pub fn is_successor_of(&self, other: &Self) -> bool {
        self.version > other.version
            && other
                .fingerprint()
                .is_ok_and(|fingerprint| self.fingerprints().contains(&fingerprint))
    }

    /// Returns whether the client CA that signs for machines, or one of its issuers, has expired.
    #[must_use]
    pub fn has_expired(&self) -> bool {
        bundle::parse(&self.machine_signers()[0])
            .iter()
            .any(|ca| ca.validity()[1] < SystemTime::now())
    }

    /// Returns whether the machine with this credential hash is barred from getting certificates.
    #[must_use]
    pub fn is_machine_removed(&self, machine_hash: &str) -> bool {
        self.removed_machines.contains(&serial_prefix(machine_hash))
    }

    fn next_version(&self, phase: RotationPhase) -> Self {
        Self { version: self.version + 1, phase, has_reissued: false, ..self.clone() }
    }
}
