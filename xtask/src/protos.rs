//! `cargo xtask protos`: generates the Rust code of the `.proto` files, without `protoc`.
//!
//! The code is committed, so that a user's build needs no protobuf compiler.

use std::collections::BTreeMap;
use std::error::Error;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::path::Path;
use std::{fs, io, mem};

use prost_build::{Config, Service, ServiceGenerator};
use protox::prost::Message;
use protox::prost_reflect::prost_types::{FileDescriptorProto, FileDescriptorSet};

use crate::build::{recreate_dir, usage, workspace_root};

pub(crate) const SUMMARY: &str = "generate the Rust code of the .proto files";

/// Reads the `.proto` files in the first directory, and writes the code into the second.
type Generator = fn(&Path, &Path) -> Result<(), Box<dyn Error>>;

/// The crates that have a `proto` and a `generated` directory.
const CRATES: [(&str, Generator); 2] =
    [("crates/etcd/proto", generate_api), ("crates/transport/grpc", generate_peer_protocol)];

const FILES: [&str; 21] = [
    "authpb/auth.proto",
    "etcdserverpb/etcdserver.proto",
    "etcdserverpb/raft_internal.proto",
    "etcdserverpb/rpc.proto",
    "grpc/health/v1/health.proto",
    "leasepb/lease.proto",
    "membershippb/membership.proto",
    "mvccpb/kv.proto",
    "raftpb/raft.proto",
    "snappb/snap.proto",
    "v3electionpb/v3election.proto",
    "v3lockpb/v3lock.proto",
    "versionpb/version.proto",
    "walpb/record.proto",
    "etcdd/history/v1/history.proto",
    "etcdd/inspect/v1/inspect.proto",
    "etcdd/repair/v1/repair.proto",
    "etcdd/upgrade/v1/upgrade.proto",
    "etcdd/limits/v1/limits.proto",
    "etcdd/migrate/v1/migrate.proto",
    "etcdd/autopilot/v1/autopilot.proto",
];

/// The packages whose methods are variants of `OwnMethod`. Their messages are `#[non_exhaustive]`,
/// because they may gain fields.
const EXTENSIBLE_PACKAGES: [&str; 5] = [
    "etcdd.autopilot.v1",
    "etcdd.history.v1",
    "etcdd.limits.v1",
    "etcdd.migrate.v1",
    "etcdd.upgrade.v1",
];

/// The files whose messages are also sent as JSON.
const JSON_FILES: [&str; 5] = [
    "authpb/auth.proto",
    "etcdserverpb/rpc.proto",
    "mvccpb/kv.proto",
    "v3electionpb/v3election.proto",
    "v3lockpb/v3lock.proto",
];

/// The methods whose generated servers respond with the types in `crate::spliced`, which embed
/// already encoded key-value records.
const SPLICED_METHODS: [(&str, &str); 6] = [
    ("KV", "DeleteRange"),
    ("KV", "Put"),
    ("KV", "Range"),
    ("KV", "RangeStream"),
    ("KV", "Txn"),
    ("Watch", "Watch"),
];

/// The messages that contain passwords, password hashes or tokens. `src/secrets.rs` implements a
/// redacting `Debug` for them.
const SECRET_MESSAGES: [&str; 10] = [
    ".authpb.User",
    ".etcdd.autopilot.v1.BackupFactsResponse",
    ".etcdd.autopilot.v1.CaRotateRequest",
    ".etcdd.autopilot.v1.SettingsRecord",
    ".etcdd.autopilot.v1.TokenCreateResponse",
    ".etcdserverpb.AuthUserAddRequest",
    ".etcdserverpb.AuthUserChangePasswordRequest",
    ".etcdserverpb.AuthenticateRequest",
    ".etcdserverpb.AuthenticateResponse",
    ".etcdserverpb.InternalAuthenticateRequest",
];

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    if !arguments.is_empty() {
        usage("protos");
    }
    for (directory, generate) in CRATES {
        let root = workspace_root().join(directory);
        recreate_dir(&root.join("generated"))?;
        generate(&root.join("proto"), &root.join("generated"))
            .map_err(|error| format!("{directory}: {error}"))?;
    }
    Ok(())
}

/// Returns the directories of the crates whose committed code differs from freshly generated code.
pub(crate) fn outdated_crates() -> Result<Vec<&'static str>, Box<dyn Error>> {
    let mut outdated = Vec::new();
    for (directory, generate) in CRATES {
        let root = workspace_root().join(directory);
        let fresh = tempfile::tempdir()?;
        generate(&root.join("proto"), fresh.path())?;
        if read_files(fresh.path())? != read_files(&root.join("generated"))? {
            outdated.push(directory);
        }
    }
    Ok(outdated)
}

fn read_files(directory: &Path) -> io::Result<BTreeMap<OsString, Vec<u8>>> {
    let read = |entry: fs::DirEntry| Ok((entry.file_name(), fs::read(entry.path())?));
    directory.read_dir()?.map(|entry| read(entry?)).collect()
}

fn generate_peer_protocol(sources: &Path, output: &Path) -> Result<(), Box<dyn Error>> {
    let descriptors = protox::compile(["etcdd/peer/v1/peer.proto"], [sources])?;
    Ok(tonic_builder().out_dir(output).bytes(".").compile_fds(descriptors)?)
}

