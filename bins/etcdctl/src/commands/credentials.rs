//! The commands of `token` and `cert`. etcd's `etcdctl` does not have them.

use std::path::{Path, PathBuf};

use client::{Client, Code, Consistency, Error, Reason};
use jiff::Timestamp;
use proto::autopilotpb::{self as pb, RevokeRequest};
use proto::message;
use serde_json::json;

use super::autopilot::{ask, cluster, show, tabulate, time};
use crate::call::Call;
use crate::commands::{exact_name, text};
use crate::failure::Failure;
use crate::flags::{Flag, FlagType};

type Command = crate::command::Command<Call>;

pub(crate) static TOKEN: [Command; 3] = [
    Command::new(
        "create",
        "",
        "Prints a token with which any number of machines can join.",
        create_token,
    )
    .flags(&[LIFE.default("24h")]),
    Command::new("list", "", "Lists the IDs of the valid tokens.", list_tokens),
    Command::new(
        "revoke",
        "<id | token>",
        "Ends a token. Machines that have joined stay.",
        revoke_token,
    ),
];

pub(crate) static CERT: [Command; 3] = [
    Command::new(
        "issue",
        "<user>",
        "Writes a certificate and its key, and adds the user if it is missing.",
        issue,
    )
    .flags(&[
        Flag::new("dir", FlagType::String, "directory for the files").default("."),
        Flag::new(
            "kubeadm",
            FlagType::Bool,
            "use kubeadm's names of files, and grant the role root",
        ),
        LIFE.default("365d"),
        Flag::new("prefix", FlagType::Strings, "let the user read and write below these prefixes"),
        Flag::new("role", FlagType::Strings, "grant these existing roles to the user"),
    ]),
    Command::new("list", "", "Lists the certificates that have not expired.", list_certificates),
    Command::new(
        "revoke",
        "<serial | user>",
        "Ends a certificate, or all of a user, also on open connections.",
        revoke_certificate,
    ),
];

const LIFE: Flag = Flag::new("life", FlagType::Period, "how long it is valid");

fn create_token(call: &Call) -> Result<(), Failure> {
    call.exactly::<0>("token create accepts no arguments")?;
    let request = message!(pb::TokenCreateRequest { life_seconds: life_seconds(call) });
    let token = ask(call, async |client| client.token_create(request).await)?.token;
    show(call, &token, &json!({ "token": token }))
}

fn list_tokens(call: &Call) -> Result<(), Failure> {
    call.exactly::<0>("token list accepts no arguments")?;
    let tokens = cluster(call)?.0.tokens.into_iter().filter(|token| is_future(token.expires));
    let rows = Vec::from_iter(tokens.map(|token| [token.id().to_owned(), time(token.expires)]));
    let (table, json) = tabulate(["ID", "EXPIRES"], &rows);
    show(call, &table, &json)
}

fn revoke_token(call: &Call) -> Result<(), Failure> {
    let [named] = call.exactly("token revoke expects one argument <id | token>")?;
    let hash = text(named)
        .parse::<pki::Token>()
        .map_or_else(|_| text(named).into(), |it| pki::hash(it.secret));
    let id = message!(pb::Token { hash: hash }).id().to_owned();
    ask(call, async |client| {
        client.token_revoke(message!(RevokeRequest { name: id.clone() })).await
    })?;
    show(call, &format!("Token {id} revoked"), &json!({ "revoked": 1 }))
}

fn issue(call: &Call) -> Result<(), Failure> {
    let [user] = call.exactly("cert issue expects one argument <user>")?;
    let (user, key, flags) = (exact_name(user)?, pki::Key::generate()?, &call.flags);
    if flags.strings("prefix").iter().any(String::is_empty) {
        return Err(Failure::arguments("an empty --prefix would allow all keys; use --role root"));
    }
    let paths = paths(call, user);
    let request = message!(pb::CertIssueRequest {
        user: user.to_owned(),
        public_key: key.public().into(),
        life_seconds: life_seconds(call)
    });
    let issued = ask(call, async |client| {
        for role in flags.strings("role").iter().filter(|role| *role != "root") {
            client.role(role).await?;
        }
        sign(&client, request).await
    })?;
    let listed = issued.certificate.unwrap_or_default();
    let written = write(&paths, [&issued.authority_pem, &key.reveal(), &issued.certificate_pem]);
    if written.is_err() {
        let request = message!(RevokeRequest { name: listed.serial });
        ask(call, async |client| client.cert_revoke(request).await)?;
        return written;
    }
    if ask(call, async |client| grant(call, &client, user).await)?.is_empty() {
        eprintln!("Warning: the user has no role yet; see `etcdctl user grant-role`");
    }
    let [authority, key, certificate] = paths.map(|path| path.display().to_string());
    let (serial, expires) = (listed.serial, time(listed.expires));
    let simple = format!(
        "Certificate {serial} is valid until {expires}\nauthority:   {authority}\n\
         certificate: {certificate}\nkey:         {key}"
    );
    let json = json!({
        "serial": serial, "expires": expires, "cacert": authority, "cert": certificate, "key": key,
    });
    show(call, &simple, &json)
}

