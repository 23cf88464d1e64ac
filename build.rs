//! Generates Rust code from the files in `proto/`, without `protoc`: the messages with their
//! Protobuf and JSON encodings, and the descriptors and symbol names for gRPC server reflection.
//! Also embeds the dashboard files in `ui/`, and checks that the libraries have their settings.

use std::{
    collections::BTreeMap,
    env,
    error::Error,
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

use prost::Message as _;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FileDescriptorProto,
    field_descriptor_proto::{Label, Type},
};

/// The Protobuf files, each listed after its imports.
const FILES: [&str; 17] = [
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
    "tokens.proto",
    "health.proto",
    "reflection.proto",
];
/// Handwritten types, which let key-value pairs and events be sent in the store's own
/// representation.
const HANDWRITTEN: [(&str, &str); 2] = [
    (".mvccpb.KeyValue", "crate::http::v3::pb::KeyValue"),
    (".mvccpb.Event", "crate::http::v3::pb::Event"),
];

/// Messages that contain passwords or tokens. Their `Debug` implementations are handwritten.
const SECRETS: [&str; 7] = [
    ".authpb.User",
    ".callboardpb.ImportUserRequest",
    ".callboardpb.RevokeTokenRequest",
    ".etcdserverpb.AuthenticateRequest",
    ".etcdserverpb.AuthenticateResponse",
    ".etcdserverpb.AuthUserAddRequest",
    ".etcdserverpb.AuthUserChangePasswordRequest",
];

/// The variables of `.cargo/config.toml` that change how libraries are built. No feature replaces them.
const LIBRARY_VARIABLES: [&str; 2] = ["AWS_LC_SYS_NO_JITTER_ENTROPY", "MIMALLOC_DEFINES"];

/// Fails the build if Cargo has not read `.cargo/config.toml`, as with `cargo install --git`. Cargo
/// would not show a warning there. Any value counts as a deliberate choice.
fn check_variables() -> Result<(), Box<dyn Error>> {
    for name in LIBRARY_VARIABLES {
        println!("cargo:rerun-if-env-changed={name}");
    }
    if LIBRARY_VARIABLES.iter().all(|name| env::var_os(name).is_some()) {
        return Ok(());
    }
    let config = fs::read_to_string(".cargo/config.toml")?;
    let settings = config.lines().filter_map(|line| line.split_once(" = "));
    let needed = settings.filter(|(name, _)| LIBRARY_VARIABLES.contains(name));
    let needed: Vec<_> = needed.map(|(name, value)| format!("{name}={value}")).collect();
    println!(
        "cargo::error=Cargo has not read Callboard's .cargo/config.toml, so the binary would use more \
         memory, and its commands with TLS would be slower. Build in the source tree, or first run: \
         export {}",
        needed.join(" ")
    );
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    println!("cargo:rerun-if-changed=ui");
    println!("cargo:rerun-if-changed=build.rs");
    check_variables()?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let descriptors = protox::compile(FILES, ["proto"])?;

    let mut messages = prost_build::Config::new();
    for (name, rust_path) in HANDWRITTEN {
        messages.extern_path(name, rust_path);
    }
    // gRPC's built-in services have no JSON encoding.
    let with_json: Vec<_> =
        descriptors.file.iter().filter(|file| !file.package().starts_with("grpc.")).collect();
    fs::write(out.join("enums.rs"), derive_json(&mut messages, &with_json))?;
    messages
        .bytes(["."])
        .skip_debug(SECRETS)
        .include_file("messages.rs")
        .compile_fds(descriptors.clone())?;

    fs::write(out.join("reflection.rs"), reflection(&out, &descriptors.file)?)?;
    fs::write(out.join("gateway.rs"), gateway(&with_json))?;
    fs::write(out.join("ui.rs"), dashboard()?)?;
    Ok(())
}

