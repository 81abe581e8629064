//! Migrates clusters from each version of etcd to etcdd and back, member by member and under load.
//!
//! `cargo xtask test migration` runs these tests with optimized binaries. The black-box tests also
//! run the scenario in `row.rs` for etcd 3.6.

mod kine;
mod large;
mod row;

#[test]
fn members_of_etcd_3_7_move_to_etcdd_and_back() {
    row::run("3.7");
}

#[test]
fn members_of_etcd_3_6_move_to_etcdd_and_back() {
    row::run("3.6");
}

#[test]
fn members_of_etcd_3_5_move_to_etcdd_and_back() {
    row::run("3.5");
}

#[test]
fn members_of_etcd_3_4_move_to_etcdd_and_back_without_authentication() {
    row::run("3.4.23");
}
