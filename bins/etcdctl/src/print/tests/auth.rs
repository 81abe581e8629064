//! Tests the output formats for responses about users, roles and permissions.

use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{
    AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse, AuthUserGetResponse,
    AuthUserListResponse,
};

use super::{HEADER, HEADER_FIELDS, assert_unsupported, fields, json, render, simple};
use crate::print::{OutputFormat, Printable};

/// The start of a JSON response, up to the end of its header.
const JSON_HEADER: &str =
    r#"{"header":{"cluster_id":1111,"member_id":2222,"revision":7,"raft_term":2}"#;

#[test]
fn auth_status_output_matches_etcd() {
    let on = AuthStatusResponse { header: HEADER, enabled: true, auth_revision: 4 };
    let off = AuthStatusResponse { header: HEADER, enabled: false, auth_revision: 1 };
    let on = Printable::AuthStatus(&on);
    let off = Printable::AuthStatus(&off);
    assert_eq!(simple(on), "Authentication Status: true\nAuthRevision: 4\n");
    assert_eq!(json(on), format!("{JSON_HEADER},\"enabled\":true,\"authRevision\":4}}\n"));
    assert_eq!(json(off), format!("{JSON_HEADER},\"authRevision\":1}}\n"));
    assert_unsupported(OutputFormat::Fields, on);
    assert_unsupported(OutputFormat::Table, on);
}

#[test]
fn user_change_output_matches_etcd() {
    let added = Printable::Changed(HEADER, b"User u1 created");
    assert_eq!(simple(added), "User u1 created\n");
    assert_eq!(json(added), format!("{JSON_HEADER}}}\n"));
    assert_eq!(fields(added), HEADER_FIELDS);
    let bytes = render(OutputFormat::Protobuf, false, added).stdout;
    assert_eq!(bytes, [10, 10, 8, 215, 8, 16, 174, 17, 24, 7, 32, 2]);
    assert_unsupported(OutputFormat::Table, added);
}

#[test]
fn user_and_role_list_output_matches_etcd() {
    let names = || vec!["r1".to_owned(), "r\"2".to_owned()];
    let response = AuthRoleListResponse { header: HEADER, roles: names() };
    let roles = Printable::Roles(&response);
    assert_eq!(simple(roles), "r1\nr\"2\n");
    assert_eq!(json(roles), format!("{JSON_HEADER},\"roles\":[\"r1\",\"r\\\"2\"]}}\n"));
    assert_eq!(fields(roles), format!("{HEADER_FIELDS}\"Roles\" : \"r1\" \"r\\\"2\"\n"));
    let none = AuthRoleListResponse { header: HEADER, roles: vec![] };
    assert_eq!(fields(Printable::Roles(&none)), format!("{HEADER_FIELDS}\"Roles\" :\n"));

    let response = AuthUserListResponse { header: HEADER, users: names() };
    let users = Printable::Users(&response);
    assert_eq!(simple(users), "r1\nr\"2\n");
    assert_eq!(json(users), format!("{JSON_HEADER},\"users\":[\"r1\",\"r\\\"2\"]}}\n"));
    assert_unsupported(OutputFormat::Fields, users);

    let response = AuthUserGetResponse { header: HEADER, roles: names() };
    let user = Printable::User(&response, "u1");
    assert_eq!(simple(user), "User: u1\nRoles: r1 r\"2\n");
    assert_eq!(json(user), format!("{JSON_HEADER},\"roles\":[\"r1\",\"r\\\"2\"]}}\n"));
    assert_unsupported(OutputFormat::Fields, user);
}

fn permission(access: Type, key: &'static str, end: &'static str) -> Permission {
    Permission { perm_type: access.into(), key: key.into(), range_end: end.into() }
}

#[test]
fn role_permission_output_matches_etcd() {
    let perm = vec![
        permission(Type::Read, "a", "b"),
        permission(Type::Readwrite, "k", ""),
        permission(Type::Write, "m", "z"),
        permission(Type::Read, "x", "\0"),
    ];
    let response = AuthRoleGetResponse { header: HEADER, perm };
    let role = Printable::Role(&response, "r1");
    assert_eq!(
        simple(role),
        "Role r1\nKV Read:\n\t[a, b) (prefix a)\n\tk\n\t[x, <open ended>\n\
         KV Write:\n\tk\n\t[m, z)\n"
    );
    let response = AuthRoleGetResponse { header: HEADER, perm: response.perm[..2].to_vec() };
    let role = Printable::Role(&response, "r1");
    let perm = r#""perm":[{"key":"YQ==","range_end":"Yg=="},{"permType":2,"key":"aw=="}]"#;
    assert_eq!(json(role), format!("{JSON_HEADER},{perm}}}\n"));
    assert_eq!(
        fields(role),
        format!(
            "{HEADER_FIELDS}\"PermType\" :  READ\n\"Key\" : \"a\"\n\"RangeEnd\" : \"b\"\n\
             \"PermType\" :  READWRITE\n\"Key\" : \"k\"\n\"RangeEnd\" : \"\"\n"
        )
    );

    let none = AuthRoleGetResponse { header: HEADER, perm: vec![] };
    assert_eq!(simple(Printable::Role(&none, "r2")), "Role r2\nKV Read:\nKV Write:\n");
    let all = "Role root\nKV Read:\n\t[, <open ended>\nKV Write:\n\t[, <open ended>\n";
    assert_eq!(simple(Printable::Role(&none, "root")), all);
    let perm = vec![permission(Type::Readwrite, "", "\0")];
    let listed = AuthRoleGetResponse { header: HEADER, perm };
    assert_eq!(simple(Printable::Role(&listed, "root")), all);
}
