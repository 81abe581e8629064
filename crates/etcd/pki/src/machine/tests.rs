use std::time::Duration;

use tempfile::TempDir;

use super::*;
use crate::ca::CertificateAuthority;
use crate::ca_state::CaState;
use crate::keyring::SigningCas;
use crate::token::{hash, serial_of, serial_prefix};

const DAY: Duration = Duration::from_secs(24 * 3_600);

fn profile() -> CertificateProfile {
    CertificateProfile {
        life: 90 * DAY,
        sans: ["a.example".into()].into(),
        has_unique_serials: true,
    }
}

fn new_keyring() -> Keyring {
    SigningCas::generate(None).unwrap().into()
}

/// Creates the machine directory of a voter, with new CAs, their keys and fresh certificates.
fn voter() -> (TempDir, MachineDir) {
    let dir = TempDir::new().unwrap();
    let machine = MachineDir(dir.path().into());
    let [secret, name, peer_url] = ["s", "a", "https://a.example:1"].map(String::from);
    machine.set_credential(Some(&MachineCredential { secret, name, peer_url })).unwrap();
    machine.renew(&new_keyring(), &profile()).unwrap();
    (dir, machine)
}

#[test]
fn certificates_are_renewed_when_old_not_yet_valid_or_without_a_san() {
    let (_dir, machine) = voter();
    let now = SystemTime::now();
    let mut profile = profile();
    assert_eq!(machine.renewal_reason(&profile, now + 44 * DAY), None);
    assert!(machine.renewal_reason(&profile, now + 46 * DAY).unwrap().contains("half"));
    assert!(machine.renewal_reason(&profile, now - 50 * DAY).unwrap().contains("not valid yet"));
    profile.sans.extend(["*.b.example", "2001:db8::1", "localhost"].map(String::from));
    assert!(machine.renewal_reason(&profile, now).unwrap().contains("SANs"));
    machine.renew(&machine.keyring().unwrap(), &profile).unwrap();
    assert_eq!(machine.renewal_reason(&profile, now), None);
}

#[test]
fn renewed_serial_numbers_differ_but_keep_the_machine_prefix() {
    let (_dir, machine) = voter();
    let serials = [false, true, true].map(|has_unique_serials| {
        let profile = CertificateProfile { has_unique_serials, ..profile() };
        machine.renew(&machine.keyring().unwrap(), &profile).unwrap();
        machine.certificate(MachineDir::ROOT).unwrap().serial()
    });
    assert_eq!(serials[0], serial_of(&hash("s")));
    assert!(serials.iter().all(|it| it.starts_with(&serial_prefix(&hash("s"))) && it.len() <= 40));
    assert_eq!(BTreeSet::from(serials).len(), 3);
}

#[test]
fn a_rotation_drops_the_old_cas_and_keys_and_keeps_an_added_ca() {
    let (_dir, machine) = voter();
    let next = new_keyring();
    let old = machine.keyring().unwrap();
    let added = CertificateAuthority::generate("added").unwrap().certificate;
    machine
        .set("ca.crt", Some(&(added.clone() + &machine.read_or_empty("ca.crt").unwrap())))
        .unwrap();
    machine.renew(&machine.keyring().unwrap(), &profile()).unwrap();

    let trusting = old.state.start_rotation(next.state.current.clone());
    assert!(
        machine.advance_ca_state(&trusting).unwrap() && !machine.keyring().unwrap().is_complete()
    );
    machine.add_keys(&next).unwrap();
    assert_eq!(machine.renewal_reason(&profile(), SystemTime::now()), None);
    machine.advance_ca_state(&trusting.start_reissuing()).unwrap();
    assert!(machine.renewal_reason(&profile(), SystemTime::now()).unwrap().contains("another CA"));
    machine.advance_ca_state(&trusting.start_reissuing().finish_rotation(BTreeSet::new())).unwrap();

    assert!(
        !machine.advance_ca_state(&trusting).unwrap() && machine.renew(&old, &profile()).is_err()
    );
    assert!(!machine.advance_ca_state(&CaState { version: 9, ..new_keyring().state }).unwrap());
    assert_eq!(machine.read_or_empty("ca.crt").unwrap(), next.state.current[0].clone() + &added);
    assert_eq!(machine.keyring().unwrap().keys, next.keys);
}

#[test]
fn a_new_ca_must_not_chain_to_the_ca_that_it_replaces() {
    let keyring = new_keyring();
    let mut next = CertificateAuthority::generate("next").unwrap();
    let mut state = keyring.clone().with_client_ca(next.clone()).unwrap().state;
    next.certificate += &keyring.state.current[0];
    state.current[0] = next.certificate;
    assert!(state.check_not_retired().unwrap_err().to_string().contains("retired"));
}

#[test]
fn derived_files_are_regenerated_and_a_damaged_one_is_kept() {
    let (_dir, machine) = voter();
    assert_eq!(machine.regenerate().unwrap(), [""; 0]);
    for name in ["ca.crt", "peer-ca.crt", "ca.json"] {
        let intact = machine.read_or_empty(name).unwrap();
        for damage in [None, Some(""), Some(&intact[..intact.len() / 2])] {
            machine.set(name, damage).unwrap();
            assert_eq!(machine.regenerate().unwrap(), [name]);
            assert_eq!(machine.read_or_empty(name).unwrap(), intact);
        }
    }
    assert!(machine.read_or_empty("ca.crt.damaged").unwrap().starts_with("-----BEGIN"));
    machine
        .set("peer.pem", Some(&bundle::first(&machine.read_or_empty("peer.pem").unwrap())))
        .unwrap();
    assert_eq!(machine.renewal_reason(&profile(), SystemTime::now()), Some("one is damaged"));
}

#[test]
fn a_key_proof_needs_the_right_credential_key_and_ca() {
    let (_dir, machine) = voter();
    let own = machine.credential().unwrap();
    let state = machine.ca_state().unwrap();
    let proofs = machine.proofs(&own);
    let other = MachineCredential { secret: "t".into(), ..own.clone() };
    assert!(proofs.len() == 2 && proofs.iter().all(|it| it.is_valid(&own, &state)));
    assert!(!proofs[0].is_valid(&own, &new_keyring().state));
    assert!(!machine.proofs(&other)[0].is_valid(&other, &state));
    let [mut forged, signed] = [0, 1].map(|index| serde_json::to_value(&proofs[index]).unwrap());
    forged["signature"] = signed["signature"].clone();
    assert!(!serde_json::from_value::<KeyProof>(forged).unwrap().is_valid(&own, &state));
}

#[test]
fn backups_omit_the_keys_of_an_uncommitted_rotation() {
    let (_dir, machine) = voter();
    let before = machine.keyring().unwrap().keys;
    machine.add_keys(&new_keyring()).unwrap();
    assert_eq!(machine.keyring().unwrap().without_pending_keys().keys, before);
}
