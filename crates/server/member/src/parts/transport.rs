//! The peer transports that `--peer-transport` can choose.
//!
//! A transport that listens on its own sockets, such as QUIC, also carries plain HTTP requests
//! between members. It does so through *tunnels*: byte streams that stand in for TCP connections.

use std::io;
use std::net::{IpAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;

use ::transport::{Sink, Transport};
use axum::Router;
use datadir::{Choices, PartKind};
pub use links::Options as TransportOptions;
pub use listen::{IncomingTunnels, Tunnel};
use tls::Revocations;
use tokio::runtime::Handle as Runtime;
use urls::{Scheme, Url};

const KIND: PartKind = PartKind {
    flag: "peer-transport",
    noun: "transport",
    features: &[("grpc", "transport-grpc"), ("quic", "transport-quic")],
};

/// A factory for one peer transport.
pub trait TransportPart: Send + Sync {
    /// Starts a transport that has no peers yet. It passes received frames to `sink`.
    ///
    /// # Errors
    ///
    /// Returns an error if the transport cannot listen on its own sockets. The member then fails to
    /// start.
    fn start(&self, site: TransportSite, sink: Arc<dyn Sink>) -> io::Result<Carrier>;

    /// Returns the supported peer URL schemes. The default suits HTTP-based transports that do not
    /// support Unix sockets.
    fn schemes(&self) -> &'static [Scheme] {
        &[Scheme::Http, Scheme::Https]
    }

    /// Returns whether the transport encrypts all connections, regardless of their URLs. If so, a
    /// member without certificates generates a self-signed one.
    fn always_encrypts(&self) -> bool {
        self.schemes().iter().any(|scheme| scheme.always_encrypts())
    }

    /// Returns whether the transport supports etcd's peer protocol, like
    /// [`Transport::speaks_etcd`]. A member needs that protocol to run in a mixed cluster, which
    /// has both etcd and etcdd members.
    fn speaks_etcd(&self) -> bool {
        false
    }

    /// Checks whether the transport supports the TLS settings.
    ///
    /// # Errors
    ///
    /// Returns an error if it does not. The message gives the reason, and names the flag.
    fn check(&self, tls: &tls::Settings) -> Result<(), String> {
        match self.schemes().iter().find(|scheme| scheme.always_encrypts()) {
            Some(scheme) if !tls.protocol.has_13() => Err(format!(
                "{scheme}:// peer URLs need TLS 1.3, but --tls-max-version excludes it"
            )),
            _ => Ok(()),
        }
    }

    /// Opens a tunnel for an HTTP/1 request to the member at `url`, which has one of this
    /// transport's own schemes. A transport that cannot choose its source address ignores
    /// `local_address`.
    fn open_tunnel<'a>(
        &'a self,
        _local_address: Option<IpAddr>,
        url: &'a Url,
        _tls: &'a tls::Settings,
    ) -> OpeningTunnel<'a> {
        let scheme = url.scheme();
        let why = format!("{url}: this transport cannot connect to URLs with the scheme {scheme}");
        Box::pin(async move { Err(io::Error::other(why)) })
    }
}

/// The future that [`TransportPart::open_tunnel`] returns.
pub type OpeningTunnel<'a> = Pin<Box<dyn Future<Output = io::Result<Box<dyn Tunnel>>> + Send + 'a>>;

/// The arguments of [`TransportPart::start`]: the settings and resources that a transport needs.
#[derive(Debug)]
pub struct TransportSite {
    /// The identity of this member, and the limits and timeouts for its peers.
    pub options: TransportOptions,
    /// The bound sockets for this member's UDP-based peer URLs.
    pub sockets: Vec<UdpSocket>,
    /// The TLS settings for peer connections. They apply if a URL has a TLS scheme, or if the
    /// transport listens on its own sockets. The certificate files have just been checked.
    pub tls: tls::Settings,
    /// The revoked certificates. The transport must not stay connected to a peer that presents one.
    pub revocations: Option<Revocations>,
    /// The runtime for the transport's I/O tasks. It has a single thread for all peer traffic, so
    /// long-running work must run elsewhere.
    pub runtime: Runtime,
}