/// Returns the value names and numbers of each enum, keyed by its fully qualified name.
fn enums<'a>(files: &[&'a FileDescriptorProto]) -> BTreeMap<String, Vec<(&'a str, i32)>> {
    let mut enums = BTreeMap::new();
    let mut add = |scope: &str, declared: &'a [EnumDescriptorProto]| {
        for each in declared {
            let values = each.value.iter().map(|value| (value.name(), value.number()));
            enums.insert(format!(".{scope}.{}", each.name()), values.collect());
        }
    };
    for file in files {
        add(file.package(), &file.enum_type);
        for message in &file.message_type {
            add(&format!("{}.{}", file.package(), message.name()), &message.enum_type);
        }
    }
    enums
}

/// Configures the messages to derive their JSON encoding, using the helpers in
/// `src/http/v3/pb/json.rs`. Returns the enum table for that module.
fn derive_json(config: &mut prost_build::Config, files: &[&FileDescriptorProto]) -> String {
    const DERIVE: &str = "#[derive(serde::Serialize)]";
    const JSON: &str = "crate::http::v3::pb::json";
    let enums = enums(files);
    for (file, message) in files.iter().flat_map(|f| f.message_type.iter().map(move |m| (f, m))) {
        // With a leading dot, the path would also match everything nested in the message.
        let path = format!("{}.{}", file.package(), message.name());
        config.message_attribute(&path, DERIVE);
        for oneof in &message.oneof_decl {
            let path = format!("{path}.{}", oneof.name());
            config.enum_attribute(&path, DERIVE).field_attribute(&path, "#[serde(flatten)]");
        }
        for field in &message.field {
            let (name, is_list) = (field.name(), field.label() == Label::Repeated);
            let list = if is_list { "_list" } else { "" };
            let function = match field.r#type() {
                Type::Int64 | Type::Uint64 => Some(format!("quoted{list}")),
                Type::Bytes => Some(format!("base64{list}")),
                Type::Enum => {
                    let index = enums.keys().position(|name| name == field.type_name());
                    index.map(|index| format!("enum_name{list}::<{index}, _>"))
                }
                _ => None,
            };
            let mut options = format!("rename = {name:?}");
            if let Some(function) = function {
                _ = write!(options, ", serialize_with = \"{JSON}::{function}\"");
            }
            let path = if let Some(oneof) = field.oneof_index {
                format!("{path}.{}.{name}", message.oneof_decl[oneof as usize].name())
            } else {
                let is_default = match field.r#type() {
                    _ if is_list => "Vec::is_empty",
                    Type::Message => "Option::is_none",
                    _ => &format!("{JSON}::is_default"),
                };
                _ = write!(options, ", skip_serializing_if = {is_default:?}");
                format!("{path}.{name}")
            };
            config.field_attribute(path, format!("#[serde({options})]"));
        }
    }
    let rows: Vec<_> = enums.values().map(|values| format!("&{values:?}")).collect();
    format!("&[{}]", rows.join(",\n"))
}

