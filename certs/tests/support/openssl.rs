//! The command line tool `openssl`, for certificates and clients that the libraries do not make.

use std::{
    path::Path,
    process::{Command, Stdio},
};

use holdfast_certs::{CertificateIdentity, HandshakeError, ServerTls, accept};

/// Runs `openssl`.
pub(crate) fn openssl(dir: &Path, args: &str) {
    let output = Command::new("openssl")
        .args(args.split(' '))
        .current_dir(dir)
        .output()
        .unwrap_or_else(|error| panic!("this test needs openssl: {error}"));
    assert!(output.status.success(), "openssl {args}: {output:?}");
}

/// One handshake with openssl's own client, because this crate's client accepts no such
/// certificates.
pub(crate) async fn openssl_client(
    tls: &ServerTls,
    dir: &Path,
    args: &str,
) -> Result<Option<CertificateIdentity>, HandshakeError> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = Command::new("openssl")
        .args(["s_client", "-quiet", "-connect"])
        .arg(listener.local_addr().unwrap().to_string())
        .args(args.split(' '))
        .current_dir(dir)
        .stdin(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let (socket, _) = listener.accept().await.unwrap();
    let accepted = accept(tls, socket).await;
    client.kill().unwrap();
    client.wait().unwrap();
    accepted.map(|(_, identity)| identity)
}
