//! Compiles `proto/*.proto` with protox, so that no protoc has to be installed, and implements `Rpc`
//! for the request of each method.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::PathBuf;

use protox::prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor, ReflectMessage,
};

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
            code += &rpc(&method, operation.as_message().ok_or("the option op is no message")?);
            messages.insert(method.input().name().to_owned());
            messages.insert(method.output().name().to_owned());
        }
    }
    for message in messages {
        code += &format!("crate::codec::encoding!({message});\n");
    }
    std::fs::write(out.join("rpc.rs"), code)?;

    // Only fake servers implement the generated traits, and they need few of the methods.
    let mut builder = tonic_prost_build::configure().generate_default_stubs(true);
    builder = builder.bytes(".").btree_map(".").boxed(".quipu.v1.AccessChange.change.set_issuer");
    for message in pool.all_messages().filter(is_printable) {
        let path = format!(".{}", message.full_name());
        builder = builder.message_attribute(&path, "#[derive(serde::Serialize)]");
        builder = builder.field_attribute(format!("{path}.error"), "#[serde(skip)]");
    }
    Ok(builder.compile_fds(compiler.file_descriptor_set())?)
}

/// Whether a message can be printed as JSON, without its `error`. Bytes and enums cannot, because
/// they would appear as numbers.
fn is_printable(message: &MessageDescriptor) -> bool {
    let is_plain = |field: FieldDescriptor| {
        let kind = field.kind();
        field.name() == "error"
            || !matches!(kind, Kind::Bytes | Kind::Enum(_))
                && field.containing_oneof().is_none_or(|oneof| oneof.is_synthetic())
                && kind.as_message().is_none_or(is_printable)
    };
    let is_result = message.package_name() == "quipu.v1" && !message.name().ends_with("Request");
    is_result && message.fields().all(is_plain)
}

/// The `impl Rpc` for the request of a method.
fn rpc(method: &MethodDescriptor, operation: &DynamicMessage) -> String {
    let (request, response) = (method.input(), method.output());
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let name = snake_case(request.name().trim_end_matches("Request"));
    let mut code = format!("impl crate::Rpc for {} {{\n", request.name());
    code += &format!("type Response = {};\n", response.name());
    code += &format!("const PATH: &'static str = {path:?};\n");
    code += &format!("const NAME: &'static str = {name:?};\n");
    code += "const OPERATION: Operation = Operation {";
    for field in operation.descriptor().fields() {
        let value = operation.get_field(&field);
        let text = value.as_bool().map(|it| it.to_string());
        let text = text.or_else(|| value.as_u32().map(|it| it.to_string()));
        let text = text.or_else(|| value.as_enum_number().map(|it| it.to_string()));
        code += &format!("{}: {},", field.name(), text.expect("a flag, a number or an enum"));
    }
    code += "};\n";
    if has(&request, "timeout_ms") {
        code += "fn timeout_ms(&mut self) -> Option<&mut u32> { Some(&mut self.timeout_ms) }\n";
    }
    if has(&request, "validate_only") {
        code += "fn is_validate_only(&self) -> bool { self.validate_only }\n";
    }
    let mut first = String::from("None");
    if has(&response, "error") {
        code += "fn error(it: &mut Self::Response) -> Option<&mut Option<Error>> {";
        code += "Some(&mut it.error) }\n";
        first = "_it.error.as_ref()".to_owned();
    }
    for list in response.fields().filter(|field| field.is_list()) {
        if list.kind().as_message().is_some_and(|item| has(item, "error")) {
            let name = list.name();
            first += &format!(".or_else(|| _it.{name}.iter().find_map(|it| it.error.as_ref()))");
        }
    }
    code + &format!("fn first_error(_it: &Self::Response) -> Option<&Error> {{ {first} }}\n}}\n")
}

fn has(message: &MessageDescriptor, field: &str) -> bool {
    message.get_field_by_name(field).is_some()
}

fn snake_case(name: &str) -> String {
    let letters = name.chars().flat_map(|it| [it.is_uppercase().then_some('_'), Some(it)]);
    letters.flatten().skip(1).collect::<String>().to_lowercase()
}
