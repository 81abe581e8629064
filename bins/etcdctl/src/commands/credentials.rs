//! The `token` and `cert` commands, which manage join tokens and client certificates. etcd's
//! `etcdctl` does not have them.
//!
//! A join token lets a new machine join the cluster. The registry records tokens and issued
//! certificates.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use client::{Client, Code, Consistency, Error};
use jiff::Timestamp;
use pki::bundle;
use proto::autopilotpb::{self as pb, RevokeRequest};
use proto::message;
use serde_json::json;
use tls::ParsedCertificate;

use super::autopilot::{call_rpc, fetch_cluster, format_time, print_output, tabulate};
use super::grants::{check_granted, check_grants, grant_roles};
use super::revocation;
use crate::call::CommandCall;
use crate::commands::{exact_name, text};
use crate::failure::CliFailure;
use crate::flags::{Flag, FlagType};

type Command = crate::command::CliCommand<CommandCall>;

pub(crate) static TOKEN_COMMANDS: [Command; 3] = [
    Command::new(
        "create",
        "",
        "Prints a token with which any number of machines can join.",
        create_token,
    )
    .examples(&["etcdctl token create --life 1h"])
    .flags(&[LIFETIME.default("24h")]),
    Command::new("list", "", "Lists the IDs of the valid tokens.", list_tokens)
        .examples(&["etcdctl token list"]),
    Command::new(
        "revoke",
        "<id | token>",
        "Revokes a join token. Machines that have joined stay.",
        revoke_token,
    )
    .examples(&["etcdctl token revoke b86af2e28821"]),
];

pub(crate) static CERT_COMMANDS: [Command; 3] = [
    Command::new(
        "issue",
        "<user>",
        "Writes a certificate and its key, and adds the user if it is missing.",
        issue,
    )
    .examples(&[
        "etcdctl cert issue shop --prefix /shop/ --dir /etc/shop/tls",
        "etcdctl cert issue shop --renew --dir /etc/shop/tls",
    ])
    .flags(&[
        Flag::new("dir", FlagType::String, "directory for the files").default("."),
        Flag::new("kubeadm", FlagType::Bool, "use kubeadm's file names, and grant the root role"),
        LIFETIME.default("365d"),
        Flag::new("no-common-name", FlagType::Bool, "log in as no user, as grpc-proxy needs"),
        Flag::new("prefix", FlagType::Strings, "let the user read and write below these prefixes"),
        Flag::new("renew", FlagType::Bool, "renew in place after half of the lifetime"),
        Flag::new("role", FlagType::Strings, "grant these existing roles to the user"),
    ]),
    Command::new("list", "", "Lists the certificates that have not expired.", list_certificates)
        .examples(&["etcdctl cert list --all"])
        .flags(&[Flag::new(
            "all",
            FlagType::Bool,
            "also show which have been replaced or have expired",
        )]),
    Command::new(
        "revoke",
        "<serial | user>",
        "Revokes one certificate or all of a user's, and closes their connections.",
        revocation::revoke_certificate,
    )
    .examples(&["etcdctl cert revoke shop"]),
];

const LIFETIME: Flag = Flag::new("life", FlagType::Period, "lifetime");

fn create_token(call: &CommandCall) -> Result<(), CliFailure> {
    call.exact_arguments::<0>("token create accepts no arguments")?;
    let request = message!(pb::TokenCreateRequest { life_seconds: lifetime_seconds(call) });
    let token = call_rpc(call, async |client| client.token_create(request).await)?.token;
    print_output(call, &token, &json!({ "token": token }))
}

fn list_tokens(call: &CommandCall) -> Result<(), CliFailure> {
    call.exact_arguments::<0>("token list accepts no arguments")?;
    let tokens =
        fetch_cluster(call)?.0.tokens.into_iter().filter(|token| is_in_future(token.expires));
    let rows =
        Vec::from_iter(tokens.map(|token| [token.id().to_owned(), format_time(token.expires)]));
    let (table, json) = tabulate(["ID", "EXPIRES"], &rows);
    print_output(call, &table, &json)
}

