//! A cluster's CAs with their private keys, and the certificates that they issue to machines.
//!
//! A machine gets three certificates: one for serving clients, one for peer connections, and one
//! for the `root` user. Arrays of three hold them, or their keys, in that order.
//!
//! A cluster has two CAs, the client CA and the peer CA, and arrays of two use that order. During a
//! CA rotation, the cluster trusts both the old pair and the new pair.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use urls::Url;

use crate::bundle;
use crate::ca::{CertificateAuthority, CertificateSpec, CertificateUsage, PrivateKey};
use crate::ca_state::{CaPair, CaState};
use crate::error::Error;
use crate::token::{hash, new_secret, serial_of, serial_prefix};

/// The SANs that every machine gets, unless the CA's name constraints forbid them.
pub(crate) const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The prefix of a generated client CA's name.
const CLIENT_CA_NAME: &str = "etcdd clients";

/// The CAs of a cluster with their private keys. Only the machines of voting members store the
/// keys.
#[derive(Clone, Deserialize, Serialize)]
pub struct Keyring {
    /// The CA certificates and the rotation state.
    pub state: CaState,
    /// The keys of the client CAs and of the peer CAs, as two PEM bundles.
    pub(crate) keys: [String; 2],
}

/// The parameters of a machine's certificates, other than its name and address.
#[derive(Clone)]
pub struct CertificateProfile {
    /// The lifetime of the certificates.
    pub life: Duration,
    /// Additional SANs for the server certificate, in canonical form.
    pub sans: BTreeSet<String>,
    /// Whether each renewal gets a new serial number. Release 0.1.3 cannot revoke such
    /// certificates.
    pub has_unique_serials: bool,
}

/// The long-lived credential with which a machine gets certificates, for as long as it belongs to
/// the cluster.
#[derive(Clone, Deserialize, Serialize)]
pub struct MachineCredential {
    /// A random secret. The cluster stores only its hash.
    pub secret: String,
    /// The name of the machine's member.
    pub name: String,
    /// The peer URL of the machine's member.
    pub peer_url: String,
}

/// A client CA and a peer CA, with their keys.
#[derive(Clone, Deserialize, Serialize)]
pub struct SigningCas {
    /// Signs client certificates, and the server certificates of the client URLs.
    pub clients: CertificateAuthority,
    /// Signs only peer certificates, so that a client can never pass as a peer.
    pub peers: CertificateAuthority,
}

/// Newly generated private keys for a machine's server, peer and `root` certificates.
pub struct MachineKeys(pub(crate) [PrivateKey; 3]);

/// The public halves of [`MachineKeys`].
#[derive(Deserialize, Serialize)]
pub struct MachinePublicKeys([Vec<u8>; 3]);

/// The certificates issued to a machine, with the CA certificates and, for a voter, the CA keys.
/// All are in PEM.
#[derive(Deserialize, Serialize)]
pub struct IssuedCertificates {
    pub(crate) certificates: [String; 3],
    authorities: [String; 2],
    pub(crate) keys: Option<[String; 2]>,
    /// The rotation state. It is `None` if release 0.1.3 issued the certificates.
    state: Option<CaState>,
}

impl MachineKeys {
    /// Generates the three keys.
    pub fn generate() -> Result<Self, Error> {
        Ok(Self([PrivateKey::generate()?, PrivateKey::generate()?, PrivateKey::generate()?]))
    }

    /// Returns the public keys, for the CAs to sign.
    #[must_use]
    pub fn public(&self) -> MachinePublicKeys {
        MachinePublicKeys(self.0.each_ref().map(PrivateKey::public))
    }
}

impl MachineCredential {
    /// Returns the host of the peer URL.
    pub fn host(&self) -> Result<String, Error> {
        let url = self.peer_url.parse::<Url>().map_err(|error| Error(error.to_string()))?;
        Ok(url.host().to_owned())
    }
}

impl SigningCas {
    /// Generates a peer CA, and also a client CA unless `clients` provides one.
    pub fn generate(clients: Option<CertificateAuthority>) -> Result<Self, Error> {
        let clients = clients.map_or_else(|| CertificateAuthority::generate(CLIENT_CA_NAME), Ok)?;
        Ok(Self { clients, peers: CertificateAuthority::generate("etcdd peers")? })
    }
}

impl From<SigningCas> for Keyring {
    fn from(SigningCas { clients, peers }: SigningCas) -> Self {
        // Extract each CA's own chain. In a backup written by release 0.1.3, `certificate` is the
        // whole `ca.crt` file, which can contain unrelated CAs.
        let chain = |ca: &CertificateAuthority| {
            CertificateAuthority::import(&ca.certificate, &ca.key)
                .map_or_else(|_| ca.certificate.clone(), |imported| imported.certificate)
        };
        let state = CaState { current: [&clients, &peers].map(chain), ..CaState::default() };
        Self { state, keys: [clients.key, peers.key] }
    }
}

impl Keyring {
    /// Returns the CAs in `pair` with their keys. Fails if the keyring lacks one of the keys.
    pub fn signers(&self, pair: &CaPair) -> Result<SigningCas, Error> {
        let signer = |index: usize| {
            let certificate = bundle::parse(&pair[index]).into_iter().next();
            let matches = |key: &String| {
                certificate
                    .as_ref()
                    .is_some_and(|it| PrivateKey::for_certificate(it, key).is_some())
            };
            let key = bundle::keys(&self.keys[index]).into_iter().find(matches);
            let key = key.ok_or_else(|| Error("this machine lacks the key of a CA".to_owned()))?;
            Ok::<_, Error>(CertificateAuthority { certificate: pair[index].clone(), key })
        };
        Ok(SigningCas { clients: signer(0)?, peers: signer(1)? })
    }

