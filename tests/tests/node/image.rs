//! `ETCD_ROOT_PASSWORD` of the container image. deploy/package-drill tests the image itself.

use holdfast_tests::{Server, ServerOptions, holdfast_only, wire::put};

fn with_password(password: &str) -> ServerOptions {
    ServerOptions::etcd()
        .env("HOLDFAST_IMAGE", "true")
        .env("ETCD_ROOT_PASSWORD", password)
}

#[tokio::test]
async fn the_root_password_protects_a_new_cluster_and_later_ones_do_not_replace_it() {
    holdfast_only!();
    let mut server = Server::start_with(with_password("first"));
    assert!(server.raw().await.put(put("key", "value")).await.is_err());
    server.terminate();
    server.restart_with(with_password("second"));
    let raw = server.raw().await;
    assert!(raw.login("root", "second").await.is_err());
    let root = raw.login("root", "first").await.unwrap();
    root.put(put("key", "value")).await.unwrap();
}
