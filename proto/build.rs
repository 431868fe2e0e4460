//! Generates the wire types and their clients.
//! protox compiles the `.proto` files, so no protoc needs to be installed.
//!
//! `peer.proto`, `fleet.proto` and `otlp.proto` are compiled separately. They are not part of the API,
//! and tests that examine all API descriptors must not include them.

use std::{env, error::Error, fs, path::PathBuf};

const FILES: [&str; 10] = [
    "kv", "auth", "rpc", "lock", "election", "health", "admin", "tenants", "import", "access",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let files = FILES.map(|name| format!("proto/{name}.proto"));
    let descriptors = protox::compile(files, ["proto"])?;
    fs::write(
        out.join("descriptors.bin"),
        protox::prost::Message::encode_to_vec(&descriptors),
    )?;

    let messages = out.join("messages");
    fs::create_dir_all(&messages)?;
    tonic_prost_build::configure()
        .out_dir(&messages)
        .build_server(false)
        .build_transport(false)
        .bytes(".")
        .compile_fds(descriptors)?;

    let peer = protox::compile(["proto/peer.proto"], ["proto"])?;
    fs::write(
        out.join("peer_descriptors.bin"),
        protox::prost::Message::encode_to_vec(&peer),
    )?;
    tonic_prost_build::configure()
        .out_dir(&messages)
        // Both ends implement the framing of messages themselves.
        .build_client(false)
        .build_server(false)
        .bytes(".")
        .compile_fds(peer)?;

    tonic_prost_build::configure()
        .out_dir(&messages)
        .build_transport(false)
        .bytes(".")
        .compile_fds(protox::compile(["proto/fleet.proto"], ["proto"])?)?;

    tonic_prost_build::configure()
        .out_dir(&messages)
        .build_server(false)
        .build_transport(false)
        .compile_fds(protox::compile(["proto/otlp.proto"], ["proto"])?)?;
    Ok(())
}
