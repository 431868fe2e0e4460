//! The Election service over gRPC.

use super::locks::{NO_LEASE, Waiter, etcdctl, grant, interrupt, until_queued};
use holdfast_harness::{
    MetadataChannel, Raw, Server, SharedServer,
    cluster::{Cluster, ClusterOptions},
    is_reference, refused, soon,
    wire::{b, get, revision, values},
};
use holdfast_proto::{
    mvccpb::KeyValue,
    v3electionpb::{self as pb, LeaderKey, election_client::ElectionClient},
};
use tokio::{sync::mpsc, task::JoinHandle};
use tonic::{Code, Status};

const NOT_LEADER: &str = "election: not leader";

fn service(raw: &Raw) -> ElectionClient<MetadataChannel> {
    ElectionClient::new(raw.carrier.clone())
}

pub(crate) async fn campaign(
    raw: &Raw,
    name: &str,
    lease: i64,
    value: &str,
) -> Result<pb::CampaignResponse, Status> {
    let (name, value) = (b(name), b(value));
    let request = pb::CampaignRequest { name, lease, value };
    let response = soon("an election", service(raw).campaign(request)).await;
    Ok(response?.into_inner())
}

/// Campaigns in an election that has no leader.
pub(crate) async fn win(raw: &Raw, name: &str, lease: i64, value: &str) -> LeaderKey {
    campaign(raw, name, lease, value)
        .await
        .unwrap()
        .leader
        .unwrap()
}

/// Joins the queue of an election, with the number of the lease as the value.
pub(crate) async fn candidate(
    raw: &Raw,
    name: &'static str,
    lease: i64,
) -> Waiter<pb::CampaignResponse> {
    let client = raw.clone();
    let call = async move { campaign(&client, name, lease, &lease.to_string()).await };
    Waiter::start(raw, &format!("{name}/{lease:x}"), call).await
}

pub(crate) async fn proclaim(raw: &Raw, leader: &LeaderKey, value: &str) -> Result<(), Status> {
    let (leader, value) = (Some(leader.clone()), b(value));
    let request = pb::ProclaimRequest { leader, value };
    service(raw).proclaim(request).await.map(drop)
}

pub(crate) async fn resign(raw: &Raw, leader: &LeaderKey) -> Result<(), Status> {
    let leader = Some(leader.clone());
    service(raw)
        .resign(pb::ResignRequest { leader })
        .await
        .map(drop)
}

pub(crate) async fn leader(raw: &Raw, name: &str) -> Result<KeyValue, Status> {
    let response = service(raw)
        .leader(pb::LeaderRequest { name: b(name) })
        .await;
    Ok(response?.into_inner().kv.unwrap())
}

/// A call of Observe. It runs in a task, because etcd sends no headers before there is a leader.
pub(crate) struct Observer {
    leaders: mpsc::UnboundedReceiver<Result<KeyValue, Status>>,
    task: JoinHandle<()>,
}

impl Observer {
    pub(crate) fn start(raw: &Raw, name: &str) -> Self {
        let (sender, leaders) = mpsc::unbounded_channel();
        let (mut service, name) = (service(raw), b(name));
        let task = tokio::spawn(async move {
            let follow = async {
                let mut stream = service.observe(pb::LeaderRequest { name }).await?;
                while let Some(message) = stream.get_mut().message().await? {
                    let _ = sender.send(Ok(message.kv.unwrap()));
                }
                Ok(())
            };
            if let Err(status) = follow.await {
                let _ = sender.send(Err(status));
            }
        });
        Self { leaders, task }
    }

    pub(crate) async fn next(&mut self) -> Result<KeyValue, Status> {
        soon("a leader", self.leaders.recv()).await.unwrap()
    }

    /// Checks the key and the value of the next message.
    pub(crate) async fn sees(&mut self, key: &str, value: &str) {
        let found = self.next().await.unwrap();
        assert_eq!((found.key, found.value), (b(key), b(value)));
    }
}

impl Drop for Observer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[tokio::test]
async fn a_campaign_writes_its_value_and_a_second_one_replaces_it() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    refused(
        leader(&raw, "e").await,
        Code::Unknown,
        "election: no leader",
    );
    refused(campaign(&raw, "e", 404, "A").await, Code::Unknown, NO_LEASE);
    grant(&raw, [1234]).await;
    let first = campaign(&raw, "e", 1234, "A").await.unwrap();
    let expected = LeaderKey {
        name: b("e"),
        key: b("e/4d2"),
        rev: 2,
        lease: 1234,
    };
    assert_eq!(
        (revision(&first.header), first.leader),
        (2, Some(expected.clone()))
    );
    // A repeated campaign writes its key again. In etcd, it does only if its value differs.
    let repeated = if is_reference() { 2 } else { 3 };
    assert_eq!(win(&raw, "e", 1234, "A").await, expected);
    assert_eq!(raw.revision().await, repeated);
    assert_eq!(win(&raw, "e", 1234, "B").await, expected);
    let found = leader(&raw, "e").await.unwrap();
    assert_eq!(
        (found.value, found.lease, found.mod_revision),
        (b("B"), 1234, repeated + 1)
    );

    // With lease 0, the server grants a lease of 60 seconds.
    let granted = win(&raw, "f", 0, "C").await;
    assert_eq!(granted.key, format!("f/{:x}", granted.lease));
    assert_eq!(raw.keep_alive(granted.lease).await.unwrap(), 60);
}

