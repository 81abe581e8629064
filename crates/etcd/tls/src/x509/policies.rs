//! Certificate policies. An authority may require that all certificates of a chain have a policy in
//! common (RFC 5280, section 6.1, as updated by RFC 9618).
//!
//! Go builds a graph of policies. etcd accepts every policy, so it is enough to know which policies
//! the next certificate may have.

use std::collections::BTreeSet;

use super::Certificate;
use super::error::CertificateSyntaxError::{self, Invalid};
use super::reader::{OBJECT_IDENTIFIER, Reader, SEQUENCE, context, small};

/// 2.5.29.32.0, which stands for every policy.
const ANY_POLICY: &[u8] = &[0x55, 0x1d, 32, 0];

/// The extensions of a certificate that concern policies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Policies {
    ids: BTreeSet<Vec<u8>>,
    /// Pairs of equivalent policies: one of the issuer and one of the subject.
    mappings: Vec<(Vec<u8>, Vec<u8>)>,
    /// After how many further certificates a common policy is required.
    required_after: Option<u64>,
    /// After how many further certificates mappings are ignored.
    unmapped_after: Option<u64>,
    /// After how many further certificates [`ANY_POLICY`] is ignored.
    named_after: Option<u64>,
}

impl Policies {
    pub(super) fn read_policies(&mut self, value: &[u8]) -> Result<(), CertificateSyntaxError> {
        const BAD: CertificateSyntaxError = Invalid("certificate policies");
        let mut policies = Reader::new(value).inside(SEQUENCE).ok_or(BAD)?;
        while !policies.is_empty() {
            let mut policy = policies.inside(SEQUENCE).ok_or(BAD)?;
            let id = policy.long_identifier().ok_or(BAD)?;
            if !self.ids.insert(id.to_vec()) {
                return Err(BAD);
            }
        }
        Ok(())
    }

    pub(super) fn read_mappings(&mut self, value: &[u8]) -> Result<(), CertificateSyntaxError> {
        const BAD: CertificateSyntaxError = Invalid("policy mappings extension");
        let mut mappings = Reader::new(value).inside(SEQUENCE).ok_or(BAD)?;
        while !mappings.is_empty() {
            let mut mapping = mappings.inside(SEQUENCE).ok_or(BAD)?;
            let mut id = || mapping.content(OBJECT_IDENTIFIER).map(<[u8]>::to_vec);
            self.mappings.push((id().ok_or(BAD)?, id().ok_or(BAD)?));
        }
        Ok(())
    }

    pub(super) fn read_constraints(&mut self, value: &[u8]) -> Result<(), CertificateSyntaxError> {
        const BAD: CertificateSyntaxError = Invalid("policy constraints extension");
        let mut fields = Reader::new(value).inside(SEQUENCE).ok_or(BAD)?;
        for (tag, after) in
            [(context(0), &mut self.required_after), (context(1), &mut self.unmapped_after)]
        {
            if fields.has(tag) {
                *after = Some(fields.content(tag).and_then(small).ok_or(BAD)?);
            }
        }
        Ok(())
    }

    pub(super) fn read_inhibition(&mut self, value: &[u8]) -> Result<(), CertificateSyntaxError> {
        let after = Reader::new(value).small_integer();
        self.named_after = Some(after.ok_or(Invalid("inhibit any policy extension"))?);
        Ok(())
    }
}

/// The policies that the next certificate may have.
struct Expected {
    ids: BTreeSet<Vec<u8>>,
    /// Whether the next certificate may have every policy.
    any: bool,
}

/// Whether the policies of a chain are valid. The chain ends with the trusted authority.
pub(super) fn are_valid(chain: &[&Certificate]) -> bool {
    let below = &chain[..chain.len() - 1];
    let never = below.len() as u64 + 1;
    let [mut required_after, mut unmapped_after, mut named_after] = [never; 3];
    // `None` from the first certificate without policies on.
    let mut expected = Some(Expected { ids: BTreeSet::new(), any: true });
    for (position, certificate) in below.iter().enumerate().rev() {
        let Certificate { issuer, subject, extensions, .. } = *certificate;
        let policies = &extensions.policies;
        let is_last = position == 0;
        let is_self_issued = issuer.der == subject.der;
        let takes_any = named_after > 0 || (!is_last && is_self_issued);
        expected = expected.filter(|_| !policies.ids.is_empty());
        if let Some(expected) = &mut expected {
            expected.narrow(policies, takes_any);
            if !is_last && !expected.map(policies, unmapped_after > 0) {
                return false;
            }
        }
        if is_last {
            break;
        }
        for (after, said) in [
            (&mut required_after, policies.required_after),
            (&mut unmapped_after, policies.unmapped_after),
            (&mut named_after, policies.named_after),
        ] {
            // RFC 5280 does not count self-issued certificates, with which an authority replaces
            // its own key.
            *after = after.saturating_sub(u64::from(!is_self_issued));
            *after = said.map_or(*after, |said| said.min(*after));
        }
    }
    let last = below.first().and_then(|last| last.extensions.policies.required_after);
    // The last certificate counts too, and it may itself require a policy (RFC 5280, 6.1.5).
    let is_required = required_after <= 1 || last == Some(0);
    let is_agreed = expected.is_some_and(|expected| expected.any || !expected.ids.is_empty());
    !is_required || is_agreed || below.is_empty()
}

impl Expected {
    /// Keeps only the policies that the certificate has too.
    fn narrow(&mut self, policies: &Policies, takes_any: bool) {
        let takes_any = takes_any && policies.ids.contains(ANY_POLICY);
        let mut ids = policies.ids.clone();
        ids.remove(ANY_POLICY);
        ids.retain(|id| self.any || self.ids.contains(id));
        if takes_any {
            ids.append(&mut self.ids);
        }
        self.ids = ids;
        self.any &= takes_any;
    }

    /// Replaces policies of the issuer by the equivalent ones of the subject. Returns `false` if
    /// the mappings are invalid.
    fn map(&mut self, policies: &Policies, is_mapped: bool) -> bool {
        let mappings = &policies.mappings;
        let is_any =
            |(issuer, subject): &(Vec<u8>, Vec<u8>)| issuer == ANY_POLICY || subject == ANY_POLICY;
        // RFC 5280, 6.1.4 (a), forbids mappings of the policy that stands for all others.
        if is_mapped && mappings.iter().any(is_any) {
            return false;
        }
        let counts = |issuer: &[u8]| is_mapped && (self.any || self.ids.contains(issuer));
        let next = mappings.iter().filter(|(issuer, _)| counts(issuer));
        let next: Vec<_> = next.map(|(_, subject)| subject.clone()).collect();
        self.ids.retain(|id| !mappings.iter().any(|(issuer, _)| issuer == id));
        self.ids.extend(next);
        true
    }
}
