//! Translates `rustls` handshake errors into the messages of Go's `crypto/tls`, because operators
//! search their logs for those.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, PeerIncompatible};

use crate::{Names, Refused};

/// Why a handshake failed.
#[derive(Debug)]
pub(crate) struct HandshakeFailure {
    pub(crate) reason: String,
    /// The names in the rejected certificate, if there is one.
    pub(crate) names: Option<Names>,
    /// Whether the remote side closed the connection before the handshake finished, as a TCP health
    /// check does.
    pub(crate) was_closed_early: bool,
}

impl From<Refused> for HandshakeFailure {
    fn from(Refused { why, names }: Refused) -> Self {
        Self { reason: why, names: Some(names), was_closed_early: false }
    }
}

impl HandshakeFailure {
    pub(crate) fn new(reason: String) -> Self {
        Self { reason, names: None, was_closed_early: false }
    }

    /// Converts the I/O error of a failed handshake. For a certificate error, the reason comes from
    /// `refused`, which is the rejection that the certificate verifier recorded.
    pub(crate) fn from_io_error(error: &io::Error, refused: Option<&Refused>) -> Self {
        match (error.get_ref().and_then(|error| error.downcast_ref::<Error>()), refused) {
            (Some(Error::InvalidCertificate(_)), Some(refused)) => refused.clone().into(),
            (Some(error), _) => Self::new(describe_error(error)),
            (None, _) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Self { was_closed_early: true, ..Self::new("EOF".to_owned()) }
            }
            (None, _) => Self::new(error.to_string()),
        }
    }
}

/// Returns the error message for a `rustls` error, using Go's wording if Go has an equivalent
/// error.
#[must_use]
pub fn describe_error(error: &Error) -> String {
    match error {
        Error::AlertReceived(alert) => format!("remote error: tls: {}", alert_message(*alert)),
        Error::InconsistentKeys(_) => "tls: private key does not match public key".to_owned(),
        Error::InvalidCertificate(CertificateError::BadSignature) => {
            "tls: invalid signature by the certificate".to_owned()
        }
        // `Handshake::refused` has the detailed reason.
        Error::InvalidCertificate(_) => "tls: failed to verify certificate".to_owned(),
        Error::InvalidMessage(
            InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
        ) => "tls: first record does not look like a TLS handshake".to_owned(),
        Error::NoCertificatesPresented => "tls: client didn't provide a certificate".to_owned(),
        Error::NoApplicationProtocol => {
            "tls: client requested unsupported application protocols".to_owned()
        }
        Error::PeerIncompatible(
            PeerIncompatible::NoCipherSuitesInCommon | PeerIncompatible::NoKxGroupsInCommon,
        ) => "tls: no cipher suite supported by both client and server".to_owned(),
        Error::PeerIncompatible(
            PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::Tls13RequiredForQuic,
        ) => "tls: client offered only unsupported versions".to_owned(),
        Error::PeerIncompatible(PeerIncompatible::NoSignatureSchemesInCommon) => {
            "tls: peer doesn't support any of the certificate's signature algorithms".to_owned()
        }
        Error::PeerIncompatible(_) | Error::PeerMisbehaved(_) | Error::InvalidMessage(_) => {
            format!("tls: {}", split_camel_case(&error.to_string()))
        }
        other => format!("tls: {other}"),
    }
}

/// Turns identifiers such as `MissingKeyShare` into lower-case words.
fn split_camel_case(text: &str) -> String {
    let mut words = String::with_capacity(text.len() + 8);
    let mut previous = ' ';
    for letter in text.chars() {
        if letter.is_uppercase() && previous.is_lowercase() {
            words.push(' ');
        }
        words.extend(letter.to_lowercase());
        previous = letter;
    }
    words
}

fn alert_message(alert: AlertDescription) -> String {
    let text = match alert {
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::BadRecordMac => "bad record MAC",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateRequired => "certificate required",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::CloseNotify => "close notify",
        AlertDescription::DecodeError => "error decoding message",
        AlertDescription::DecryptError => "error decrypting message",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::IllegalParameter => "illegal parameter",
        AlertDescription::InsufficientSecurity => "insufficient security level",
        AlertDescription::InternalError => "internal error",
        AlertDescription::MissingExtension => "missing extension",
        AlertDescription::NoApplicationProtocol => "no application protocol",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::RecordOverflow => "record overflow",
        AlertDescription::UnexpectedMessage => "unexpected message",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::UnrecognisedName => "unrecognized name",
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::UnsupportedExtension => "unsupported extension",
        AlertDescription::UserCanceled => "user canceled",
        other => return format!("alert({})", u8::from(other)),
    };
    text.to_owned()
}

#[cfg(test)]
mod tests {
    use std::io;

    use rustls::{
        AlertDescription, CertificateError, Error, InvalidMessage, PeerIncompatible, PeerMisbehaved,
    };

    use super::{HandshakeFailure, describe_error};
    use crate::{Names, Refused};

    #[test]
    fn error_messages_match_go() {
        for (error, expected) in [
            (Error::NoCertificatesPresented, "tls: client didn't provide a certificate"),
            (CertificateError::BadSignature.into(), "tls: invalid signature by the certificate"),
            (
                Error::AlertReceived(AlertDescription::BadCertificate),
                "remote error: tls: bad certificate",
            ),
            (
                Error::InvalidMessage(InvalidMessage::InvalidContentType),
                "tls: first record does not look like a TLS handshake",
            ),
            (
                PeerIncompatible::NoSignatureSchemesInCommon.into(),
                "tls: peer doesn't support any of the certificate's signature algorithms",
            ),
            (PeerMisbehaved::MissingKeyShare.into(), "tls: peer misbehaved: missing key share"),
        ] {
            assert_eq!(describe_error(&error), expected);
        }
    }

    #[test]
    fn a_certificate_error_reports_the_recorded_rejection_reason() {
        let names = Names { subject: "CN=client".to_owned(), ..Names::default() };
        let refused = Refused { why: "because".to_owned(), names: names.clone() };
        assert_eq!(refused.with_subject(), "because (the certificate's subject: CN=client)");
        let failure = |error: Error| {
            HandshakeFailure::from_io_error(&io::Error::other(error), Some(&refused))
        };
        let certificate_failure = failure(CertificateError::BadEncoding.into());
        assert_eq!(
            (certificate_failure.reason.as_str(), certificate_failure.names),
            ("because", Some(names))
        );
        let other = failure(Error::AlertReceived(AlertDescription::UnknownCA));
        assert_eq!(other.reason, "remote error: tls: unknown certificate authority");
    }

    #[test]
    fn only_an_unexpected_eof_counts_as_a_close_during_the_handshake() {
        assert!(
            HandshakeFailure::from_io_error(&io::ErrorKind::UnexpectedEof.into(), None)
                .was_closed_early
        );
        assert!(
            !HandshakeFailure::from_io_error(&io::ErrorKind::ConnectionReset.into(), None)
                .was_closed_early
        );
    }
}
