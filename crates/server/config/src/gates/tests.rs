//! Tests for parsing and merging feature gates.

use super::FeatureGates;

fn gates(texts: &[&str]) -> FeatureGates {
    let parsed = texts.iter().map(|text| FeatureGates::parse(text).expect("the gates are valid"));
    parsed.fold(FeatureGates::default(), FeatureGates::merge)
}

#[test]
fn alpha_gates_are_off_and_beta_gates_are_on() {
    let gates = gates(&["", ",,"]);
    assert!(!gates.is_on("LeaseCheckpoint"));
    assert!(gates.is_on("TxnModeWriteWithSharedBuffer"));
}

#[test]
fn the_last_value_of_a_gate_wins() {
    assert!(gates(&["LeaseCheckpoint=true"]).is_on("LeaseCheckpoint"));
    assert!(gates(&[" LeaseCheckpoint = T ,AllBeta=1"]).is_on("LeaseCheckpoint"));
    assert!(!gates(&["LeaseCheckpoint=true,LeaseCheckpoint=false"]).is_on("LeaseCheckpoint"));
    let both = gates(&["LeaseCheckpoint=true", "LeaseCheckpointPersist=true"]);
    assert!(both.is_on("LeaseCheckpoint") && both.is_on("LeaseCheckpointPersist"));
}

#[test]
fn an_individual_gate_overrides_all_alpha() {
    for texts in [
        &["AllAlpha=true,LeaseCheckpoint=false"][..],
        &["LeaseCheckpoint=false", "AllAlpha=true"],
        &["AllAlpha=true", "LeaseCheckpoint=false"],
    ] {
        let gates = gates(texts);
        assert!(!gates.is_on("LeaseCheckpoint"), "{texts:?}");
        assert!(gates.is_on("LeaseCheckpointPersist"), "{texts:?}");
    }
}

#[test]
fn invalid_gates_produce_etcds_error_messages() {
    for (text, message) in [
        ("LeaseCheckpoint", "missing bool value for LeaseCheckpoint"),
        ("LeaseCheckpoint=true, x", "missing bool value for x"),
        (
            "LeaseCheckpoint=yes",
            "invalid value of LeaseCheckpoint=yes, err: strconv.ParseBool: parsing \"yes\": \
             invalid syntax",
        ),
        ("leaseCheckpoint=true", "unrecognized feature gate: leaseCheckpoint"),
        ("=true", "unrecognized feature gate: "),
    ] {
        assert_eq!(FeatureGates::parse(text).unwrap_err().to_string(), message);
    }
}
