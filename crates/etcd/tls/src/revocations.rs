//! Revokes certificates at runtime, without a CRL file, and closes the connections that use them.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::parsed::ParsedCertificate;

/// A set of revocation rules, and the open connections to which they apply. Clones share both.
#[derive(Clone, Debug, Default)]
pub struct Revocations(Arc<Mutex<ConnectionTable>>);

/// Decides which clients a server rejects and disconnects. The default rejects none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RevocationRules {
    /// The revoked [serial numbers](ParsedCertificate::serial).
    pub serials: BTreeSet<String>,
    /// Serial numbers that start with one of these prefixes are also revoked.
    pub serial_prefixes: Vec<String>,
    /// Maps a common name to a cutoff time. Certificates with that name are revoked if they were
    /// issued at or before the cutoff.
    pub common_names: BTreeMap<String, SystemTime>,
    /// The CAs that backdate their certificates, each with the duration by which it does so. A
    /// certificate's issue time, which is compared with the cutoff in `common_names`, is its
    /// `not_before` plus this duration.
    pub backdating_cas: Vec<(ParsedCertificate, Duration)>,
    /// The serial number suffix that identifies a backdated certificate. It is needed because other
    /// tools can issue certificates from the same CAs without backdating them.
    pub backdated_suffix: String,
    /// The serial numbers that are exempt from the cutoffs in `common_names`.
    pub exempt_serials: BTreeSet<String>,
    /// Serial numbers that start with one of these prefixes are also exempt from `common_names`.
    pub exempt_prefixes: Vec<String>,
    /// The CAs that are no longer trusted. A chain is rejected if one of them has signed any of its
    /// certificates.
    pub retired_cas: Vec<ParsedCertificate>,
    /// The [public keys](ParsedCertificate::public_key) that are exempt from `retired_cas`, so that
    /// their connections stay open.
    pub spared_keys: BTreeSet<String>,
    /// Whether a client may omit its certificate. With `None`, the TLS settings decide.
    pub admits_anonymous: Option<bool>,
}

/// A connection whose reads and writes fail once the remote side's certificate is revoked.
#[derive(Debug)]
pub struct Revocable<S> {
    stream: S,
    registration: Registration,
}

#[derive(Debug, Default)]
struct ConnectionTable {
    rules: RevocationRules,
    /// The open connections, grouped by DER-encoded certificate chain, because many connections
    /// present the same chain.
    groups: BTreeMap<Arc<[u8]>, ConnectionGroup>,
    last_id: u64,
}

/// The open connections that presented the same certificate chain.
#[derive(Debug)]
struct ConnectionGroup {
    /// The ID of the group's first connection.
    id: u64,
    chain: Arc<[ParsedCertificate]>,
    signals: BTreeMap<u64, Arc<CloseSignal>>,
}

/// Marks one connection as revoked, and wakes its pending read.
#[derive(Debug)]
struct CloseSignal {
    is_set: AtomicBool,
    read_waker: AtomicWaker,
    opened_at: SystemTime,
}

/// A guard that removes a connection from the table when the connection is dropped.
#[derive(Debug)]
struct Registration {
    revocations: Revocations,
    group_key: Arc<[u8]>,
    id: u64,
    signal: Arc<CloseSignal>,
}

impl Revocations {
    /// Replaces the rules, and closes the connections that the new rules reject.
    pub fn set_rules(&self, rules: RevocationRules) {
        let mut table = self.0.lock();
        if table.rules == rules {
            return;
        }
        for (_, group) in table.groups.extract_if(.., |_, group| rules.rejects(&group.chain)) {
            group.signals.values().for_each(|signal| signal.set());
        }
        table.rules = rules;
    }

