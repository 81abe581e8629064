//! Compares the certificate verifier with `crypto/x509` of the Go release that builds etcd 3.7.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use fastrand::Rng;
use fuzz::certificates::{Chain, NOW, chain};
use harness::installed;
use serde_json::{Value, json};

use crate::iterations;

/// A seed outside the default range, whose certificate has an extra element after its version.
const RARE_SEED: u64 = 3532;

#[test]
fn no_chain_is_accepted_that_go_rejects() {
    let mut go = Command::new(installed("bin/x509"));
    let mut go = go.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut requests = go.stdin.take().unwrap();
    let mut responses = BufReader::new(go.stdout.take().unwrap()).lines();
    let count = iterations("ETCDD_CHAINS", 3000);
    let mut accepted = 0;
    let [mut laxer, mut stricter] = [(); 2].map(|()| BTreeMap::<String, Vec<u64>>::new());
    for seed in (0..count - 1).chain([RARE_SEED]) {
        let chain = Chain::sign(&chain(&mut Rng::with_seed(seed)));
        requests.write_all(encode_request(&chain).as_bytes()).unwrap();
        let ours = chain.verify();
        let response: Value = serde_json::from_str(&responses.next().unwrap().unwrap()).unwrap();
        match (ours, response["error"].as_str()) {
            (Ok(name), None) => {
                assert_eq!(response["name"], name, "the users of seed {seed} differ");
                accepted += 1;
            }
            (Ok(_), Some(reason)) => laxer.entry(reason.to_owned()).or_default().push(seed),
            (Err(reason), None) => stricter.entry(reason).or_default().push(seed),
            (Err(_), Some(_)) => {}
        }
    }
    drop(requests);
    assert!(go.wait().unwrap().success());
    let [only_ours, only_go] =
        [&laxer, &stricter].map(|seeds| seeds.values().flatten().count() as u64);
    println!(
        "of {count} chains, both accept {accepted}, only etcdd {only_ours}, only Go {only_go}"
    );
    for (reason, seeds) in stricter {
        println!("only etcdd rejects {seeds:?}: {reason}");
    }
    assert!(laxer.is_empty(), "only Go rejects these seeds: {laxer:?}");
    assert!(accepted > count / 10, "too few chains are valid");
    // The `tls::x509` module lists the oddities that only Go accepts.
    assert!(only_go <= count / 200, "etcdd rejects too many valid chains");
}

fn encode_request(chain: &Chain) -> String {
    let encode = |all: &[Vec<u8>]| all.iter().map(|der| STANDARD.encode(der)).collect::<Vec<_>>();
    let sent = encode(&chain.presented);
    let trusted = encode(&chain.trusted);
    json!({ "host": chain.host, "sent": sent, "trusted": trusted, "now": NOW.as_secs() })
        .to_string()
}