/// The files for the authority, the key and the certificate.
fn paths(call: &Call, user: &str) -> [PathBuf; 3] {
    let (authority, stem) = match call.flags.bool("kubeadm") {
        true => ("etcd/ca.crt", "apiserver-etcd-client".to_owned()),
        // A prefix keeps a user named `ca` from replacing the files of an authority.
        false => {
            ("ca.crt", format!("client-{}", user.replace(|it: char| !it.is_alphanumeric(), "-")))
        }
    };
    let directory = Path::new(call.flags.string("dir"));
    [authority.to_owned(), format!("{stem}.key"), format!("{stem}.crt")]
        .map(|it| directory.join(it))
}

/// Replaces the files of an earlier certificate, but not those of another cluster.
fn write(paths: &[PathBuf; 3], texts: [&str; 3]) -> Result<(), Failure> {
    let authority = &paths[0];
    if authority.exists() && pki::read(authority)? != texts[0] {
        let why = format!("{} has another authority; choose another --dir", authority.display());
        return Err(Failure::arguments(why));
    }
    authority.parent().map_or(Ok(()), pki::make_directory)?;
    let missing = paths.iter().zip(texts).skip(authority.exists().into());
    Ok(missing.into_iter().try_for_each(|(path, text)| pki::write(path, text))?)
}

/// A replica cannot sign, so the voters are tried next.
async fn sign(
    client: &Client,
    request: pb::CertIssueRequest,
) -> Result<pb::CertIssueResponse, Error> {
    match client.cert_issue(request.clone()).await {
        Err(Error::Refused { code: Code::FailedPrecondition, .. }) => {
            let members = client.members(Consistency::Linearizable).await?.members.into_iter();
            let urls = members.filter(|it| !it.is_learner).flat_map(|voter| voter.client_urls);
            client.separate(urls.collect())?.cert_issue(request).await
        }
        outcome => outcome,
    }
}

/// Adds the user and its permissions. Returns all its roles.
async fn grant(call: &Call, client: &Client, user: &str) -> Result<Vec<String>, Error> {
    let unless_present = |error: Error| match error.reason() {
        Reason::UserAlreadyExists | Reason::RoleAlreadyExists => Ok(()),
        _ => Err(error),
    };
    client.user_add(user, None).await.map(drop).or_else(unless_present)?;
    let mut roles = call.flags.strings("role").to_vec();
    roles.extend(call.flags.bool("kubeadm").then(|| "root".to_owned()));
    for prefix in call.flags.strings("prefix") {
        let (role, keys) = (format!("prefix:{prefix}"), client::Keys::prefix(prefix.clone()));
        client.role_add(&role).await.map(drop).or_else(unless_present)?;
        client.role_grant_permission(&role, client::Access::Readwrite, keys).await?;
        roles.push(role);
    }
    for role in roles {
        client.user_grant_role(user, &role).await?;
    }
    Ok(client.user(user).await?.roles)
}

fn list_certificates(call: &Call) -> Result<(), Failure> {
    call.exactly::<0>("cert list accepts no arguments")?;
    let all = cluster(call)?.0.certificates.into_iter().filter(|it| is_future(it.expires));
    let state = |is_revoked| if is_revoked { "revoked" } else { "valid" }.to_owned();
    let rows =
        Vec::from_iter(all.map(|it| [it.serial, it.user, time(it.expires), state(it.is_revoked)]));
    let (table, json) = tabulate(["SERIAL", "USER", "EXPIRES", "STATE"], &rows);
    show(call, &table, &json)
}

fn revoke_certificate(call: &Call) -> Result<(), Failure> {
    let [named] = call.exactly("cert revoke expects one argument <serial | user>")?;
    let request = message!(RevokeRequest { name: exact_name(named)?.to_owned() });
    let count = ask(call, async |client| client.cert_revoke(request).await)?.count;
    show(call, &format!("Revoked certificates: {count}"), &json!({ "revoked": count }))
}

fn life_seconds(call: &Call) -> i64 {
    call.flags.duration(LIFE.name).as_secs().try_into().unwrap_or(i64::MAX)
}

fn is_future(seconds: i64) -> bool {
    seconds > Timestamp::now().as_second()
}