    /// Replaces the client CA immediately, without a rotation. This ends any rotation in progress.
    pub fn with_client_ca(self, clients: CertificateAuthority) -> Result<Self, Error> {
        let peers = self.signers(self.state.machine_signers())?.peers;
        let mut replaced = Self::from(SigningCas { clients, peers });
        if self.state.retired_bundle().contains(&bundle::first(&replaced.state.current[0])) {
            return Err(Error("a rotation has retired this CA; omit --authority-cert".to_owned()));
        }
        let old_ca = bundle::first(&self.state.current[0]);
        let current = replaced.state.current;
        let phase = replaced.state.phase;
        replaced.state = CaState { current, phase, next: None, lost: Vec::new(), ..self.state };
        // Do not retire the old CA if the new one only extends its validity with the same key.
        if bundle::parse(&old_ca)
            .iter()
            .all(|ca| PrivateKey::for_certificate(ca, &replaced.keys[0]).is_none())
        {
            replaced.state.retired.push([old_ca, String::new()]);
        }
        replaced.state.check_not_retired().map(|()| replaced)
    }

    /// Drops the keys of CAs that are not trusted yet, because their rotation has not been
    /// committed.
    #[must_use]
    pub fn without_pending_keys(self) -> Self {
        let signers = Vec::from_iter(self.state.trusted().flat_map(|pair| self.signers(pair)));
        let clients = signers.iter().map(|signer| &*signer.clients.key).collect();
        Self { keys: [clients, signers.iter().map(|signer| &*signer.peers.key).collect()], ..self }
    }

    /// Returns whether the keyring has a key for each trusted CA, except the lost ones.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.state
            .trusted()
            .all(|pair| self.state.lost.contains(pair) || self.signers(pair).is_ok())
    }

    /// Signs the certificates of a machine. The result includes the CA keys.
    pub fn issue(
        &self,
        machine: &MachineCredential,
        MachinePublicKeys([server, peer, root]): &MachinePublicKeys,
        profile: &CertificateProfile,
    ) -> Result<IssuedCertificates, Error> {
        let SigningCas { clients, peers } = self.signers(self.state.machine_signers())?;
        let [peer_serial, root_serial] = [(); 2].map(|()| match profile.has_unique_serials {
            true => format!("{}{:.16}", serial_prefix(&hash(&machine.secret)), new_secret()),
            false => serial_of(&hash(&machine.secret)),
        });
        let host = machine.host()?;
        let name = &machine.name;
        let lifetime = profile.life;
        let hosts = &[&[&*host], &LOOPBACK[..]].concat();
        let peer_spec = CertificateSpec {
            name,
            hosts,
            usage: CertificateUsage::Peer,
            serial: &peer_serial,
            lifetime,
        };
        let root_spec = CertificateSpec {
            name: "root",
            hosts: &[],
            usage: CertificateUsage::Client,
            serial: &root_serial,
            lifetime,
        };
        let sign_server = |optional_sans: &[&str]| {
            let hosts =
                profile.sans.iter().map(String::as_str).chain(optional_sans.iter().copied());
            let hosts = &Vec::from_iter([&*host].into_iter().chain(hosts.filter(|it| *it != host)));
            // Always use a new serial number. Browsers reject a certificate whose serial number
            // they have already seen with another key.
            let serial = &serial_of(&new_secret());
            clients.sign(
                CertificateSpec { name, hosts, usage: CertificateUsage::Server, serial, lifetime },
                server,
            )
        };
        Ok(IssuedCertificates {
            certificates: [
                // Retry without the loopback SANs, which a CA's name constraints may forbid.
                sign_server(&LOOPBACK).or_else(|_| sign_server(&[]))?,
                peers.sign(peer_spec, peer)?,
                clients.sign(root_spec, root)?,
            ],
            authorities: [&clients, &peers].map(|ca| bundle::first(&ca.certificate)),
            keys: Some(self.keys.clone()),
            state: Some(self.state.clone()),
        })
    }

    /// Checks that the current CAs can issue certificates to this machine. During a rotation, also
    /// checks the new CAs if the keyring has their keys.
    pub fn check_can_issue(
        &self,
        machine: &MachineCredential,
        profile: &CertificateProfile,
    ) -> Result<(), Error> {
        let keys = MachineKeys::generate()?.public();
        let after_reissue = Self { state: self.state.start_reissuing(), keys: self.keys.clone() };
        if after_reissue.is_complete() {
            after_reissue.issue(machine, &keys, profile)?;
        }
        self.issue(machine, &keys, profile).map(drop)
    }
}

impl IssuedCertificates {
    /// Removes the CA keys, for a machine that is not a voter.
    #[must_use]
    pub fn without_keys(self) -> Self {
        Self { keys: None, ..self }
    }

    /// Returns the CA state. If the issuer sent none, returns that of a cluster that has never
    /// rotated its CAs.
    pub(crate) fn state(&self) -> CaState {
        let initial = || CaState { current: self.authorities.clone(), ..CaState::default() };
        self.state.clone().unwrap_or_else(initial)
    }
}

/// Returns whether the client CA with this chain was provided by the operator, instead of being
/// generated.
#[must_use]
pub fn is_external_ca(chain: &str) -> bool {
    bundle::parse(chain)
        .first()
        .is_some_and(|ca| !ca.names().common_name.starts_with(CLIENT_CA_NAME))
}
