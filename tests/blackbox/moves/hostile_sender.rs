//! A sender with a certificate of the fleet, which encodes its own tenant
//! (`docs/internals/formats.md`).

use super::{client::Client, side::Side};
use bytes::{BufMut, Bytes};
use holdfast_doubles::TestCa;
use holdfast_harness::{
    cluster::{ClusterOptions, Tenant},
    fails, holdfast_only,
};
use holdfast_proto::fleet::{
    CopyState, Offer, TransferRequest, fleet_client::FleetClient, transfer_request::Step,
};
use prost::encoding::encode_varint;
use tonic::{Code, Status};

/// The tag of an import command in the log. The next constants are the tags of its steps.
const IMPORT_COMMAND: u8 = 21;
const ROWS: u8 = 2;
const FOLLOW: u8 = 3;
const ADOPT_ALL: u8 = 12;

fn offer(uid: u8) -> Offer {
    let name = format!("sent-{uid}");
    let mut record = vec![2];
    // Mode, creation, UID, generation, consent to the platform's CA, and removal.
    record.put_bytes(0, 1 + 8 + 16 + 8 + 1 + 8);
    record.put_u16_le(name.len() as u16);
    record.put_slice(name.as_bytes());
    // No limits and no CAs.
    record.put_bytes(0, 2 + 2);
    Offer {
        record: record.into(),
        is_strict: true,
        ..Default::default()
    }
}

fn import(step: &[u8]) -> Step {
    let command = [&[IMPORT_COMMAND][..], &1_u32.to_le_bytes(), step].concat();
    let length = (command.len() as u32).to_le_bytes();
    Step::Import([&length[..], &command].concat().into())
}

/// The step that sends the tenant's state records: here only the settings of authentication.
fn state_records(auth_revision: u64) -> Step {
    let settings = [&[1, 0][..], &auth_revision.to_le_bytes(), &[0; 8]].concat();
    let mut records = vec![b'u'];
    for part in [&b"s"[..], &settings] {
        records.put_u32(part.len() as u32);
        records.put_slice(part);
    }
    let zigzag = |number: u64| 2 * number;
    // After revision 1, an incomplete transaction without a limit, with one row.
    let head = [zigzag(1), u32::MAX.into(), 0, u64::MAX, 1];
    // Flags, revision, sub, creation, version, lease, and the lengths of key and value.
    let row = [0, zigzag(2), 0, 0, 0, 0, 0, records.len() as u64];
    let mut step = vec![ROWS];
    for number in head.into_iter().chain(row) {
        encode_varint(number, &mut step);
    }
    import(&[step, records].concat())
}

/// Sends steps as a source at format `level`, until one fails. Returns the state of the copy.
async fn send(target: &Side, uid: u8, level: u32, steps: Vec<Step>) -> Result<CopyState, Status> {
    let (_, port) = target.gate.urls[0].rsplit_once(':').unwrap();
    let client = Client {
        port: port.parse().unwrap(),
        files: ["ca.crt", "fleet.crt", "fleet.key"].map(|name| target.path(name)),
    };
    let mut fleet = FleetClient::new(client.connect().await.unwrap().channel);
    let mut state = CopyState::Missing;
    for step in steps {
        let request = TransferRequest {
            tenant_uid: vec![uid; 16].into(),
            move_id: Bytes::copy_from_slice(&1_u128.to_be_bytes()),
            level,
            step: Some(step),
            ..Default::default()
        };
        state = fleet.transfer(request).await?.get_ref().state();
    }
    Ok(state)
}

fn whole_move(uid: u8, auth_revision: u64) -> Vec<Step> {
    vec![
        Step::Offer(offer(uid)),
        import(&[FOLLOW, 0]),
        state_records(auth_revision),
        import(&[ADOPT_ALL]),
        Step::Open(offer(uid)),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_with_the_highest_auth_revision_never_opens_and_the_target_restarts() {
    holdfast_only!();
    let ca = TestCa::new("fleet").unwrap();
    let mut target = Side::start(1, ClusterOptions::new(), &[&ca]).await;
    // The UIDs of three tenants are made from these bytes.
    let (honest, outdated, hostile) = (1, 2, 3);
    // This shows that the encoding is right.
    let sent = send(&target, honest, 3, whole_move(honest, 7)).await;
    assert_eq!(sent.unwrap(), CopyState::Open);

    // A source cannot avoid the checks of level 3 by naming a lower level.
    let sent = send(&target, outdated, 2, whole_move(outdated, 7)).await;
    let error = fails(sent, Code::FailedPrecondition);
    let remedy = "upgrade the source to Holdfast 0.3.0";
    assert!(error.message().contains(remedy), "{error}");

    let sent = send(&target, hostile, 3, whole_move(hostile, i64::MAX as u64)).await;
    let error = fails(sent, Code::FailedPrecondition);
    let reason = "the state records of a move are invalid";
    assert!(error.message().contains(reason), "{error}");
    // After a shutdown, the member reads the copy from its store instead of its log.
    target.cluster.terminate(0);
    target.cluster.restart(0);
    target.serves().await;
    match send(&target, hostile, 3, vec![Step::Open(offer(hostile))]).await {
        Ok(state) => assert_eq!(state, CopyState::Following),
        Err(error) => assert!(error.message().contains(reason), "{error}"),
    }
    target.run(Tenant::Inside, "put still served");
}
