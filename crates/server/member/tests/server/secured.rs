//! Members that use TLS for clients and peers.

use std::fs;
use std::path::PathBuf;

use harness::{member_tls_flags, own_host};
use server::{Config, Error, Member};
use tempfile::TempDir;
use tls::authority::{Authority, Subject};
use tls::{Connector, Settings};

use crate::seat::{Seat, add_voter, get, listing, names, put, start, start_all, stop, stop_all};

/// The protocol of clients and peers.
const PROTOCOLS: [&[u8]; 1] = [b"h2"];

/// The certificate files of the members and a client. All of them trust the same authorities.
struct World {
    files: TempDir,
}

impl World {
    fn new() -> Self {
        Self { files: TempDir::new().expect("there is room for a folder") }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.files.path().join(name)
    }

    /// Replaces the trusted authorities.
    fn trust(&self, authorities: &[&Authority]) {
        let text: String = authorities.iter().map(|authority| authority.certificate()).collect();
        fs::write(self.path("ca.pem"), text).expect("there is room");
    }

    /// Replaces all certificates by ones from this authority.
    fn certify(&self, authority: &Authority, seats: &[Seat]) {
        authority.certify(Subject::here("client")).write(self.files.path(), "client");
        for seat in seats {
            let subject =
                Subject { hosts: &["127.0.0.1", &own_host()], ..Subject::here(&seat.name) };
            authority.certify(subject).write(self.files.path(), &seat.name);
        }
    }

    fn client(&self) -> Connector {
        let pair =
            tls::Pair { certificate: self.path("client.pem"), key: self.path("client-key.pem") };
        let trusted = Some(self.path("ca.pem"));
        Connector::new(&Settings { own: Some(pair), trusted, ..Settings::default() }, &PROTOCOLS)
    }

    fn config(&self, seat: &Seat, cluster: &str, more: &[&str]) -> Config {
        let tls = member_tls_flags(self.files.path(), &seat.name);
        let mut flags: Vec<&str> = tls.iter().map(String::as_str).collect();
        // With this check, members could only be changed after all had been connected for a while.
        flags.push("--strict-reconfig-check=false");
        flags.extend(more);
        seat.config(cluster, &flags)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_and_their_authority_are_replaced_while_members_run() {
    let world = World::new();
    let seats = ["a", "b", "c"].map(|name| Seat::secured(name, world.client()));
    let cluster = listing(&seats);
    let (former, next) = (Authority::new("the former"), Authority::new("the next"));
    world.trust(&[&former]);
    world.certify(&former, &seats);
    let starting = seats.iter().map(|seat| start(world.config(seat, &cluster, &[])));
    let mut members = futures_util::future::join_all(starting).await;
    put(&seats[0], "k", "1").await;
    for seat in &seats {
        assert_eq!(get(seat, "k").await.as_deref(), Some(&b"1"[..]));
    }

    world.trust(&[&former, &next]);
    world.certify(&next, &seats);
    world.trust(&[&next]);
    // The restarted member trusts only the new authority. The others show it their new
    // certificates.
    let third = members.pop().expect("there are three");
    stop(third).await;
    put(&seats[0], "k", "2").await;
    members.push(start(world.config(&seats[2], &cluster, &[])).await);
    for seat in &seats {
        assert_eq!(get(seat, "k").await.as_deref(), Some(&b"2"[..]));
    }
    stop_all(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_joins_over_tls() {
    let world = World::new();
    let seats = ["a", "b"].map(|name| Seat::secured(name, world.client()));
    let authority = Authority::new("an authority");
    world.trust(&[&authority]);
    world.certify(&authority, &seats);
    let [first, second] = &seats;
    let one = start(world.config(first, &first.listing(), &[])).await;
    add_voter(first, &second.peer_url).await.expect("it is added");
    let both = format!("{},{}", first.listing(), second.listing());
    let two = start(world.config(second, &both, &["--initial-cluster-state=existing"])).await;
    put(second, "k", "v").await;
    assert_eq!(get(first, "k").await.as_deref(), Some(&b"v"[..]));
    stop(two).await;
    drop(one);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_make_certificates_for_themselves() {
    let trusting = Settings { trusts_any_server: true, ..Settings::default() };
    let trusting = || Connector::new(&trusting, &PROTOCOLS);
    let mut seats = ["a", "b", "c"].map(|name| Seat::secured(name, trusting()));
    let members = start_all(&seats, &["--auto-tls", "--peer-auto-tls"]).await;
    put(&seats[0], "k", "v").await;
    for seat in &seats {
        assert_eq!(get(seat, "k").await.as_deref(), Some(&b"v"[..]));
        for kind in ["client", "peer"] {
            let mut made = names(&seat.folder.path().join("data/fixtures").join(kind));
            made.sort();
            assert_eq!(made, ["cert.pem", "key.pem"]);
        }
    }
    // A client can trust the certificate that the member has made.
    let trusted = Some(seats[0].folder.path().join("data/fixtures/client/cert.pem"));
    let knowing = Connector::new(&Settings { trusted, ..Settings::default() }, &PROTOCOLS);
    seats[0].connector = Some(knowing);
    assert_eq!(get(&seats[0], "k").await.as_deref(), Some(&b"v"[..]));
    stop_all(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn files_that_cannot_be_used_keep_a_member_from_starting() {
    let world = World::new();
    let seat = Seat::secured("a", world.client());
    let refused = Member::start(world.config(&seat, &seat.listing(), &[])).await;
    let refused = refused.err().expect("the files are missing");
    let path = world.path("a.pem").display().to_string();
    assert_eq!(refused.to_string(), format!("open {path}: no such file or directory"));
    assert!(matches!(refused, Error::Tls(_)), "{refused:?}");
    assert_eq!(names(seat.folder.path()), [""; 0]);
}
