//! Why a certificate cannot be parsed or verified. The messages are Go's, because etcd logs them.

/// Why a DER-encoded certificate is rejected as malformed. The rules are those of Go's parser.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CertificateSyntaxError {
    #[error("x509: malformed {0}")]
    Malformed(&'static str),
    #[error("x509: invalid {0}")]
    Invalid(&'static str),
    #[error("x509: trailing data")]
    TrailingData,
    #[error("x509: negative serial number")]
    NegativeSerialNumber,
    #[error("x509: inner and outer signature algorithm identifiers don't match")]
    AlgorithmMismatch,
    #[error("x509: RSA key missing NULL parameters")]
    MissingRsaParameters,
    #[error("x509: unsupported elliptic curve")]
    UnsupportedCurve,
    #[error("x509: certificate contains duplicate extension with OID {0:?}")]
    DuplicateExtension(String),
    #[error("x509: {0} incorrectly marked critical")]
    MarkedCritical(&'static str),
    #[error("x509: invalid RDNSequence: invalid attribute{0}")]
    InvalidAttribute(&'static str),
    #[error("x509: invalid RDNSequence: invalid attribute value: {0}")]
    InvalidAttributeValue(&'static str),
    #[error("x509: SAN {0} is malformed")]
    MalformedSan(&'static str),
    #[error("x509: cannot parse URI {0:?}: invalid domain")]
    InvalidSanUri(String),
    #[error("x509: cannot parse IP address of length {0}")]
    InvalidSanAddressLength(usize),
    #[error("x509: empty name constraints extension")]
    EmptyConstraints,
    #[error("x509: failed to parse {0} constraint")]
    InvalidConstraint(&'static str),
    #[error("x509: failed to parse URI constraint {0:?}: cannot be IP address")]
    UriConstraintIsAddress(String),
    #[error("x509: IP constraint contained value of length {0}")]
    IpConstraintLength(usize),
    #[error("x509: IP constraint contained invalid mask")]
    IpConstraintMask,
}

/// Why a certificate's signature is not accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum SignatureError {
    #[error("x509: invalid signature: parent certificate cannot sign this kind of certificate")]
    IssuerIsNotCa,
    #[error("x509: cannot verify signature: insecure algorithm {0}")]
    InsecureAlgorithm(&'static str),
    #[error("x509: cannot verify signature: algorithm unimplemented")]
    UnknownAlgorithm,
    #[error("x509: the signature does not fit the kind of the authority's key")]
    KeyTypeMismatch,
    #[error("crypto/rsa: verification error")]
    Rsa,
    #[error("x509: ECDSA verification failure")]
    Ecdsa,
    #[error("x509: Ed25519 verification failure")]
    Ed25519,
}

/// Why a chain with valid signatures is not accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ChainViolation {
    #[error("x509: no valid chains built: the certificate policies do not fit")]
    Policies,
    #[error("x509: certificate specifies an incompatible key usage")]
    KeyUsage,
    #[error(
        "x509: a root or intermediate certificate is not authorized to sign for this name: {0}"
    )]
    Name(#[from] NameViolation),
}

/// Why a SAN does not satisfy a CA's name constraints.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NameViolation {
    #[error("{kind} {name:?} is not permitted by any constraint")]
    NotPermitted { kind: &'static str, name: String },
    #[error("{kind} {name:?} is excluded by a constraint")]
    Excluded { kind: &'static str, name: String },
    #[error("x509: cannot parse dnsName {0:?}")]
    InvalidDnsName(String),
    #[error("cannot parse rfc822Name {0:?}")]
    InvalidMailbox(String),
    #[error("URI with empty host ({0:?}) cannot be matched against constraints")]
    UriWithoutHost(String),
    #[error("URI with IP ({0:?}) cannot be matched against constraints")]
    UriWithAddress(String),
    #[error("cannot parse URI host {0:?}")]
    InvalidUriHost(String),
}
