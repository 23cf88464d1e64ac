//! Generates Rust from the files in proto/ without protoc: messages that serialize to etcdctl's
//! JSON, and the path and response type of each RPC.

use std::{env, error::Error, fmt::Write as _, fs, path::PathBuf};

use prost_types::{DescriptorProto, FileDescriptorProto, field_descriptor_proto::Type};

/// The Protobuf files, each after those that it imports.
const FILES: [&str; 14] = [
    "kv.proto",
    "auth.proto",
    "rpc.proto",
    "v3lock.proto",
    "v3election.proto",
    "batch.proto",
    "history.proto",
    "tracking.proto",
    "backup.proto",
    "migration.proto",
    "cluster_version.proto",
    "replicas.proto",
    "watchers.proto",
    "trials.proto",
];

/// Read-only RPCs, which may be retried on another endpoint if no response arrives.
const READS: [&str; 23] = [
    "Range",
    "LeaseTimeToLive",
    "LeaseLeases",
    "MemberList",
    "Status",
    "Hash",
    "HashKV",
    "AuthStatus",
    "Authenticate",
    "UserGet",
    "UserList",
    "RoleGet",
    "RoleList",
    "Leader",
    "RevisionTimes",
    "ExpiringDirectories",
    "Changes",
    "Differences",
    "PurgedKeys",
    "GetWriteLimits",
    "ListTracked",
    "ListTrials",
    "GetClusterVersion",
];

/// Streaming RPCs that a member without a leader should reject, because it would never send
/// anything. A snapshot, by contrast, can come from such a member.
const STREAMS_NEEDING_LEADER: [&str; 2] = ["Watch", "LeaseKeepAlive"];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=../../proto");
    println!("cargo:rerun-if-changed=build.rs");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let descriptors = protox::compile(FILES, ["../../proto"])?;
    let mut messages = prost_build::Config::new();
    messages.bytes(["."]).include_file("messages.rs");
    for file in &descriptors.file {
        for message in &file.message_type {
            serialize_like_go(&mut messages, file.package(), message);
        }
    }
    messages.compile_fds(descriptors.clone())?;
    fs::write(out.join("rpcs.rs"), rpcs(&descriptors.file)?)?;
    Ok(())
}

/// Adds attributes that serialize a message as Go does: with the Protobuf field names, without
/// default values, with bytes in base64, and with enums as numbers.
fn serialize_like_go(config: &mut prost_build::Config, package: &str, message: &DescriptorProto) {
    const SKIP: &str = "skip_serializing_if = \"crate::rpc::api::is_default\"";
    let path = format!(".{package}.{}", message.name());
    // This only affects the field that holds a `oneof`; all others are renamed explicitly.
    config.message_attribute(
        &path,
        "#[derive(serde::Serialize)] #[serde(rename_all = \"PascalCase\")]",
    );
    for field in &message.field {
        let name = field.name();
        let is_repeated = field.label() == prost_types::field_descriptor_proto::Label::Repeated;
        let with = match (field.r#type(), is_repeated) {
            (Type::Bytes, false) => ", serialize_with = \"crate::rpc::api::base64\"",
            (Type::Bytes, true) => ", serialize_with = \"crate::rpc::api::base64_list\"",
            _ => "",
        };
        if let Some(index) = field.oneof_index {
            let oneof = message.oneof_decl[index as usize].name();
            let path = format!("{path}.{oneof}.{name}");
            config.field_attribute(path, format!("#[serde(rename = \"{name}\"{with})]"));
        } else {
            let path = format!("{path}.{name}");
            config.field_attribute(path, format!("#[serde(rename = \"{name}\", {SKIP}{with})]"));
        }
    }
    for oneof in &message.oneof_decl {
        let path = format!("{path}.{}", oneof.name());
        config.enum_attribute(path, "#[derive(serde::Serialize)]");
    }
}

/// Implements `Rpc` or `StreamRpc` for the request of each RPC.
fn rpcs(files: &[FileDescriptorProto]) -> Result<String, Box<dyn Error>> {
    let rust_path =
        |name: &str| name.trim_start_matches('.').replace('.', "::").replace("HashKV", "HashKv");
    let mut out = String::new();
    for file in files {
        for service in &file.service {
            for method in &service.method {
                let name = method.name();
                let path = format!("/{}.{}/{name}", file.package(), service.name());
                let request = rust_path(method.input_type());
                let response = rust_path(method.output_type());
                if method.client_streaming() || method.server_streaming() {
                    let needs_leader = STREAMS_NEEDING_LEADER.contains(&name);
                    writeln!(
                        out,
                        "impl StreamRpc for {request} {{ const PATH: &'static str = {path:?}; \
                         const NEEDS_LEADER: bool = {needs_leader}; type Response = {response}; }}"
                    )?;
                } else {
                    let is_read = READS.contains(&name);
                    writeln!(
                        out,
                        "impl Rpc for {request} {{ const PATH: &'static str = {path:?}; \
                         const IS_READ: bool = {is_read}; type Response = {response}; }}"
                    )?;
                }
            }
        }
    }
    Ok(out)
}