fn generate_api(sources: &Path, output: &Path) -> Result<(), Box<dyn Error>> {
    let mut descriptors = protox::compile(FILES, [sources])?;
    // Google's types are used only by protobuf options, which the generated code omits.
    descriptors.file.retain(|file| !file.package().starts_with("google."));
    write_descriptors(&descriptors, output)?;
    for message in descriptors.file.iter_mut().flat_map(|file| &mut file.message_type) {
        for field in &mut message.field {
            // Without this, the snake case conversion produces `client_ur_ls`. Field names are not
            // in the wire format, so renaming is safe.
            let name = field.name().replace("URLs", "_urls");
            field.name = Some(name);
        }
    }
    write_methods(&descriptors, output)?;
    let mut config = Config::new();
    for package in EXTENSIBLE_PACKAGES {
        config.type_attribute(format!(".{package}"), "#[non_exhaustive]");
    }
    config
        .out_dir(output)
        .btree_map(["."])
        .bytes(["."])
        .skip_debug(SECRET_MESSAGES)
        .type_attribute(".etcdd.autopilot.v1.BackupFactsResponse", "#[derive(Eq, Hash)]")
        .type_attribute(".etcdd.limits.v1.LimitList", "#[derive(Eq)]")
        .extern_path(".etcdserverpb.TxnRequest", "crate::nesting::TxnRequest")
        .service_generator(Box::new(ServiceCodegen))
        .compile_fds(descriptors)?;
    Ok(())
}

/// Writes enums of all RPC methods, so that the compiler can check that a server handles each one.
fn write_methods(descriptors: &FileDescriptorSet, output: &Path) -> Result<(), Box<dyn Error>> {
    let (extensible_files, stable_files): (Vec<_>, Vec<_>) =
        descriptors.file.iter().partition(|file| EXTENSIBLE_PACKAGES.contains(&file.package()));
    let text = format!(
        "/// A method of one of etcd's services, or of `Inspect` or `Repair`.\n{}\n\
         /// A method of one of etcdd's administrative services.\n{}",
        method_enum_source("Method", "PATHS", &stable_files)?,
        method_enum_source("OwnMethod", "OWN_PATHS", &extensible_files)?
    );
    Ok(fs::write(output.join("methods.rs"), text)?)
}

/// Returns the source code of an enum of the methods in `files`, and of a table of their paths.
fn method_enum_source(
    enum_name: &str,
    table_name: &str,
    files: &[&FileDescriptorProto],
) -> Result<String, Box<dyn Error>> {
    let mut names = String::new();
    let mut paths = String::new();
    for file in files {
        for service in &file.service {
            // `KV` becomes `Kv` in variant names.
            let (first, rest) = service.name().split_at(1);
            let is_acronym = service.name().chars().all(char::is_uppercase);
            let rest = if is_acronym { rest.to_lowercase() } else { rest.to_owned() };
            for method in &service.method {
                let name = format!("{first}{rest}{}", method.name());
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                writeln!(names, "    /// `{path}`\n    {name},")?;
                writeln!(paths, "    ({enum_name}::{name}, {path:?}),")?;
            }
        }
    }
    Ok(format!(
        "#[derive(Clone, Copy, Debug, PartialEq, Eq)]\n\
         pub enum {enum_name} {{\n{names}}}\n\n\
         const {table_name}: &[({enum_name}, &str)] = &[\n{paths}];\n"
    ))
}

/// Writes the descriptors for JSON conversion, with the original field names from the `.proto`
/// files.
fn write_descriptors(descriptors: &FileDescriptorSet, output: &Path) -> Result<(), Box<dyn Error>> {
    let mut file = descriptors.file.clone();
    file.retain(|file| JSON_FILES.contains(&file.name()));
    for file in &mut file {
        file.source_code_info = None;
        // The other files only declare options.
        file.dependency.retain(|name| JSON_FILES.contains(&name.as_str()));
    }
    let path = output.join("descriptors.bin");
    Ok(fs::write(path, FileDescriptorSet { file }.encode_to_vec())?)
}

/// Generates gRPC clients and servers, each behind its Cargo feature.
struct ServiceCodegen;

impl ServiceGenerator for ServiceCodegen {
    fn generate(&mut self, mut service: Service, buffer: &mut String) {
        let client = tonic_builder().client_mod_attribute(".", r#"#[cfg(feature = "client")]"#);
        client.build_server(false).service_generator().generate(service.clone(), buffer);
        for method in &mut service.methods {
            let service_and_method = (service.proto_name.as_str(), method.proto_name.as_str());
            if SPLICED_METHODS.contains(&service_and_method) {
                let type_name = mem::take(&mut method.output_type);
                method.output_type = format!("crate::spliced::{type_name}");
            }
        }
        let server = tonic_builder().server_mod_attribute(".", r#"#[cfg(feature = "server")]"#);
        server.build_client(false).service_generator().generate(service, buffer);
    }
}

/// Returns a tonic builder that omits the `connect` functions, because the caller chooses the
/// transport and passes in a channel.
fn tonic_builder() -> tonic_prost_build::Builder {
    tonic_prost_build::configure().build_transport(false)
}