fn revoke_token(call: &CommandCall) -> Result<(), CliFailure> {
    let [id_or_token] = call.exact_arguments("token revoke expects one argument <id | token>")?;
    let hash = text(id_or_token)
        .parse::<pki::JoinToken>()
        .map_or_else(|_| text(id_or_token).into(), |token| pki::hash(token.secret));
    let id = message!(pb::Token { hash: hash }).id().to_owned();
    call_rpc(call, async |client| {
        client.token_revoke(message!(RevokeRequest { name: id.clone() })).await
    })?;
    print_output(call, &format!("Token {id} revoked"), &json!({ "revoked": 1 }))
}

fn issue(call: &CommandCall) -> Result<(), CliFailure> {
    let [user] = call.exact_arguments("cert issue expects one argument <user>")?;
    let user = exact_name(user)?;
    let flags = &call.flags;
    let paths = file_paths(call, user);
    if flags.string("dir").is_empty() {
        return Err(CliFailure::bad_arguments("--dir is empty"));
    }
    let (request, key) = build_request(call, user, &paths)?;
    check_grants(call, &request)?;
    let issued = call_rpc(call, async |client| {
        retry_at_voter(&client, async |voter| voter.cert_issue(request.clone()).await).await
    })?;
    // The PEM is empty if a renewal is not due yet.
    let record = issued.certificate.clone().unwrap_or_default();
    let is_new = !issued.certificate_pem.is_empty();
    let write_result = write_files(&paths, &issued, (!request.is_renewal).then_some(&key));
    // Do not leave a valid certificate behind if its files could not be written.
    if write_result.is_err() && is_new {
        let request = message!(RevokeRequest { name: record.serial.clone() });
        call_rpc(call, async |client| client.cert_revoke(request).await)?;
    }
    let has_changed = write_result?;
    // Tell the cluster that the renewed certificate has been written. This request issues nothing.
    if record.is_unconfirmed {
        let request = message!(pb::CertIssueRequest { confirms: record.serial.clone() });
        call_rpc(call, async |client| client.cert_issue(request).await)?;
    }
    if !request.is_renewal
        && !request.is_anonymous
        && call_rpc(call, async |client| grant_roles(call, &client, user).await)?.is_empty()
    {
        eprintln!("Warning: the user has no role yet; see `etcdctl user grant-role`");
    }
    let [ca_file, key, certificate] = paths.map(|path| path.display().to_string());
    // `ca_expires` is set only if the CA expires before the certificate.
    if issued.ca_expires > 0 {
        eprintln!(
            "Warning: \
                 the CA expires before this certificate; replace the CA with `etcdctl ca start`"
        );
    }
    let expires = if issued.ca_expires > 0 { issued.ca_expires } else { record.expires };
    let serial = record.serial;
    let expires = format_time(expires);
    let note = if is_new { "" } else { ", and needs no renewal yet" };
    let simple = format!(
        "Certificate {serial} is valid until {expires}{note}\nauthority:   {ca_file}\n\
         certificate: {certificate}\nkey:         {key}"
    );
    let json = json!({
        "serial": serial, "expires": expires, "cacert": ca_file, "cert": certificate, "key": key,
        "changed": has_changed,
    });
    print_output(call, &simple, &json)?;
    // This check comes last, so that a timer with outdated flags still renews the certificate.
    if request.is_renewal { check_granted(call, user) } else { Ok(()) }
}

