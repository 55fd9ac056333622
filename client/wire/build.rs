//! Compiles the .proto files with protox, so that protoc is not needed.
fn main() {
    println!("cargo:rerun-if-changed=proto");
    let files = [
        "proto/strandline.proto",
        "proto/operations.proto",
        "proto/access.proto",
        "proto/registry.proto",
        "proto/transactions.proto",
        "proto/links.proto",
        "proto/peer.proto",
    ];
    let files = protox::compile(files, ["proto"]).expect("proto files compile");
    tonic_prost_build::configure()
        .bytes(".")
        // A hash map has a different order in each process, and messages must not depend on it.
        .btree_map(".")
        // It has passwords and keys.
        .skip_debug([".strandline.v1.LinkLogin", ".strandline.v1.LinkTls"])
        .codec_path("crate::codec::PreallocatingCodec")
        .compile_fds(files)
        .expect("generated code");
}
