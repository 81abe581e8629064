//! Validates X.509 certificate policies. A CA may require that all certificates in a chain have a
//! policy in common (RFC 5280, section 6.1, as updated by RFC 9618).
//!
//! Go builds a full policy graph. etcd accepts any policy, so it is enough to track the set of
//! policies that the next certificate may have.

use std::collections::BTreeSet;

use super::Certificate;
use super::error::CertificateSyntaxError::{self, Invalid};
use super::reader::{DerReader, OBJECT_IDENTIFIER, SEQUENCE, context_tag, parse_small_integer};

/// The OID of `anyPolicy` (2.5.29.32.0), which matches every policy.
const ANY_POLICY: &[u8] = &[0x55, 0x1d, 32, 0];

/// The policy-related extensions of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PolicyExtensions {
    ids: BTreeSet<Vec<u8>>,
    /// Pairs of equivalent policies: the issuer's policy, and the subject's.
    mappings: Vec<(Vec<u8>, Vec<u8>)>,
    /// The number of subsequent certificates in the chain after which a common policy is required.
    require_explicit_policy: Option<u64>,
    /// The number of subsequent certificates after which policy mappings are ignored.
    inhibit_policy_mapping: Option<u64>,
    /// The number of subsequent certificates after which [`ANY_POLICY`] is ignored.
    inhibit_any_policy: Option<u64>,
}

impl PolicyExtensions {
    pub(super) fn read_policies(&mut self, value: &[u8]) -> Result<(), CertificateSyntaxError> {
        const INVALID: CertificateSyntaxError = Invalid("certificate policies");
        let mut policies = DerReader::new(value).read_nested(SEQUENCE).ok_or(INVALID)?;
        while !policies.is_empty() {
            let mut policy = policies.read_nested(SEQUENCE).ok_or(INVALID)?;
            let id = policy.read_large_oid().ok_or(INVALID)?;
            if !self.ids.insert(id.to_vec()) {
                return Err(INVALID);
            }
        }
        Ok(())
    }

    pub(super) fn read_mappings(&mut self, value: &[u8]) -> Result<(), CertificateSyntaxError> {
        const INVALID: CertificateSyntaxError = Invalid("policy mappings extension");
        let mut mappings = DerReader::new(value).read_nested(SEQUENCE).ok_or(INVALID)?;
        while !mappings.is_empty() {
            let mut mapping = mappings.read_nested(SEQUENCE).ok_or(INVALID)?;
            let mut id = || mapping.read_content(OBJECT_IDENTIFIER).map(<[u8]>::to_vec);
            self.mappings.push((id().ok_or(INVALID)?, id().ok_or(INVALID)?));
        }
        Ok(())
    }

    pub(super) fn read_constraints(&mut self, value: &[u8]) -> Result<(), CertificateSyntaxError> {
        const INVALID: CertificateSyntaxError = Invalid("policy constraints extension");
        let mut fields = DerReader::new(value).read_nested(SEQUENCE).ok_or(INVALID)?;
        for (tag, skip_certs) in [
            (context_tag(0), &mut self.require_explicit_policy),
            (context_tag(1), &mut self.inhibit_policy_mapping),
        ] {
            if fields.peek_tag(tag) {
                *skip_certs =
                    Some(fields.read_content(tag).and_then(parse_small_integer).ok_or(INVALID)?);
            }
        }
        Ok(())
    }

    pub(super) fn read_inhibit_any_policy(
        &mut self,
        value: &[u8],
    ) -> Result<(), CertificateSyntaxError> {
        let skip_certs = DerReader::new(value).read_small_integer();
        self.inhibit_any_policy = Some(skip_certs.ok_or(Invalid("inhibit any policy extension"))?);
        Ok(())
    }
}

/// The policies that the next certificate in the chain may have.
struct ExpectedPolicies {
    ids: BTreeSet<Vec<u8>>,
    /// Whether every policy is acceptable.
    allows_any: bool,
}