/// Builds the request, and returns it with the private key. A renewal reuses the existing key, so
/// that a client that reads the files never sees a certificate and a key that do not match.
fn build_request(
    call: &CommandCall,
    user: &str,
    [_, key, certificate]: &[PathBuf; 3],
) -> Result<(pb::CertIssueRequest, pki::PrivateKey), CliFailure> {
    let flags = &call.flags;
    let mut request = message!(pb::CertIssueRequest {
        user: user.to_owned(),
        life_seconds: lifetime_seconds(call),
        is_anonymous: flags.bool("no-common-name"),
        is_renewal: flags.bool("renew")
    });
    // Send the existing certificate, if any, so that the cluster knows which one is replaced.
    let chain = ParsedCertificate::from_file(certificate);
    request.former_pem = bundle::encode(chain.iter().flatten());
    let old_cert = chain.map(|mut chain| chain.swap_remove(0));
    // Different user names can map to the same file name, so do not overwrite the certificate of
    // another user.
    let owner = old_cert.as_ref().map(|item| item.names().common_name).unwrap_or_default();
    if !["", user].contains(&&*owner) && !flags.bool("kubeadm") {
        let reason = format!("{} belongs to the user {owner:?}", certificate.display());
        return Err(CliFailure::bad_arguments(format!("{reason}; choose another --dir")));
    }

    let key = if request.is_renewal {
        let old_cert = old_cert.map_err(|reason| {
            CliFailure::bad_arguments(format!("there is nothing to renew: {reason}; check --dir"))
        })?;
        if request.is_anonymous && !owner.is_empty() {
            return Err(CliFailure::bad_arguments(
                "--renew keeps the common name; omit --renew or --no-common-name",
            ));
        }
        request.is_anonymous = old_cert.names().common_name.is_empty();
        if !flags.is_set(LIFETIME.name) {
            request.life_seconds = seconds(pki::lifetime_of(&old_cert));
        }
        let mismatch = || {
            CliFailure::bad_arguments(format!(
                "{} does not match its certificate; omit --renew",
                key.display()
            ))
        };
        pki::PrivateKey::for_certificate(&old_cert, &pki::read(key)?).ok_or_else(mismatch)?
    } else {
        pki::PrivateKey::generate()?
    };
    request.public_key = key.public().into();
    Ok((request, key))
}

/// Returns the paths of the CA bundle, the private key and the certificate.
fn file_paths(call: &CommandCall, user: &str) -> [PathBuf; 3] {
    let (ca_file, stem) = match call.flags.bool("kubeadm") {
        true => ("etcd/ca.crt", "apiserver-etcd-client".to_owned()),
        // The `client-` prefix keeps a user named `ca` from overwriting the CA's files.
        false => (
            "ca.crt",
            format!("client-{}", user.replace(|character: char| !character.is_alphanumeric(), "-")),
        ),
    };
    let directory = Path::new(call.flags.string("dir"));
    [ca_file.to_owned(), format!("{stem}.key"), format!("{stem}.crt")]
        .map(|character| directory.join(character))
}

