//! Certificates of a cluster with mutual TLS for clients and peers.

use super::{
    MEMBERS, member_name,
    scratch::{chown_to_server, make_public},
};
use crate::{error::Result, server_process::failed};
use holdfast_certs::{DevCa, DevCaFiles, DevMemberFiles, DevPeerCa};
use std::{
    path::{Path, PathBuf},
    process::Command,
};

/// The certificate files. Peers have a separate CA.
#[derive(Clone)]
pub(crate) struct Certificates {
    pub(crate) client: DevCaFiles,
    peer_ca: PathBuf,
    members: Vec<DevMemberFiles>,
}

impl Certificates {
    /// Opens or creates the certificates in a directory.
    pub(crate) fn make(directory: &Path) -> Result<Self> {
        let client = DevCa::open_or_create(directory)?.files();
        let peers = DevPeerCa::open_or_create(directory)?;
        let members: Vec<DevMemberFiles> = (0..MEMBERS)
            .map(|number| peers.member(&member_name(number), &[]))
            .collect::<Result<_, _>>()?;
        let peer_ca = peers.ca_cert();
        let shared = [
            &client.ca_cert,
            &client.server_cert,
            &client.server_key,
            &peer_ca,
        ];
        let own = members.iter().flat_map(|files| [&files.cert, &files.key]);
        for file in own.chain(shared) {
            make_public(file.parent().unwrap_or(directory))
                .and_then(|()| chown_to_server(file))
                .map_err(failed(format!("let the servers read {}", file.display())))?;
        }
        Ok(Self {
            client,
            peer_ca,
            members,
        })
    }

    /// Adds the flags for TLS with clients.
    pub(crate) fn add_client_flags(&self, command: &mut Command) {
        command
            .arg("--cert-file")
            .arg(&self.client.server_cert)
            .arg("--key-file")
            .arg(&self.client.server_key)
            .arg("--trusted-ca-file")
            .arg(&self.client.ca_cert);
    }

    /// Adds the flags of one member for mutual TLS with its peers.
    pub(crate) fn add_peer_flags(&self, command: &mut Command, member: usize) {
        if let Some(files) = self.members.get(member) {
            command
                .arg("--peer-cert-file")
                .arg(&files.cert)
                .arg("--peer-key-file")
                .arg(&files.key)
                .arg("--peer-trusted-ca-file")
                .arg(&self.peer_ca)
                .arg("--peer-client-cert-auth");
        }
    }
}