/// Returns whether a chain's policies are valid. `chain` runs from the leaf to the trusted root,
/// and is processed in reverse.
pub(super) fn are_valid(chain: &[&Certificate]) -> bool {
    let below_root = &chain[..chain.len() - 1];
    let unlimited = below_root.len() as u64 + 1;
    // These count down the certificates that remain until each restriction takes effect.
    let [mut require_explicit_policy, mut inhibit_policy_mapping, mut inhibit_any_policy] =
        [unlimited; 3];
    // Becomes `None` at the first certificate without policies, and stays `None`.
    let mut expected = Some(ExpectedPolicies { ids: BTreeSet::new(), allows_any: true });
    for (position, certificate) in below_root.iter().enumerate().rev() {
        let Certificate { issuer, subject, extensions, .. } = *certificate;
        let policies = &extensions.policies;
        let is_leaf = position == 0;
        let is_self_issued = issuer.der == subject.der;
        let honors_any_policy = inhibit_any_policy > 0 || (!is_leaf && is_self_issued);
        expected = expected.filter(|_| !policies.ids.is_empty());
        if let Some(expected) = &mut expected {
            expected.intersect(policies, honors_any_policy);
            if !is_leaf && !expected.apply_mappings(policies, inhibit_policy_mapping > 0) {
                return false;
            }
        }
        if is_leaf {
            break;
        }
        for (counter, declared) in [
            (&mut require_explicit_policy, policies.require_explicit_policy),
            (&mut inhibit_policy_mapping, policies.inhibit_policy_mapping),
            (&mut inhibit_any_policy, policies.inhibit_any_policy),
        ] {
            // RFC 5280 does not count self-issued certificates, which a CA uses to roll over its
            // own key.
            *counter = counter.saturating_sub(u64::from(!is_self_issued));
            *counter = declared.map_or(*counter, |declared| declared.min(*counter));
        }
    }
    let leaf = below_root.first().and_then(|leaf| leaf.extensions.policies.require_explicit_policy);
    // The leaf also counts towards the limit, and may itself require a policy (RFC 5280, 6.1.5).
    let is_required = require_explicit_policy <= 1 || leaf == Some(0);
    let has_common_policy =
        expected.is_some_and(|expected| expected.allows_any || !expected.ids.is_empty());
    !is_required || has_common_policy || below_root.is_empty()
}

impl ExpectedPolicies {
    /// Keeps only the policies that the certificate also has.
    fn intersect(&mut self, policies: &PolicyExtensions, honors_any_policy: bool) {
        let honors_any_policy = honors_any_policy && policies.ids.contains(ANY_POLICY);
        let mut ids = policies.ids.clone();
        ids.remove(ANY_POLICY);
        ids.retain(|id| self.allows_any || self.ids.contains(id));
        if honors_any_policy {
            ids.append(&mut self.ids);
        }
        self.ids = ids;
        self.allows_any &= honors_any_policy;
    }

    /// Replaces the issuer's policies with the subject's equivalents. Returns `false` if the
    /// mappings are invalid.
    fn apply_mappings(&mut self, policies: &PolicyExtensions, is_mapping_allowed: bool) -> bool {
        let mappings = &policies.mappings;
        let is_any =
            |(issuer, subject): &(Vec<u8>, Vec<u8>)| issuer == ANY_POLICY || subject == ANY_POLICY;
        // RFC 5280, 6.1.4 (a), forbids mappings from or to `anyPolicy`.
        if is_mapping_allowed && mappings.iter().any(is_any) {
            return false;
        }
        let is_applicable =
            |issuer: &[u8]| is_mapping_allowed && (self.allows_any || self.ids.contains(issuer));
        let mapped = mappings.iter().filter(|(issuer, _)| is_applicable(issuer));
        let mapped: Vec<_> = mapped.map(|(_, subject)| subject.clone()).collect();
        self.ids.retain(|id| !mappings.iter().any(|(issuer, _)| issuer == id));
        self.ids.extend(mapped);
        true
    }
}
