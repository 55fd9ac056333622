//! Generates the Rust code of the .proto files. The code is committed, so that applications build no compiler for them.

use prost_build::{Comments, Config, Service, ServiceGenerator};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

/// The directory of the generated code, from the root of the workspace.
pub const GENERATED: &str = "client/wire/src/generated";

/// Writes one file for each package into `directory`.
///
/// # Errors
/// If a .proto file is invalid, or the code cannot be written.
pub fn generate(directory: &Path) -> io::Result<()> {
    let files = [
        "strandline.proto",
        "operations.proto",
        "access.proto",
        "registry.proto",
        "transactions.proto",
        "links.proto",
        "queues.proto",
        "peer.proto",
    ];
    let files = protox::compile(files, [crate::root().join("client/wire/proto")])
        .map_err(|error| io::Error::other(format!("{error:?}")))?;
    Config::new()
        .out_dir(directory)
        .bytes(["."])
        // A hash map has a different order in each process, and messages must not depend on it.
        .btree_map(["."])
        // It has passwords and keys.
        .skip_debug([".strandline.v1.LinkLogin", ".strandline.v1.LinkTls"])
        .service_generator(Box::<Stubs>::default())
        .compile_fds(files)
}

/// Writes each service as calls of the macros in `client/wire/src/rpc/stubs.rs`.
#[derive(Default)]
struct Stubs {
    /// Full names of the messages that implement `rpc::Unary` so far.
    messages: BTreeSet<String>,
}

impl ServiceGenerator for Stubs {
    fn generate(&mut self, service: Service, code: &mut String) {
        let (name, module) = (&service.name, service.name.to_lowercase());
        let full_name = format!("{}.{}", service.package, service.proto_name);
        let mut methods = String::new();
        for method in &service.methods {
            let (request, response) = (&method.input_type, &method.output_type);
            let kind = match (method.client_streaming, method.server_streaming) {
                (false, false) => "unary",
                (false, true) => "server_streaming",
                (true, true) => "streaming",
                (true, false) => {
                    panic!("{full_name}.{}: src/rpc has no stub for client streaming", method.name)
                }
            };
            for (full, message) in
                [(&method.input_proto_type, request), (&method.output_proto_type, response)]
            {
                if kind == "unary" && self.messages.insert(full.clone()) {
                    *code += &format!("crate::rpc::stubs::message!({message});\n");
                }
            }
            let (doc, function, rpc) = (doc(&method.comments), &method.name, &method.proto_name);
            methods += &format!(
                "{doc}{kind} {function}({request}) -> {response}, {rpc}Stream, \"/{full_name}/{rpc}\";\n"
            );
        }
        let names = format!("{name}, {module}_client::{name}Client, {module}_server::{name}Server");
        *code += &format!(
            "crate::rpc::stubs::service! {{ {}{names}, {full_name:?};\n{methods} }}\n",
            doc(&service.comments)
        );
    }
}

fn doc(comments: &Comments) -> String {
    comments.leading.iter().map(|line| format!("#[doc = {line:?}]\n")).collect()
}
