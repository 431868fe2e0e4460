//! Clients with any certificate, and the calls with which a tenant's root changes its state.

use super::side::Side;
use crate::data::ctl;
use bytes::Bytes;
use holdfast_certs::{ClientTls, ClientTlsSettings, Issued};
use holdfast_harness::{MetadataChannel, PATIENCE, Raw, eventually, security::Dial, wire::b};
use holdfast_proto::{
    admin::{self as pb, import_client::ImportClient},
    etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction},
};
use prost::Message;
use std::{path::PathBuf, process::Command};

/// The other side of the imports and fences here.
pub(super) const OTHER_STORE: &str = "another-store";

pub(super) struct Client {
    pub(super) port: u16,
    /// The server's CA, the certificate and its key.
    pub(super) files: [PathBuf; 3],
}

impl Client {
    pub(super) fn new(side: &Side, member: usize, certificate: &Issued) -> Client {
        let name = &certificate.serial_hex;
        certificate.write(&side.path(""), name).unwrap();
        let [cert, key] = ["crt", "key"].map(|kind| side.path(&format!("{name}.{kind}")));
        let ca = side.cluster.certificates().client_ca_file();
        Client {
            port: side.cluster.member(member).port(),
            files: [ca, cert, key],
        }
    }

    pub(super) async fn connect(&self) -> Result<Box<Raw>, String> {
        let [ca_file, cert_file, key_file] = self.files.clone().map(Some);
        let settings = ClientTlsSettings {
            ca_file,
            cert_file,
            key_file,
            alpn: vec!["h2".to_owned()],
            ..ClientTlsSettings::default()
        };
        let dial = Dial::tls(self.port, ClientTls::load(&settings).unwrap());
        Box::pin(dial.raw()).await.map(Box::new)
    }

    /// Connects as a root. A listener learns of a tenant's CA shortly after its registration.
    pub(super) async fn wait_accepted(&self) -> Box<Raw> {
        eventually(PATIENCE, "the member accepts the root", async || {
            let raw = self.connect().await.ok()?;
            import_status(&raw).await.map(|_| raw)
        })
        .await
    }

    /// The TLS flags of `holdfastctl`, whose names begin with `prefix`.
    pub(super) fn flags(&self, prefix: &str) -> String {
        let [ca, cert, key] = self.files.each_ref().map(|file| file.display());
        format!("--{prefix}cacert={ca} --{prefix}cert={cert} --{prefix}key={key}")
    }

    pub(super) fn ctl(&self, arguments: &str) -> Command {
        let access = format!("--endpoints=127.0.0.1:{} {}", self.port, self.flags(""));
        ctl(
            self.files[1].parent().unwrap(),
            &format!("{access} {arguments}"),
        )
    }
}

pub(super) fn importer(root: &Raw) -> ImportClient<MetadataChannel> {
    ImportClient::new(root.carrier.clone())
}

pub(super) async fn import_status(root: &Raw) -> Option<pb::ImportStatusResponse> {
    let status = importer(root)
        .import_status(pb::ImportStatusRequest {})
        .await;
    status.ok().map(tonic::Response::into_inner)
}

/// The encoded row that creates the key `k<revision>`.
pub(super) fn row(revision: i64) -> Bytes {
    let row = pb::ImportRow {
        revision,
        key: b(&format!("k{revision}")),
        create_revision: revision,
        version: 1,
        ..Default::default()
    };
    row.encode_length_delimited_to_vec().into()
}

/// Begins or continues an import, and sends one [`row`].
pub(super) async fn import_revision(root: &Raw, revision: i64) {
    let begin = pb::ImportBeginRequest {
        source: OTHER_STORE.to_owned(),
        source_compacted: 0,
    };
    importer(root).import_begin(begin).await.unwrap();
    let rows = pb::ImportRowsRequest {
        after_revision: revision - 1,
        after_sub: u32::MAX,
        rows: row(revision),
        through: revision,
    };
    importer(root).import_rows(rows).await.unwrap();
}

pub(super) async fn fence(root: &Raw) {
    let request = pb::ImportFenceRequest {
        target: OTHER_STORE.to_owned(),
        lift: false,
    };
    // A fence closes the connection of its own call.
    let _ = importer(root).import_fence(request).await;
}

pub(super) async fn raise_alarm(root: &Raw, alarm: AlarmType) {
    let request = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: root.status().await.unwrap().leader,
        alarm: alarm.into(),
    };
    assert_eq!(root.alarm(request).await.unwrap().alarms.len(), 1);
}
