//! An attacker at the address of a stopped member, with a certificate of its name but without its
//! key.

use super::attacker::{Target, frame};
use bytes::Bytes;
use holdfast_certs::{ServerTls, ServerTlsSettings, accept};
use holdfast_proto::peer as pb;
use holdfast_tests::{cluster::ClusterOptions, holdfast_only};
use http::{HeaderMap, HeaderValue, Response};
use std::{sync::Arc, time::Duration};
use tokio::{net::TcpListener, task::JoinHandle};

/// Longer than a member would need to accept the attacker's claims: it asks every five seconds
/// while it has no leader.
const LONG_ENOUGH: Duration = Duration::from_secs(15);

/// The response to each method: a message or a refusal.
type Answer = Arc<dyn Fn(&str) -> Result<Vec<u8>, &'static str> + Send + Sync>;

/// Serves the peer port of the stopped member `index` with a certificate of its name.
async fn impersonate(target: &Target, index: usize, answer: Answer) -> JoinHandle<()> {
    let files = target.write(&target.member_certificate(index));
    let mut settings = ServerTlsSettings::new(&files.0, &files.1);
    settings.alpn = vec!["h2".to_owned()];
    let tls = Arc::new(ServerTls::load(settings).unwrap());
    let port = target.cluster.member(index).peer_port();
    let listener = TcpListener::bind(("127.0.0.1", port)).await.unwrap();
    tokio::spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            let (tls, answer) = (tls.clone(), answer.clone());
            tokio::spawn(async move {
                let (io, _) = accept(&tls, tcp).await.ok()?;
                let mut connection = h2::server::handshake(io).await.ok()?;
                while let Some(Ok((request, respond))) = connection.accept().await {
                    let method = request.uri().path().rsplit('/').next().unwrap_or_default();
                    say(respond, answer(method)).ok()?;
                }
                Some(())
            });
        }
    })
}

fn say(
    mut respond: h2::server::SendResponse<Bytes>,
    answer: Result<Vec<u8>, &'static str>,
) -> Result<(), h2::Error> {
    let mut head = Response::new(());
    let headers = head.headers_mut();
    headers.insert("content-type", HeaderValue::from_static("application/grpc"));
    match answer {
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

/// Starts the last of three members while only the attacker can be reached. Returns its log, and
/// whether it is still running.
async fn alone_with(answer: impl Fn(&Target) -> Answer) -> (Vec<String>, bool) {
    let mut target = Target::with(ClusterOptions::new()).await;
    let answer = answer(&target);
    let mark = target.cluster.member(2).log().len();
    target.cluster.kill(0);
    target.cluster.kill(1);
    let impostor = impersonate(&target, 0, answer).await;
    let ended = tokio::task::block_in_place(|| target.cluster.wait_exit(2, LONG_ENOUGH));
    impostor.abort();
    (
        target.cluster.member(2).log().lines()[mark..].to_vec(),
        !ended,
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: watches the member for 15 s"]
async fn nobody_without_the_key_declares_a_member_removed() {
    holdfast_only!();
    let (log, goes_on) = alone_with(|_| Arc::new(|_| Err("removed"))).await;
    assert!(goes_on, "{log:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: watches the member for 15 s"]
async fn nobody_without_the_key_introduces_members() {
    holdfast_only!();
    let answers = |target: &Target| -> Answer {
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
    let (log, goes_on) = alone_with(answers).await;
    assert!(goes_on);
    let believed = log.iter().find(|line| line.contains("\"666\""));
    assert_eq!(believed, None);
}