/// Writes the CA bundle, the key and the certificate, and returns whether any file changed.
/// Existing files are replaced, unless they belong to another cluster.
fn write_files(
    [ca_file, key_file, certificate]: &[PathBuf; 3],
    issued: &pb::CertIssueResponse,
    key: Option<&pki::PrivateKey>,
) -> Result<bool, CliFailure> {
    let chain = bundle::parse(&issued.certificate_pem);
    if key.is_none() && chain.iter().any(|cert| cert.validity()[0] > SystemTime::now()) {
        return Err(CliFailure::bad_arguments(
            "the renewed certificate is not valid yet; check the clocks",
        ));
    }
    let existing_pem = if ca_file.exists() { pki::read(ca_file)? } else { String::new() };
    let cluster_cas = bundle::parse(&[&*issued.authority_pem, &issued.retired_pem].concat());
    let (known_cas, foreign_cas): (Vec<_>, Vec<_>) = bundle::parse(&existing_pem)
        .into_iter()
        .partition(|ca| cluster_cas.iter().any(|cert| cert.public_key() == ca.public_key()));
    // Two clusters can share a root CA. If the file has foreign CAs, and its only known CAs are
    // parents of this cluster's CAs, then it belongs to another cluster.
    let is_parent_ca = |ca: &ParsedCertificate| {
        cluster_cas.iter().any(|cert| cert.public_key() != ca.public_key() && cert.is_signed_by(ca))
    };
    if !existing_pem.is_empty()
        && (known_cas.is_empty() || !foreign_cas.is_empty() && known_cas.iter().all(is_parent_ca))
    {
        let message = format!("{} has another authority; choose another --dir", ca_file.display());
        return Err(CliFailure::bad_arguments(message));
    }
    ca_file.parent().map_or(Ok(()), pki::make_directory)?;
    let updated_pem = bundle::update(
        &bundle::without_chains(&existing_pem, &issued.retired_pem),
        &issued.authority_pem,
        "",
    );
    // In a directory that `etcdd init` or `etcdd join` created, the CA bundle controls who can log
    // in to the member. The member maintains that file, so leave it alone.
    let is_machine_dir =
        ca_file.with_file_name(pki::MachineDir::CONFIGURATION).exists() && !existing_pem.is_empty();
    let files = [
        (ca_file, Some(updated_pem).filter(|text| *text != existing_pem && !is_machine_dir)),
        (key_file, key.map(pki::PrivateKey::to_pem)),
        (certificate, Some(issued.certificate_pem.clone()).filter(|text| !text.is_empty())),
    ];
    for (path, text) in &files {
        text.iter().try_for_each(|text| pki::replace(path, text))?;
    }
    Ok(files.iter().any(|(_, text)| text.is_some()))
}

/// Calls `rpc`. If the endpoint is a read replica, which cannot sign certificates, calls `rpc`
/// again with a client for the voters.
pub(super) async fn retry_at_voter<T>(
    client: &Client,
    rpc: impl AsyncFn(&Client) -> Result<T, Error>,
) -> Result<T, Error> {
    match rpc(client).await {
        Err(Error::Refused { code: Code::FailedPrecondition, .. }) => {
            let members = client.members(Consistency::Linearizable).await?.members.into_iter();
            let urls =
                members.filter(|member| !member.is_learner).flat_map(|voter| voter.client_urls);
            rpc(&client.separate(urls.collect())?).await
        }
        outcome => outcome,
    }
}

fn list_certificates(call: &CommandCall) -> Result<(), CliFailure> {
    call.exact_arguments::<0>("cert list accepts no arguments")?;
    let status = call_rpc(call, async |client| client.autopilot_status(Default::default()).await)?;
    let registry = status.registry.unwrap_or_default();
    let in_use = BTreeSet::from_iter(registry.certificates_in_use().map(|cert| &cert.serial));
    let row = |cert: &pb::Certificate| {
        let expires = status.ca_expiries.get(&cert.serial).copied().unwrap_or(cert.expires);
        let state = match (is_in_future(expires), in_use.contains(&cert.serial)) {
            (false, _) if !call.flags.bool("all") => return None,
            _ if cert.is_revoked => "revoked",
            (_, false) if call.flags.bool("all") => "replaced",
            (false, _) => "expired",
            (true, _) => "valid",
        };
        Some([cert.serial.clone(), cert.user.clone(), format_time(expires), state.to_owned()])
    };
    let rows = Vec::from_iter(registry.certificates.iter().filter_map(row));
    let (table, json) = tabulate(["SERIAL", "USER", "EXPIRES", "STATE"], &rows);
    print_output(call, &table, &json)
}

fn lifetime_seconds(call: &CommandCall) -> i64 {
    seconds(call.flags.duration(LIFETIME.name))
}

fn seconds(duration: Duration) -> i64 {
    duration.as_secs().try_into().unwrap_or(i64::MAX)
}

fn is_in_future(seconds: i64) -> bool {
    seconds > Timestamp::now().as_second()
}
