//! Formats QUIC connection errors for the log.

use quinn::{ConnectionError, TransportErrorCode};
use tls::Refused;
use tls::rustls::{AlertDescription, Error};

/// The QUIC error codes that encode TLS alerts. The low byte is the alert (RFC 9001, 4.8).
const ALERTS: std::ops::Range<u64> = 0x100..0x200;

/// Describes why a connection ended, using the other side's reason if it sent one.
pub(crate) fn describe_error(error: &ConnectionError) -> String {
    match error {
        ConnectionError::ConnectionClosed(close) => match alert(close.error_code) {
            Some(alert) => tls::describe_error(&Error::AlertReceived(alert)),
            None if close.reason.is_empty() => error.to_string(),
            None => String::from_utf8_lossy(&close.reason).into_owned(),
        },
        error => error.to_string(),
    }
}

/// Describes why a handshake failed. If this side rejected the peer's certificate, describes
/// `certificate_error` instead of the less specific `error`.
pub(crate) fn describe_handshake_error(
    error: &ConnectionError,
    certificate_error: Option<&Refused>,
) -> String {
    certificate_error.map_or_else(|| describe_error(error), Refused::with_subject)
}

fn alert(code: TransportErrorCode) -> Option<AlertDescription> {
    let code = u64::from(code);
    let alert = u8::try_from(code % ALERTS.start).ok().filter(|_| ALERTS.contains(&code));
    alert.map(AlertDescription::from)
}

#[cfg(test)]
mod tests {
    use quinn::{ConnectionClose, ConnectionError, TransportErrorCode};

    use super::describe_error;

    #[test]
    fn tls_alerts_from_the_peer_use_gos_error_messages() {
        let closed = |error_code, reason: &'static str| {
            let reason = reason.into();
            describe_error(&ConnectionError::ConnectionClosed(ConnectionClose {
                error_code,
                frame_type: None,
                reason,
            }))
        };
        let reason = "invalid peer certificate: BadEncoding";
        let text = closed(TransportErrorCode::crypto(42), reason);
        assert_eq!(text, "remote error: tls: bad certificate");
        assert_eq!(closed(TransportErrorCode::NO_ERROR, "good bye"), "good bye");
    }
}
