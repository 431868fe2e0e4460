//! An attacker at the address of a stopped member, with a certificate of its name but without its
//! key.

use super::attacker::{Target, frame};
use bytes::Bytes;
use holdfast_certs::{ServerTls, ServerTlsSettings, accept};
use holdfast_harness::{cluster::ClusterOptions, holdfast_only};
use holdfast_proto::peer as pb;
use http::{HeaderMap, HeaderValue, Response};
use std::{sync::Arc, time::Duration};
use tokio::{net::TcpListener, task::JoinHandle};

/// Longer than a member would need to accept the attacker's claims: it asks every five seconds
/// while it has no leader.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(15);

/// The response to each method: a message or a refusal.
type Handler = Arc<dyn Fn(&str) -> Result<Vec<u8>, &'static str> + Send + Sync>;

/// Serves the peer port of the stopped member `index` with a certificate of its name.
async fn impersonate(target: &Target, index: usize, handler: Handler) -> JoinHandle<()> {
    let files = target.write(&target.member_certificate(index));
    let mut settings = ServerTlsSettings::new(&files.0, &files.1);
    settings.alpn = vec!["h2".to_owned()];
    let tls = Arc::new(ServerTls::load(settings).unwrap());
    let port = target.cluster.member(index).peer_port();
    let listener = TcpListener::bind(("127.0.0.1", port)).await.unwrap();
    tokio::spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            let (tls, handler) = (tls.clone(), handler.clone());
            tokio::spawn(async move {
                let (io, _) = accept(&tls, tcp).await.ok()?;
                let mut connection = h2::server::handshake(io).await.ok()?;
                while let Some(Ok((request, respond))) = connection.accept().await {
                    let method = request.uri().path().rsplit('/').next().unwrap_or_default();
                    send_response(respond, handler(method)).ok()?;
                }
                Some(())
            });
        }
    })
}

/// Sends the message, or the code `FailedPrecondition` (9) with the reason of the refusal.
fn send_response(
    mut respond: h2::server::SendResponse<Bytes>,
    handler: Result<Vec<u8>, &'static str>,
) -> Result<(), h2::Error> {
    let mut head = Response::new(());
    let headers = head.headers_mut();
    headers.insert("content-type", HeaderValue::from_static("application/grpc"));
    match handler {
        Ok(message) => {
            let mut body = respond.send_response(head, false)?;
            body.send_data(message.into(), false)?;
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", HeaderValue::from_static("0"));
            body.send_trailers(trailers)
        }
        Err(refusal) => {
            headers.insert("grpc-status", HeaderValue::from_static("9"));
            headers.insert("holdfast-refusal", HeaderValue::from_static(refusal));
            respond.send_response(head, true).map(drop)
        }
    }
}

/// Kills two of three members, and puts the attacker at the address of the first. Returns what the
/// remaining member logs from then on, and whether it is still running.
async fn start_beside_impostor(handler: impl Fn(&Target) -> Handler) -> (Vec<String>, bool) {
    let mut target = Target::with(ClusterOptions::new()).await;
    let handler = handler(&target);
    let mark = target.cluster.member(2).log().len();
    target.cluster.kill(0);
    target.cluster.kill(1);
    let impostor = impersonate(&target, 0, handler).await;
    let ended = tokio::task::block_in_place(|| target.cluster.wait_exit(2, OBSERVATION_PERIOD));
    impostor.abort();
    (
        target.cluster.member(2).log().lines()[mark..].to_vec(),
        !ended,
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: watches the member for 15 s"]
async fn an_impostor_without_the_member_key_cannot_declare_a_member_removed() {
    holdfast_only!();
    let (log, goes_on) = start_beside_impostor(|_| Arc::new(|_| Err("removed"))).await;
    assert!(goes_on, "{log:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: watches the member for 15 s"]
async fn an_impostor_without_the_member_key_cannot_introduce_members() {
    holdfast_only!();
    let responses = |target: &Target| -> Handler {
        let invented = pb::Member {
            id: 0x666,
            name: "m0".to_owned(),
            peer_urls: vec!["https://127.0.0.1:1".to_owned()],
            instance: 77,
            ..pb::Member::default()
        };
        let described = pb::DescribeResponse {
            was_removed: false,
            protocol: 2,
            cluster_id: target.cluster_id,
            member_id: invented.id,
            name: invented.name.clone(),
            instance: invented.instance,
            leader_id: invented.id,
            strict: true,
            version: Some(pb::Version::default()),
            members: vec![invented],
            ..pb::DescribeResponse::default()
        };
        let described = frame(&described);
        Arc::new(move |method| match method {
            "Describe" => Ok(described.clone()),
            _ => Err("not_met"),
        })
    };
    let (log, goes_on) = start_beside_impostor(responses).await;
    assert!(goes_on);
    // The log would show the invented member's id in hexadecimal.
    let believed = log.iter().find(|line| line.contains("\"666\""));
    assert_eq!(believed, None);
}
