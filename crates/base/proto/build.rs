//! Compiles `proto/*.proto` with protox, so that no protoc has to be installed, and implements `Rpc`
//! for the request of each method.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::PathBuf;

use protox::prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor, ReflectMessage,
    Value,
};

/// The enums that messages print by name. `src/enums.rs` has the names.
const PRINTED_ENUMS: [&str; 3] = ["GroupState", "QueueEntryState", "TransactionState"];

fn main() -> Result<(), Box<dyn Error>> {
    // Read the variable when the script runs and not when it is compiled, because checkouts that
    // share a target directory also share this build script binary. `proto` is a link to the
    // top-level directory, which `cargo package` replaces with the files.
    let root = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?).join("proto");
    let mut files: Vec<PathBuf> = std::fs::read_dir(&root)?
        .filter_map(|entry| entry.ok().map(|entry| entry.path()))
        .filter(|path| path.extension().is_some_and(|ending| ending == "proto"))
        .collect();
    files.sort();

    // Watch the files by relative path. Do not watch the directory, whose modification time differs
    // in each checkout. A new file still triggers a rebuild, because adding it also changes a
    // watched file: another `.proto` file or `src/lib.rs` has to reference it.
    println!("cargo::rerun-if-changed=src/lib.rs");
    for file in files.iter().filter_map(|file| file.file_name()) {
        println!("cargo::rerun-if-changed=proto/{}", file.display());
    }

    let mut compiler = protox::Compiler::new([&root])?;
    compiler.include_source_info(true).include_imports(true).open_files(&files)?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), compiler.encode_file_descriptor_set())?;

    let pool = compiler.descriptor_pool();
    let op = pool.get_extension_by_name("quipu.v1.op").ok_or("the option op is not defined")?;
    let mut code = String::new();
    let mut messages = BTreeSet::new();
    for service in pool.services() {
        for method in service.methods() {
            let options = method.options();
            let operation = options.get_extension(&op);
            code +=
                &rpc_impl(&method, operation.as_message().ok_or("the option op is no message")?);
            messages.insert(method.input().name().to_owned());
            messages.insert(method.output().name().to_owned());
        }
    }
    for message in messages {
        code += &format!("crate::codec::encoding!({message});\n");
    }
    std::fs::write(out.join("rpc.rs"), code)?;

    // Only fake servers implement the generated traits, and they need few of the methods.
    let mut builder = tonic_prost_build::configure()
        .generate_default_stubs(true)
        .bytes(".")
        .btree_map(".")
        .skip_debug([".quipu.v1.CancelDelayedRequest"])
        .boxed(".quipu.v1.AccessChange.change.set_issuer");
    for message in pool.all_messages().filter(is_printable) {
        let path = format!(".{}", message.full_name());
        builder = builder.message_attribute(&path, "#[derive(serde::Serialize)]");
        builder = builder.field_attribute(format!("{path}.error"), "#[serde(skip)]");
        for field in message.fields() {
            if let Kind::Enum(field_type) = field.kind() {
                let function = format!("crate::enums::serialize_name::<{}, _>", field_type.name());
                let attribute = format!("#[serde(serialize_with = {function:?})]");
                builder = builder.field_attribute(format!("{path}.{}", field.name()), attribute);
            }
        }
    }
    Ok(builder.compile_fds(compiler.file_descriptor_set())?)
}

/// Whether a message can be printed as JSON, without its `error`. Bytes and most enums cannot,
/// because they would appear as numbers.
fn is_printable(message: &MessageDescriptor) -> bool {
    let is_result = message.package_name() == "quipu.v1" && !message.name().ends_with("Request");
    is_result && message.fields().all(|field| field.name() == "error" || is_printable_field(&field))
}

fn is_printable_field(field: &FieldDescriptor) -> bool {
    let kind = field.kind();
    // Protobuf wraps each `optional` field in a synthetic oneof.
    let is_in_oneof = field.containing_oneof().is_some_and(|oneof| !oneof.is_synthetic());
    !matches!(kind, Kind::Bytes)
        && kind.as_enum().is_none_or(|it| PRINTED_ENUMS.contains(&it.name()))
        && !is_in_oneof
        && kind.as_message().is_none_or(is_printable)
}

/// The `impl Rpc` for the request of a method.
fn rpc_impl(method: &MethodDescriptor, operation: &DynamicMessage) -> String {
    let request = method.input();
    let response = method.output();
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let name = snake_case(request.name().trim_end_matches("Request"));

    let mut code = format!("impl crate::Rpc for {} {{\n", request.name());
    code += &format!("type Response = {};\n", response.name());
    code += &format!("const PATH: &'static str = {path:?};\n");
    code += &format!("const NAME: &'static str = {name:?};\n");
    code += "const OPERATION: Operation = Operation {";
    for field in operation.descriptor().fields() {
        code += &format!("{}: {},", field.name(), literal(&operation.get_field(&field)));
    }
    code += "};\n";

    if has_field(&request, "timeout_ms") {
        code += "fn timeout_ms(&mut self) -> Option<&mut u32> { Some(&mut self.timeout_ms) }\n";
    }
    if has_field(&request, "validate_only") {
        code += "fn is_validate_only(&self) -> bool { self.validate_only }\n";
    }
    code += &error_methods(&response);
    code + "}\n"
}

/// The value of a field of the option `op`, as Rust code.
fn literal(value: &Value) -> String {
    if let Some(flag) = value.as_bool() {
        flag.to_string()
    } else if let Some(number) = value.as_u32() {
        number.to_string()
    } else {
        value.as_enum_number().expect("a flag, a number or an enum").to_string()
    }
}

/// The methods `error` and `first_error` of `Rpc`.
fn error_methods(response: &MessageDescriptor) -> String {
    let mut code = String::new();
    let mut first = String::from("None");
    if has_field(response, "error") {
        code += "fn error(it: &mut Self::Response) -> Option<&mut Option<Error>> {";
        code += "Some(&mut it.error) }\n";
        first = "_it.error.as_ref()".to_owned();
    }
    for list in response.fields().filter(|field| field.is_list()) {
        if list.kind().as_message().is_some_and(|item| has_field(item, "error")) {
            let name = list.name();
            first += &format!(".or_else(|| _it.{name}.iter().find_map(|it| it.error.as_ref()))");
        }
    }
    code + &format!("fn first_error(_it: &Self::Response) -> Option<&Error> {{ {first} }}\n")
}

fn has_field(message: &MessageDescriptor, field: &str) -> bool {
    message.get_field_by_name(field).is_some()
}

fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}
