//! Which CAs a cluster trusts, and which of them sign.
//!
//! | phase | trusted | signs for users | signs for machines |
//! |---|---|---|---|
//! | `Idle` | current | current | current |
//! | `Trusting` | both | next | current |
//! | `Reissuing` | both | next | next |
//!
//! Users move first, because a client gets the new CA together with its new certificate. So each
//! client is updated once, and knows the new CA before any server presents it.

use std::collections::BTreeSet;
use std::mem;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use crate::bundle;
use crate::ca::CertificateAuthority;
use crate::error::Error;
use crate::token::serial_prefix;

/// How many retired pairs are remembered. They must fit into the registry.
const RETIRED_MAX: usize = 16;

/// The chains of the client CA and of the peer CA, in PEM.
pub type CaPair = [String; 2];

/// The public part of a cluster's CAs. The registry has it from the first rotation on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct CaState {
    /// Each step of a rotation raises this by one.
    pub version: u64,
    /// How far a rotation has come.
    pub phase: RotationPhase,
    /// The CAs that a rotation replaces.
    pub current: CaPair,
    /// The CAs that replace them, during a rotation.
    pub next: Option<CaPair>,
    /// The CAs that are no longer trusted, without their issuers.
    pub retired: Vec<CaPair>,
    /// The members' own public keys whose peer connections were open when their CA was retired.
    /// Closing those would lose requests.
    pub spared_keys: BTreeSet<String>,
    /// The [serial prefixes](serial_prefix) of the machines that were removed before the last step.
    /// This outlives a restore of an older registry.
    pub removed_machines: BTreeSet<String>,
    /// The backup recipients whose private keys have leaked. No CA key is encrypted to them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub leaked_recipients: BTreeSet<String>,
    /// Whether a machine was removed during the last rotation, and so may have its new keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_lost_machine: bool,
    /// Whether machines may have certificates from the new CAs, although that step was undone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_reissued: bool,
}

/// The steps of a CA rotation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RotationPhase {
    /// There is no rotation.
    #[default]
    Idle,
    /// Users get certificates from the new CA.
    Trusting,
    /// Machines do, too.
    Reissuing,
}

impl CaState {
    /// The state after the start of a rotation.
    #[must_use]
    pub fn trusting(&self, next: CaPair) -> Self {
        Self { next: Some(next), ..self.next_version(RotationPhase::Trusting) }
    }

    /// The state in which machines move to the new CAs.
    #[must_use]
    pub fn reissuing(&self) -> Self {
        self.next_version(RotationPhase::Reissuing)
    }

    /// The state in which machines return to the old CAs. Both stay trusted.
    #[must_use]
    pub fn reverted(&self) -> Self {
        Self { has_reissued: true, ..self.next_version(RotationPhase::Trusting) }
    }

    /// The state without the old CAs, or without the new ones if machines do not use them yet.
    #[must_use]
    pub fn concluded(&self, spared_keys: BTreeSet<String>) -> Self {
        let mut state = Self { spared_keys, ..self.next_version(RotationPhase::Idle) };
        if let Some(mut dropped) = state.next.take() {
            if self.phase == RotationPhase::Reissuing {
                mem::swap(&mut dropped, &mut state.current);
            }
            state.retired.push(dropped.map(|chain| bundle::first(&chain)));
        }
        state.retired.drain(..state.retired.len().saturating_sub(RETIRED_MAX));
        state
    }

    /// The CAs that sign for machines.
    #[must_use]
    pub fn for_machines(&self) -> &CaPair {
        if self.phase == RotationPhase::Reissuing { self.newest() } else { &self.current }
    }

    /// The CAs that remain after a rotation.
    #[must_use]
    pub fn newest(&self) -> &CaPair {
        self.next.as_ref().unwrap_or(&self.current)
    }

    /// The CAs that members accept.
    pub fn trusted(&self) -> impl Iterator<Item = &CaPair> {
        [&self.current].into_iter().chain(&self.next)
    }

    /// Whether a rotation has retired a peer CA. Besides its credential, a machine then needs a
    /// [`KeyProof`](crate::KeyProof) or a token.
    #[must_use]
    pub fn has_rotated(&self) -> bool {
        self.retired.iter().any(|[_, peers]| !peers.is_empty())
    }

    /// What a client needs to verify the members. OpenSSL needs the root of each chain.
    #[must_use]
    pub fn client_bundle(&self) -> String {
        bundle::update("", &String::from_iter(self.trusted().map(|[it, _]| &**it)), "")
    }

    /// All retired CAs in PEM.
    #[must_use]
    pub fn retired_bundle(&self) -> String {
        self.retired.concat().concat()
    }

    /// Fails if members would refuse the certificates of the current client CA.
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

    /// The fingerprint that join tokens name.
    pub fn fingerprint(&self) -> Result<String, Error> {
        CertificateAuthority::fingerprint(&self.for_machines()[1])
    }

    /// The fingerprints of all peer CAs that this cluster has or had.
    #[must_use]
    pub fn fingerprints(&self) -> Vec<String> {
        self.trusted()
            .chain(&self.retired)
            .flat_map(|[_, it]| CertificateAuthority::fingerprint(it))
            .collect()
    }

    /// Whether this is a later state of the same cluster. Neither an old snapshot nor a foreign
    /// one may change a machine's CAs.
    #[must_use]
    pub fn is_successor_of(&self, other: &Self) -> bool {
        self.version > other.version
            && other.fingerprint().is_ok_and(|it| self.fingerprints().contains(&it))
    }

    /// Whether the client CA of the machines, or one of its issuers, has expired.
    #[must_use]
    pub fn has_expired(&self) -> bool {
        bundle::parse(&self.for_machines()[0]).iter().any(|ca| ca.validity()[1] < SystemTime::now())
    }

    /// Whether the machine with this hash must not get certificates from these CAs.
    #[must_use]
    pub fn excludes(&self, machine_hash: &str) -> bool {
        self.removed_machines.contains(&serial_prefix(machine_hash))
    }

    fn next_version(&self, phase: RotationPhase) -> Self {
        Self { version: self.version + 1, phase, has_reissued: false, ..self.clone() }
    }
}
