//! Compiles the .proto files with protox, so that protoc is not needed.
fn main() {
    println!("cargo:rerun-if-changed=proto");
    let files = [
        "proto/strandline.proto",
        "proto/operations.proto",
        "proto/access.proto",
        "proto/registry.proto",
        "proto/transactions.proto",
        "proto/peer.proto",
    ];
    let files = protox::compile(files, ["proto"]).expect("proto files compile");
    tonic_prost_build::configure()
        .bytes(".")
        // A hash map has a different order in each process, and messages must not depend on it.
        .btree_map(".")
        .codec_path("crate::codec::PreallocatingCodec")
        .compile_fds(files)
        .expect("generated code");
}