/// The result of [`TransportPart::start`]: a running transport, with the routes and connections
/// that the member must serve for it.
pub struct Carrier {
    /// The transport.
    pub transport: Arc<dyn Transport>,
    /// The transport's routes, which are added to the peer port. Empty if the transport listens on
    /// its own sockets.
    pub routes: Router,
    /// Inbound tunnels that carry HTTP requests, if the transport listens on its own sockets.
    pub tunnels: Option<IncomingTunnels>,
}

/// Returns the name of the built-in transport for a URL scheme, even if it is not compiled in.
pub(super) fn builtin_for(scheme: Scheme) -> Option<&'static str> {
    match scheme {
        Scheme::Http | Scheme::Https | Scheme::Unix | Scheme::Unixs => Some("grpc"),
        Scheme::Quic => Some("quic"),
    }
}

pub(super) fn compiled_in() -> Choices<dyn TransportPart> {
    Choices::of(
        KIND,
        [
            #[cfg(feature = "transport-grpc")]
            ("grpc", Arc::new(grpc::GrpcPart)),
            #[cfg(feature = "transport-quic")]
            ("quic", Arc::new(quic::QuicPart)),
        ],
    )
}

#[cfg(feature = "transport-grpc")]
mod grpc {
    use transport_grpc::Grpc;

    use super::{Arc, Carrier, Router, Scheme, Sink, Transport, TransportPart, TransportSite, io};

    pub(super) struct GrpcPart;

    impl TransportPart for GrpcPart {
        fn start(&self, site: TransportSite, sink: Arc<dyn Sink>) -> io::Result<Carrier> {
            let TransportSite { options, tls, revocations, runtime, .. } = site;
            let mut router = Router::new();
            let start_grpc = |sink| -> Arc<dyn Transport> {
                let options = options.clone();
                let runtime = runtime.clone();
                let grpc =
                    Grpc::with_revocations(options, &tls, runtime, sink, revocations.as_ref());
                router = grpc.router();
                Arc::new(grpc)
            };
            #[cfg(feature = "transport-etcd")]
            let transport = {
                let options = options.clone();
                let runtime = runtime.clone();
                let mixed =
                    transport_etcd::MixedTransport::new(options, &tls, runtime, sink, start_grpc);
                router = router.merge(mixed.router());
                Arc::new(mixed)
            };
            #[cfg(not(feature = "transport-etcd"))]
            let transport = { start_grpc }(sink);
            Ok(Carrier { transport, routes: router, tunnels: None })
        }

        fn schemes(&self) -> &'static [Scheme] {
            &[Scheme::Http, Scheme::Https, Scheme::Unix, Scheme::Unixs]
        }

        fn speaks_etcd(&self) -> bool {
            cfg!(feature = "transport-etcd")
        }
    }
}

#[cfg(feature = "transport-quic")]
mod quic {
    use futures_util::stream;
    use transport_quic::Quic;

    use super::{
        Arc, Carrier, IpAddr, OpeningTunnel, Router, Scheme, Sink, TransportPart, TransportSite,
        Tunnel, Url, io,
    };

    pub(super) struct QuicPart;

    impl TransportPart for QuicPart {
        fn start(&self, site: TransportSite, sink: Arc<dyn Sink>) -> io::Result<Carrier> {
            let TransportSite { options, sockets, tls, runtime, .. } = site;
            let (quic, incoming) = Quic::new(options, &tls, sockets, runtime, sink)?;
            let tunnels = stream::unfold(incoming, |mut incoming| async {
                let tunnel: Box<dyn Tunnel> = Box::new(incoming.recv().await?);
                Some((tunnel, incoming))
            });
            let tunnels = Some(Box::pin(tunnels) as _);
            Ok(Carrier { transport: Arc::new(quic), routes: Router::new(), tunnels })
        }

        fn schemes(&self) -> &'static [Scheme] {
            &[Scheme::Quic]
        }

        fn open_tunnel<'a>(
            &'a self,
            local_address: Option<IpAddr>,
            url: &'a Url,
            tls: &'a tls::Settings,
        ) -> OpeningTunnel<'a> {
            Box::pin(async move {
                let host = url.host();
                let port = url.port();
                let tunnel = transport_quic::open_tunnel(local_address, tls, host, port).await?;
                Ok(Box::new(tunnel) as Box<dyn Tunnel>)
            })
        }
    }
}
