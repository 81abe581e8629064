//! Key proofs, with which a machine shows that it took part in the last CA rotation.
//!
//! A machine identifies itself with a secret credential. The credential never changes, so a copy of
//! an old disk has it too. But only a machine that was present during the rotation has the private
//! key of a certificate from the new CAs.

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rcgen::SigningKey;
use serde::{Deserialize, Serialize};

use crate::bundle;
use crate::ca::{P256_POINT_BYTES, PrivateKey};
use crate::ca_state::CaState;
use crate::keyring::MachineCredential;
use crate::token::{hash, serial_prefix};

/// A machine's certificate, and a signature made with its private key. The certificate may have
/// expired.
#[derive(Deserialize, Serialize)]
pub struct KeyProof {
    certificate: String,
    signature: String,
}

impl KeyProof {
    /// Creates a proof from the certificate and key in a PEM text. Returns `None` if either is
    /// missing.
    pub(crate) fn new(pem: &str, machine: &MachineCredential) -> Option<Self> {
        let certificate = bundle::parse(pem).into_iter().next()?;
        let signature = PrivateKey::for_certificate(&certificate, pem)?
            .0
            .sign(&signed_message(machine))
            .ok()?;
        Some(Self {
            certificate: bundle::encode([&certificate]),
            signature: base16ct::lower::encode_string(&signature),
        })
    }

    /// Returns whether a trusted CA issued the certificate to this machine, and the sender has its
    /// private key.
    #[must_use]
    pub fn is_valid(&self, machine: &MachineCredential, state: &CaState) -> bool {
        let Some(certificate) = bundle::parse(&self.certificate).pop() else { return false };
        let mut cas =
            state.trusted().flatten().flat_map(|chain| bundle::parse(&bundle::first(chain)));
        let key = base16ct::mixed::decode_vec(certificate.public_key()).unwrap_or_default();
        // The elliptic curve point is at the end of the encoded public key.
        let point = &key[key.len().saturating_sub(P256_POINT_BYTES)..];
        let signature = base16ct::mixed::decode_vec(&self.signature).unwrap_or_default();
        certificate.serial().starts_with(&serial_prefix(&hash(&machine.secret)))
            && cas.any(|ca| certificate.is_signed_by(&ca))
            && UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, point)
                .verify(&signed_message(machine), &signature)
                .is_ok()
    }
}

/// Returns the message that a proof signs. Its prefix ensures that no signature from a TLS
/// handshake can pass as a proof.
fn signed_message(machine: &MachineCredential) -> Vec<u8> {
    format!("etcdd machine {}", machine.secret).into_bytes()
}
