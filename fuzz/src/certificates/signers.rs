//! The keys and algorithms that sign certificates.

use std::sync::LazyLock;

use tls::rustls::crypto::aws_lc_rs::sign::any_supported_type;
use tls::rustls::pki_types::pem::PemObject;
use tls::rustls::pki_types::{PrivateKeyDer, alg_id};
use tls::rustls::{SignatureScheme, sign};

use super::der::{SEQUENCE, element};

/// The number of Ed25519 signers. They come first in [`SIGNERS`], and are the fastest.
pub(super) const FAST_SIGNERS: usize = 3;

/// One signer for each combination of a key and a signature algorithm that it supports.
pub(super) static SIGNERS: LazyLock<Vec<Signer>> = LazyLock::new(|| {
    let mut signers = Vec::new();
    for key in PrivateKeyDer::pem_slice_iter(include_bytes!("keys.pem")) {
        let key = any_supported_type(&key.expect("the file is PEM")).expect("the key is valid");
        for (scheme, algorithm) in [
            (SignatureScheme::ED25519, alg_id::ED25519),
            (SignatureScheme::ECDSA_NISTP256_SHA256, alg_id::ECDSA_SHA256),
            (SignatureScheme::ECDSA_NISTP384_SHA384, alg_id::ECDSA_SHA384),
            (SignatureScheme::RSA_PKCS1_SHA256, alg_id::RSA_PKCS1_SHA256),
            (SignatureScheme::RSA_PSS_SHA256, alg_id::RSA_PSS_SHA256),
        ] {
            signers.extend(key.choose_scheme(&[scheme]).map(|private_key| Signer {
                algorithm: element(SEQUENCE, algorithm),
                public_key: key.public_key().expect("the provider knows it").to_vec(),
                private_key,
            }));
        }
    }
    signers
});

pub(super) struct Signer {
    pub(super) algorithm: Vec<u8>,
    pub(super) public_key: Vec<u8>,
    private_key: Box<dyn sign::Signer>,
}

impl Signer {
    pub(super) fn sign(&self, message: &[u8]) -> Vec<u8> {
        self.private_key.sign(message).expect("the key can sign")
    }
}
