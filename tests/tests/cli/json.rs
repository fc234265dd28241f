//! `-o json` is a stable format. Each command of `tests/golden/json.txt` runs against a node that returns
//! made-up responses, and must print the two lines that follow it: one for responses with every
//! field set, and one for responses with few. To add a command, add its first line and run the test.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Result, ensure};
use axum::http::Uri;
use bytes::Bytes;
use prost::{Message, encoding};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};
use quipu_proto::v1;
use tokio::net::TcpListener;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

use super::operator::Operator;

struct Node {
    address: String,
    is_full: bool,
    /// The type of each method's response, by path.
    responses: BTreeMap<String, String>,
    messages: BTreeMap<String, DescriptorProto>,
}

impl Node {
    /// Starts a node, and returns its address.
    async fn start(is_full: bool) -> Result<String> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let (mut responses, mut messages) = (BTreeMap::new(), BTreeMap::new());
        for file in FileDescriptorSet::decode(quipu_proto::DESCRIPTORS)?.file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    responses.insert(path, method.output_type().to_owned());
                }
            }
            for message in &file.message_type {
                let name = format!(".{}.{}", file.package(), message.name());
                for nested in &message.nested_type {
                    messages.insert(format!("{name}.{}", nested.name()), nested.clone());
                }
                messages.insert(name, message.clone());
            }
        }
        let node = Arc::new(Self { address: address.clone(), is_full, responses, messages });
        let respond = move |uri: Uri, _: Bytes| {
            let headers = [("content-type", "application/grpc"), ("grpc-status", "0")];
            std::future::ready((headers, node.respond(uri.path())))
        };
        let server = Server::builder().add_routes(axum::Router::new().fallback(respond).into());
        tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));
        Ok(address)
    }

    fn respond(&self, path: &str) -> Vec<u8> {
        let message = if path.ends_with("/Metadata") {
            let address = self.address.clone();
            let node = v1::Node { node_id: 1, address, is_alive: true, ..<_>::default() };
            v1::MetadataResponse { nodes: vec![node], ..<_>::default() }.encode_to_vec()
        } else {
            self.message(&self.responses[path], true)
        };
        let length = u32::try_from(message.len()).expect("the message is small");
        [&[0][..], &length.to_be_bytes()[..], &message[..]].concat()
    }

    /// A number is that of its field, and a text is the name of its field, unless the client needs
    /// another value. A list has one item.
    fn message(&self, name: &str, is_response: bool) -> Vec<u8> {
        let is_set = |field: &&FieldDescriptorProto| {
            let is_part = is_response || field.label() == Label::Repeated;
            let is_required =
                field.name() == "enforcement" || (field.r#type() == Type::Message && is_part);
            field.name() != "error" && (self.is_full || is_required)
        };
        let mut out = Vec::new();
        for field in self.messages[name].field.iter().filter(is_set) {
            let (tag, kind) = (field.number().unsigned_abs(), field.r#type());
            if kind == Type::Message {
                encoding::bytes::encode(tag, &self.message(field.type_name(), false), &mut out);
            } else if kind == Type::Bytes {
                encoding::bytes::encode(tag, &vec![7_u8; 16], &mut out);
            } else if kind == Type::String {
                encoding::string::encode(tag, &text(name, field.name()).to_owned(), &mut out);
            } else if kind == Type::Fixed64 {
                encoding::fixed64::encode(tag, &1, &mut out);
            } else if field.type_name() == ".quipu.v1.QueueEntryState" {
                // The first state has no end time to print.
                encoding::int32::encode(tag, &v1::QueueEntryState::Locked.into(), &mut out);
            } else {
                let is_one = kind == Type::Enum || field.name() == "replica_nodes";
                // A list is complete only if this equals `shards`, which is field 2.
                let number = if field.name() == "coordinator_shards" { 2 } else { tag };
                encoding::uint32::encode(tag, if is_one { &1 } else { &number }, &mut out);
            }
        }
        out
    }
}

fn text<'a>(message: &str, field: &'a str) -> &'a str {
    match field {
        "format" => "AVRO",
        "guid" => "07070707-0707-0707-0707-070707070707",
        "compatibility" => "FULL",
        "policy" if message.contains("Schema") => "LENIENT",
        "mode" => "READONLY",
        _ => field,
    }
}

#[tokio::test]
async fn commands_print_the_json_of_the_golden_file() -> Result<()> {
    let path = quipu_testkit::package_dir().join("golden/json.txt");
    let (golden, operator) = (std::fs::read_to_string(&path)?, Operator::new()?);
    std::fs::write(operator.home().join("fees.avsc"), "\"int\"")?;
    let nodes = [Node::start(true).await?, Node::start(false).await?];
    let mut printed = String::new();
    for command in golden.lines().filter_map(|line| line.strip_prefix("$ quipu ")) {
        printed += &format!("$ quipu {command}\n");
        let args = Vec::from_iter(command.split(' ').chain(["-o", "json"]));
        for address in &nodes {
            let ended = operator.run_with(&args, &[("QUIPU_SERVERS", address.as_str())]).await?;
            let line: String = ended.stdout.lines().map(str::trim).collect();
            printed += &format!("{line} (exit {})\n", ended.code.unwrap_or(-1));
        }
    }
    let changed = printed.lines().filter(|line| !golden.lines().any(|it| it == *line));
    let changed = Vec::from_iter(changed).join("\n");
    ensure!(printed == golden, "new lines:\n{changed}\n\nall of {}:\n{printed}", path.display());
    Ok(())
}