#[tokio::test]
async fn proclaim_and_resign_need_the_create_revision_of_the_key() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    grant(&raw, [1, 2]).await;
    let first = win(&raw, "e", 1, "A").await;
    let mut second = candidate(&raw, "e", 2).await;
    // With a wrong revision, Proclaim fails, and Resign succeeds without effect.
    let stale = LeaderKey {
        rev: first.rev + 1,
        ..first.clone()
    };
    refused(proclaim(&raw, &stale, "B").await, Code::Unknown, NOT_LEADER);
    resign(&raw, &stale).await.unwrap();
    assert_eq!(raw.revision().await, 3);
    proclaim(&raw, &first, "B").await.unwrap();
    let found = leader(&raw, "e").await.unwrap();
    assert_eq!((found.value, found.lease), (b("B"), 1));

    // A candidate that waits may change its own value, too.
    let waiting = LeaderKey {
        name: b("e"),
        key: b("e/2"),
        rev: 3,
        lease: 2,
    };
    proclaim(&raw, &waiting, "C").await.unwrap();
    assert_eq!(values(&raw.range(get("e/2")).await.unwrap()), ["C"]);
    second.assert_waiting().await;
    resign(&raw, &first).await.unwrap();
    let won = second.response().await.unwrap();
    assert_eq!((revision(&won.header), won.leader), (3, Some(waiting)));
    refused(proclaim(&raw, &first, "D").await, Code::Unknown, NOT_LEADER);

    let missing = "\"leader\" field must be provided";
    let response = service(&raw).proclaim(pb::ProclaimRequest::default()).await;
    refused(response, Code::Unknown, missing);
    let response = service(&raw).resign(pb::ResignRequest::default()).await;
    refused(response, Code::Unknown, missing);
}

/// Holds an election in which the two candidates and the observer use these clients.
async fn observe_an_election([one, other, observing]: [&Raw; 3]) {
    grant(one, 1..=3).await;
    let mut early = Observer::start(observing, "e");
    let first = win(one, "e", 1, "A").await;
    early.sees("e/1", "A").await;
    let second = candidate(other, "e", 2).await;
    for value in ["B", "C", "D"] {
        proclaim(other, &first, value).await.unwrap();
    }
    for value in ["B", "C", "D"] {
        early.sees("e/1", value).await;
    }
    // A new observer starts with the current value.
    let mut late = Observer::start(observing, "e");
    late.sees("e/1", "D").await;
    resign(one, &first).await.unwrap();
    second.response().await.unwrap();
    assert_eq!(leader(observing, "e").await.unwrap().key, "e/2");
    for observer in [&mut early, &mut late] {
        observer.sees("e/2", "2").await;
    }
    // The time without a leader and other elections cause no message.
    one.revoke(2).await.unwrap();
    win(one, "e0", 3, "elsewhere").await;
    win(one, "e", 3, "E").await;
    for observer in [&mut early, &mut late] {
        observer.sees("e/3", "E").await;
    }
}

#[tokio::test]
async fn an_observer_sees_each_leader_and_each_of_its_values() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    observe_an_election([&raw; 3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_election_spans_three_members() {
    let cluster = Cluster::start(3, ClusterOptions::new().steady());
    cluster.wait_healthy().await;
    observe_an_election([&cluster.raw(0), &cluster.raw(1), &cluster.raw(2)]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcdctl"]
async fn the_service_and_etcdctl_elect_share_one_election() {
    let server = Server::start();
    let raw = server.raw().await;
    grant(&raw, [1, 2]).await;
    let first = win(&raw, "e", 1, "the service").await;
    let program = etcdctl(&server, &["elect", "e", "the program"]);
    let listener = etcdctl(&server, &["elect", "--listen", "e"]);
    listener.wait_for_line("the service");
    until_queued(&raw, "e", 2).await;
    let mut last = candidate(&raw, "e", 2).await;
    assert!(program.output.is_empty());
    resign(&raw, &first).await.unwrap();
    program.wait_for_line("the program");
    assert_eq!(leader(&raw, "e").await.unwrap().value, "the program");
    last.assert_waiting().await;
    interrupt(&program);
    last.response().await.unwrap();
    assert_eq!(leader(&raw, "e").await.unwrap().key, "e/2");
}
