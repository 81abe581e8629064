//! Answers about users, roles and permissions.

use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{
    AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse, AuthUserGetResponse,
    AuthUserListResponse,
};

use super::{FIELDS, HEADER, fields, json, page, refused, simple};
use crate::print::{Answer, Format};

/// The start of a message in JSON.
const JSON: &str = r#"{"header":{"cluster_id":1111,"member_id":2222,"revision":7,"raft_term":2}"#;

#[test]
fn status() {
    let on = AuthStatusResponse { header: HEADER, enabled: true, auth_revision: 4 };
    let off = AuthStatusResponse { header: HEADER, enabled: false, auth_revision: 1 };
    let (on, off) = (Answer::AuthStatus(&on), Answer::AuthStatus(&off));
    assert_eq!(simple(on), "Authentication Status: true\nAuthRevision: 4\n");
    assert_eq!(json(on), format!("{JSON},\"enabled\":true,\"authRevision\":4}}\n"));
    assert_eq!(json(off), format!("{JSON},\"authRevision\":1}}\n"));
    refused(Format::Fields, on);
    refused(Format::Table, on);
}

#[test]
fn changes() {
    let added = Answer::Changed(HEADER, b"User u1 created");
    assert_eq!(simple(added), "User u1 created\n");
    assert_eq!(json(added), format!("{JSON}}}\n"));
    assert_eq!(fields(added), FIELDS);
    let bytes = page(Format::Protobuf, false, added).out;
    assert_eq!(bytes, [10, 10, 8, 215, 8, 16, 174, 17, 24, 7, 32, 2]);
    refused(Format::Table, added);
}

#[test]
fn lists() {
    let names = || vec!["r1".to_owned(), "r\"2".to_owned()];
    let response = AuthRoleListResponse { header: HEADER, roles: names() };
    let roles = Answer::Roles(&response);
    assert_eq!(simple(roles), "r1\nr\"2\n");
    assert_eq!(json(roles), format!("{JSON},\"roles\":[\"r1\",\"r\\\"2\"]}}\n"));
    assert_eq!(fields(roles), format!("{FIELDS}\"Roles\" : \"r1\" \"r\\\"2\"\n"));
    let none = AuthRoleListResponse { header: HEADER, roles: vec![] };
    assert_eq!(fields(Answer::Roles(&none)), format!("{FIELDS}\"Roles\" :\n"));

    let response = AuthUserListResponse { header: HEADER, users: names() };
    let users = Answer::Users(&response);
    assert_eq!(simple(users), "r1\nr\"2\n");
    assert_eq!(json(users), format!("{JSON},\"users\":[\"r1\",\"r\\\"2\"]}}\n"));
    refused(Format::Fields, users);

    let response = AuthUserGetResponse { header: HEADER, roles: names() };
    let user = Answer::User(&response, "u1");
    assert_eq!(simple(user), "User: u1\nRoles: r1 r\"2\n");
    assert_eq!(json(user), format!("{JSON},\"roles\":[\"r1\",\"r\\\"2\"]}}\n"));
    refused(Format::Fields, user);
}

fn permission(access: Type, key: &'static str, end: &'static str) -> Permission {
    Permission { perm_type: access.into(), key: key.into(), range_end: end.into() }
}

#[test]
fn permissions() {
    let perm = vec![
        permission(Type::Read, "a", "b"),
        permission(Type::Readwrite, "k", ""),
        permission(Type::Write, "m", "z"),
        permission(Type::Read, "x", "\0"),
    ];
    let response = AuthRoleGetResponse { header: HEADER, perm };
    let role = Answer::Role(&response, "r1");
    assert_eq!(
        simple(role),
        "Role r1\nKV Read:\n\t[a, b) (prefix a)\n\tk\n\t[x, <open ended>\n\
         KV Write:\n\tk\n\t[m, z)\n"
    );
    let response = AuthRoleGetResponse { header: HEADER, perm: response.perm[..2].to_vec() };
    let role = Answer::Role(&response, "r1");
    let perm = r#""perm":[{"key":"YQ==","range_end":"Yg=="},{"permType":2,"key":"aw=="}]"#;
    assert_eq!(json(role), format!("{JSON},{perm}}}\n"));
    assert_eq!(
        fields(role),
        format!(
            "{FIELDS}\"PermType\" :  READ\n\"Key\" : \"a\"\n\"RangeEnd\" : \"b\"\n\
             \"PermType\" :  READWRITE\n\"Key\" : \"k\"\n\"RangeEnd\" : \"\"\n"
        )
    );

    let none = AuthRoleGetResponse { header: HEADER, perm: vec![] };
    assert_eq!(simple(Answer::Role(&none, "r2")), "Role r2\nKV Read:\nKV Write:\n");
    let all = "Role root\nKV Read:\n\t[, <open ended>\nKV Write:\n\t[, <open ended>\n";
    assert_eq!(simple(Answer::Role(&none, "root")), all);
    let perm = vec![permission(Type::Readwrite, "", "\0")];
    let listed = AuthRoleGetResponse { header: HEADER, perm };
    assert_eq!(simple(Answer::Role(&listed, "root")), all);
}
