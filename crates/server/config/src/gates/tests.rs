use super::Gates;

fn gates(texts: &[&str]) -> Gates {
    let each = texts.iter().map(|text| Gates::parse(text).expect("it is a list of gates"));
    each.fold(Gates::default(), Gates::and)
}

#[test]
fn alpha_gates_are_off_and_beta_gates_are_on() {
    let gates = gates(&["", ",,"]);
    assert!(!gates.is_on("LeaseCheckpoint"));
    assert!(gates.is_on("TxnModeWriteWithSharedBuffer"));
}

#[test]
fn the_last_value_of_a_gate_counts() {
    assert!(gates(&["LeaseCheckpoint=true"]).is_on("LeaseCheckpoint"));
    assert!(gates(&[" LeaseCheckpoint = T ,AllBeta=1"]).is_on("LeaseCheckpoint"));
    assert!(!gates(&["LeaseCheckpoint=true,LeaseCheckpoint=false"]).is_on("LeaseCheckpoint"));
    let both = gates(&["LeaseCheckpoint=true", "LeaseCheckpointPersist=true"]);
    assert!(both.is_on("LeaseCheckpoint") && both.is_on("LeaseCheckpointPersist"));
}

#[test]
fn the_value_of_a_gate_overrides_that_of_its_stage() {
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
fn etcd_would_complain_in_these_words() {
    for (text, words) in [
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
        assert_eq!(Gates::parse(text).unwrap_err().to_string(), words);
    }
}
