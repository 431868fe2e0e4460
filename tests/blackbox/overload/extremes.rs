//! Extreme values that normal clients do not send: each gets a response, and none crashes the
//! server.

use holdfast_harness::{
    Server, holdfast_only, soon,
    wire::{self, get, range},
};
use holdfast_proto::etcdserverpb as pb;

async fn in_time<F: Future>(call: F) -> F::Output {
    soon("a response", call).await
}

/// The smallest and largest numbers in every numeric field of a request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::too_many_lines, reason = "one case after the other")]
async fn requests_with_extreme_numbers_get_a_response() {
    use pb::watch_request::RequestUnion;
    const LAST: i64 = 77;
    holdfast_only!();
    let server = Server::start();
    let good = server.raw().await;
    good.put(wire::put("k", "v")).await.unwrap();
    let mut kv = good.kv.clone();
    let mut lease = good.lease.clone();
    let mut maintenance = good.maintenance.clone();
    let mut watch = good.watch.clone();
    for number in [
        i64::MIN,
        i64::MIN + 1,
        -2,
        -1,
        0,
        1,
        2,
        i64::MAX - 1,
        i64::MAX,
    ] {
        let small = number as i32;
        // Other tests check which values are rejected; here every request must get a response.
        for end in ["", "\0"] {
            for (count_only, keys_only) in [(false, false), (true, false), (false, true)] {
                let request = pb::RangeRequest {
                    limit: number,
                    revision: number,
                    sort_order: small,
                    sort_target: small,
                    min_mod_revision: number,
                    max_mod_revision: number,
                    min_create_revision: number,
                    max_create_revision: number,
                    count_only,
                    keys_only,
                    ..range("k", end)
                };
                let _ = in_time(kv.range(request.clone())).await;
                let limit = pb::RangeRequest {
                    limit: number,
                    ..range("k", end)
                };
                in_time(kv.range(limit.clone())).await.unwrap();
                for request in [request, limit] {
                    if let Ok(stream) = in_time(kv.range_stream(request)).await {
                        let mut stream = stream.into_inner();
                        while let Ok(Some(_)) = in_time(stream.message()).await {}
                    }
                }
            }
        }
        let put = pb::PutRequest {
            key: b"k".to_vec().into(),
            lease: number,
            ..pb::PutRequest::default()
        };
        let _ = in_time(kv.put(put)).await;
        let txn = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: b"k".to_vec().into(),
                target: small,
                result: small,
                target_union: Some(pb::compare::TargetUnion::ModRevision(number)),
                ..pb::Compare::default()
            }],
            success: vec![pb::RequestOp {
                request: Some(pb::request_op::Request::RequestRange(pb::RangeRequest {
                    revision: number,
                    limit: number,
                    ..range("k", "\0")
                })),
            }],
            ..pb::TxnRequest::default()
        };
        let _ = in_time(kv.txn(txn)).await;
        for ttl in [number, 0] {
            let grant = pb::LeaseGrantRequest { ttl, id: number };
            let _ = in_time(lease.lease_grant(grant)).await;
        }
        let alive = futures::stream::iter([pb::LeaseKeepAliveRequest { id: number }]);
        let mut alive = in_time(lease.lease_keep_alive(alive))
            .await
            .unwrap()
            .into_inner();
        let _ = in_time(alive.message()).await;
        let time = pb::LeaseTimeToLiveRequest {
            id: number,
            keys: true,
        };
        in_time(lease.lease_time_to_live(time)).await.unwrap();
        let _ = in_time(lease.lease_revoke(pb::LeaseRevokeRequest { id: number })).await;
        let hash = pb::HashKvRequest { revision: number };
        let _ = in_time(maintenance.hash_kv(hash)).await;
        let alarm = pb::AlarmRequest {
            action: small,
            member_id: number as u64,
            alarm: small,
        };
        let _ = in_time(maintenance.alarm(alarm)).await;
        let disarm = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Deactivate as i32,
            member_id: number as u64,
            alarm: small,
        };
        let _ = in_time(maintenance.alarm(disarm)).await;
        let requests = [
            RequestUnion::CreateRequest(pb::WatchCreateRequest {
                key: b"k".to_vec().into(),
                start_revision: number,
                watch_id: number,
                filters: vec![small],
                prev_kv: true,
                ..pb::WatchCreateRequest::default()
            }),
            RequestUnion::ProgressRequest(pb::WatchProgressRequest {}),
            RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: number }),
            RequestUnion::CreateRequest(pb::WatchCreateRequest {
                key: b"k".to_vec().into(),
                watch_id: LAST,
                ..pb::WatchCreateRequest::default()
            }),
        ];
        let requests = requests.map(|request| pb::WatchRequest {
            request_union: Some(request),
        });
        let mut responses = in_time(watch.watch(futures::stream::iter(requests)))
            .await
            .unwrap()
            .into_inner();
        // The stream continues without requests. The response to the last watch shows that all are
        // handled.
        while let Some(response) = in_time(responses.message()).await.unwrap() {
            if response.watch_id == LAST {
                break;
            }
        }
        good.put(wire::put("k", "v")).await.unwrap();
        if !(0..=2).contains(&number) {
            let compact = pb::CompactionRequest {
                revision: number,
                physical: true,
            };
            assert!(in_time(kv.compact(compact)).await.is_err());
        }
    }
    assert_eq!(good.range(get("k")).await.unwrap().kvs.len(), 1);
}