    /// Wraps a connection so that it fails once the certificate chain is revoked. The leaf is
    /// first.
    pub fn guard<S>(&self, stream: S, presented: &[CertificateDer<'_>]) -> Revocable<S> {
        let encoded: Arc<[u8]> = presented.iter().flat_map(|der| der.iter().copied()).collect();
        let chain =
            Vec::from_iter(presented.iter().flat_map(|der| ParsedCertificate::from_der(der)));
        let is_set = false.into();
        let read_waker = AtomicWaker::new();
        let opened_at = SystemTime::now();
        let signal = Arc::new(CloseSignal { is_set, read_waker, opened_at });
        let mut table = self.0.lock();
        // The rules may have changed during the handshake.
        if table.rules.rejects(&chain) {
            signal.set();
        }
        table.last_id += 1;
        let id = table.last_id;
        let entry = table.groups.entry(encoded);
        let group_key = Arc::clone(entry.key());
        let connections =
            entry.or_insert(ConnectionGroup { id, chain: chain.into(), signals: BTreeMap::new() });
        connections.signals.insert(id, Arc::clone(&signal));
        let registration = Registration { revocations: self.clone(), group_key, id, signal };
        Revocable { stream, registration }
    }

    /// Returns the client certificates of the open connections.
    #[must_use]
    pub fn connected(&self) -> Vec<ParsedCertificate> {
        self.0.lock().groups.values().filter_map(|group| group.chain.first().cloned()).collect()
    }

    /// Returns the client certificates of the open connections that were established before `time`.
    /// `None` stands for clients without a certificate.
    #[must_use]
    pub fn connected_before(&self, time: SystemTime) -> Vec<Option<ParsedCertificate>> {
        let table = self.0.lock();
        let has_earlier_connection =
            |group: &&ConnectionGroup| group.signals.values().any(|signal| signal.opened_at < time);
        table
            .groups
            .values()
            .filter(has_earlier_connection)
            .map(|group| group.chain.first().cloned())
            .collect()
    }

    /// Returns the certificate chains of the open connections, each with an ID that is never
    /// reused. No chain is empty.
    pub(crate) fn open_chains(&self) -> Vec<(u64, Arc<[ParsedCertificate]>)> {
        let table = self.0.lock();
        let certified = table.groups.values().filter(|group| !group.chain.is_empty());
        certified.map(|group| (group.id, Arc::clone(&group.chain))).collect()
    }

    /// Closes the connections that presented this chain.
    pub(crate) fn close(&self, chain: &[ParsedCertificate]) {
        let key = Vec::from_iter(chain.iter().flat_map(ParsedCertificate::der).copied());
        if let Some(group) = self.0.lock().groups.remove(&key[..]) {
            group.signals.values().for_each(|signal| signal.set());
        }
    }

    /// Returns whether the connections of this certificate stay open without its CA.
    pub(crate) fn spares(&self, leaf: &ParsedCertificate) -> bool {
        self.0.lock().rules.spared_keys.contains(&leaf.public_key())
    }

    pub(crate) fn rejects(&self, presented: &[CertificateDer<'_>]) -> bool {
        let chain =
            Vec::from_iter(presented.iter().flat_map(|der| ParsedCertificate::from_der(der)));
        self.0.lock().rules.rejects(&chain)
    }

    pub(crate) fn is_serial_revoked(&self, serial: &str) -> bool {
        self.0.lock().rules.revokes_serial(serial)
    }

    pub(crate) fn admits_anonymous(&self) -> bool {
        self.0.lock().rules.admits_anonymous == Some(true)
    }
}

impl RevocationRules {
    fn revokes_serial(&self, serial: &str) -> bool {
        self.serials.contains(serial)
            || self.serial_prefixes.iter().any(|prefix| serial.starts_with(prefix))
    }

    fn revokes_common_name(&self, leaf: &ParsedCertificate) -> bool {
        let Some(cutoff) = self.common_names.get(&leaf.names().common_name) else { return false };
        let serial = leaf.serial();
        let backdating_ca = (self.backdating_cas.iter())
            .find(|(ca, _)| serial.ends_with(&self.backdated_suffix) && leaf.is_signed_by(ca));
        *cutoff
            >= leaf.validity()[0]
                + backdating_ca.map_or(Duration::ZERO, |(_, backdating)| *backdating)
            && !self.exempt_serials.contains(&serial)
            && !self.exempt_prefixes.iter().any(|prefix| serial.starts_with(prefix))
    }

    fn rejects(&self, chain: &[ParsedCertificate]) -> bool {
        let Some(leaf) = chain.first() else { return self.admits_anonymous == Some(false) };
        let is_retired = self
            .retired_cas
            .iter()
            .any(|ca| chain.iter().any(|certificate| certificate.is_signed_by(ca)));
        self.revokes_serial(&leaf.serial())
            || self.revokes_common_name(leaf)
            || is_retired && !self.spared_keys.contains(&leaf.public_key())
    }
}

impl CloseSignal {
    fn set(&self) {
        self.is_set.store(true, Ordering::Release);
        self.read_waker.wake();
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let groups = &mut self.revocations.0.lock().groups;
        let Some(group) = groups.get_mut(&self.group_key) else { return };
        group.signals.remove(&self.id);
        if group.signals.is_empty() {
            groups.remove(&self.group_key);
        }
    }
}

impl<S> Revocable<S> {
    /// Waits until the certificate is revoked. This is for a connection that is not a byte stream,
    /// and so is not read through this wrapper.
    pub async fn revoked(&self) {
        let signal = &self.registration.signal;
        poll_fn(|context| {
            signal.read_waker.register(context.waker());
            if signal.is_set.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

impl<S: Unpin> Revocable<S> {
    fn stream_unless_revoked(self: Pin<&mut Self>) -> io::Result<Pin<&mut S>> {
        if self.registration.signal.is_set.load(Ordering::Acquire) {
            return Err(io::Error::other("the other side's certificate is revoked"));
        }
        Ok(Pin::new(&mut self.get_mut().stream))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.registration.signal.read_waker.register(context.waker());
        self.stream_unless_revoked()?.poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream_unless_revoked()?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream_unless_revoked()?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream_unless_revoked()?.poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream_unless_revoked()?.poll_shutdown(context)
    }
}