/// Generates the JSON gateway's tables: the fields of each message and the request type of each
/// RPC.
fn gateway(files: &[&FileDescriptorProto]) -> String {
    let messages: Vec<(String, &DescriptorProto)> = files
        .iter()
        .flat_map(|file| {
            let messages = file.message_type.iter();
            messages.map(|message| (format!(".{}.{}", file.package(), message.name()), message))
        })
        .collect();
    let index = |name: &str| {
        let found = messages.iter().position(|(message, _)| message == name);
        found.unwrap_or_else(|| panic!("{name} is not a top-level message"))
    };
    let enums = enums(files);
    let mut out = String::from("/// All messages.\npub const MESSAGES: &[Message] = &[\n");
    for (_, message) in &messages {
        out.push_str("Message { fields: &[\n");
        for field in &message.field {
            let kind = match field.r#type() {
                Type::Bool => "Bool".to_owned(),
                Type::Int32 => "Int32".to_owned(),
                Type::Int64 => "Int64".to_owned(),
                Type::Uint32 => "Uint32".to_owned(),
                Type::Uint64 => "Uint64".to_owned(),
                Type::String => "String".to_owned(),
                Type::Bytes => "Bytes".to_owned(),
                Type::Message => format!("Message({})", index(field.type_name())),
                Type::Enum => format!("Enum(&{:?})", enums[field.type_name()]),
                other => panic!("field {}: the gateway does not support {other:?}", field.name()),
            };
            let (name, json_name, number) = (field.name(), field.json_name(), field.number());
            let (is_repeated, oneof) = (field.label() == Label::Repeated, field.oneof_index);
            _ = writeln!(
                out,
                "Field {{ name: {name:?}, json_name: {json_name:?}, number: {number}, \
                 kind: Kind::{kind}, is_repeated: {is_repeated}, oneof: {oneof:?} }},"
            );
        }
        out.push_str("] },\n");
    }
    out.push_str("];\n");
    let mut requests = BTreeMap::new();
    for file in files {
        for service in &file.service {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                requests.insert(path, index(method.input_type()));
            }
        }
    }
    let requests: Vec<_> = requests.into_iter().collect();
    out.push_str("/// The gRPC path and request message of each RPC, sorted by path.\n");
    _ = writeln!(out, "pub const REQUESTS: &[(&str, usize)] = &{requests:?};");
    out
}

/// Generates a table of `(file name, encoded descriptor, declared symbols)`.
fn reflection(out: &Path, files: &[FileDescriptorProto]) -> Result<String, Box<dyn Error>> {
    let mut table = String::from("&[\n");
    for file in files {
        let name = file.name();
        let encoded = out.join(format!("{name}.bin"));
        fs::write(&encoded, file.encode_to_vec())?;
        let mut symbols = Vec::new();
        let package = file.package();
        for service in &file.service {
            symbols.push(format!("{package}.{}", service.name()));
            let methods = service.method.iter();
            symbols.extend(methods.map(|m| format!("{package}.{}.{}", service.name(), m.name())));
        }
        for message in &file.message_type {
            symbols.push(format!("{package}.{}", message.name()));
            let nested = message.enum_type.iter();
            symbols.extend(nested.map(|e| format!("{package}.{}.{}", message.name(), e.name())));
        }
        symbols.extend(file.enum_type.iter().map(|e| format!("{package}.{}", e.name())));
        let encoded = encoded.display().to_string();
        writeln!(table, "    ({name:?}, include_bytes!({encoded:?}), &{symbols:?}),")?;
    }
    table.push(']');
    Ok(table)
}

/// Generates the table of dashboard files that `src/http/ui.rs` serves, sorted by name.
fn dashboard() -> Result<String, Box<dyn Error>> {
    let mut files = BTreeMap::new();
    collect_files(&Path::new("ui").canonicalize()?, "", &mut files)?;
    let mut table = String::from("&[\n");
    for (name, path) in files {
        let content_type = match path.extension().and_then(|extension| extension.to_str()) {
            Some("html") => "text/html; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => return Err(format!("ui/{name}: unsupported file extension").into()),
        };
        // The ETag is the FNV-1a hash of the content.
        let hash = fs::read(&path)?.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
        });
        let (path, etag) = (path.display().to_string(), format!("\"{hash:x}\""));
        writeln!(
            table,
            "UiFile {{ name: {name:?}, content_type: {content_type:?}, etag: {etag:?}, \
             content: include_bytes!({path:?}) }},"
        )?;
    }
    table.push(']');
    Ok(table)
}

/// Adds all files under `directory` to `files`, keyed by `prefix` plus their relative URL path.
fn collect_files(
    directory: &Path,
    prefix: &str,
    files: &mut BTreeMap<String, PathBuf>,
) -> Result<(), Box<dyn Error>> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str());
        let name = name.ok_or_else(|| format!("{}: file name is not UTF-8", path.display()))?;
        let name = format!("{prefix}{name}");
        if path.is_dir() {
            collect_files(&path, &format!("{name}/"), files)?;
        } else {
            files.insert(name, path);
        }
    }
    Ok(())
}
