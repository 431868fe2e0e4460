//! `ETCD_ROOT_PASSWORD` of the container image. tests/drills/packages tests the image itself.

use holdfast_harness::{Server, ServerOptions, fails, holdfast_only, unidentified, wire::put};
use tonic::Code;

fn with_password(password: &str) -> ServerOptions {
    ServerOptions::etcd()
        .env("HOLDFAST_IMAGE", "true")
        .env("ETCD_ROOT_PASSWORD", password)
}

#[tokio::test]
async fn the_root_password_protects_a_new_cluster_and_later_ones_do_not_replace_it() {
    holdfast_only!();
    let mut server = Server::start_with(with_password("first"));
    unidentified(server.raw().await.put(put("key", "value")).await);
    server.terminate();
    server.restart_with(with_password("second"));
    let raw = server.raw().await;
    fails(
        raw.authenticate("root", "second").await,
        Code::InvalidArgument,
    );
    let root = raw.login("root", "first").await.unwrap();
    root.put(put("key", "value")).await.unwrap();
}
