//! The files of a listener, read as one state and watched for changes.

use crate::identity::LeafNames;
use crate::member::MemberRules;
use crate::owned_cas::OwnedCas;
use crate::peer_settings::PeerPolicy;
use rustls_pki_types::CertificateDer;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::error::{TlsError, Warning};
use crate::provider::sha256;
use crate::settings::{ClientAuth, ServerTlsSettings};
use crate::source_file::{FileFingerprint, FileKind, SourceFile};

pub(crate) type Digest = [u8; 32];

/// The contents of all files of a listener, read in one go.
pub(crate) struct ListenerFiles {
    pub(crate) cert: SourceFile,
    pub(crate) key: SourceFile,
    pub(crate) cas: Vec<SourceFile>,
    pub(crate) crl: Option<SourceFile>,
    /// Certificate and key for connections to other members, if not the same.
    pub(crate) outgoing: Option<(SourceFile, SourceFile)>,
}

impl ListenerFiles {
    pub(crate) fn read(spec: &ListenerSpec) -> Result<Self, TlsError> {
        let settings = &spec.listener;
        let cas = ca_files(settings)
            .iter()
            .map(|path| SourceFile::read_regular(path, FileKind::CaBundle))
            .collect::<Result<_, _>>()?;
        let crl = settings
            .crl_file
            .as_deref()
            .map(|path| SourceFile::read_regular(path, FileKind::Crl))
            .transpose()?;
        let outgoing = match spec.separate_pair() {
            None => None,
            Some((cert, key)) => Some((
                SourceFile::read_regular(cert, FileKind::Certificates)?,
                SourceFile::read_regular(key, FileKind::PrivateKey)?,
            )),
        };
        Ok(Self {
            cert: SourceFile::read_regular(&settings.cert_file, FileKind::Certificates)?,
            key: SourceFile::read_regular(&settings.key_file, FileKind::PrivateKey)?,
            cas,
            crl,
            outgoing,
        })
    }

    /// The digest of the files' digests, so that moving a byte from one file to the next changes
    /// it.
    pub(crate) fn digest(&self) -> Digest {
        let mut all = Vec::new();
        for file in [&self.cert, &self.key]
            .into_iter()
            .chain(&self.cas)
            .chain(&self.crl)
            .chain(self.outgoing.iter().flat_map(|(cert, key)| [cert, key]))
        {
            all.extend_from_slice(sha256(&file.bytes).as_ref());
        }
        let mut digest = Digest::default();
        digest.copy_from_slice(sha256(&all).as_ref());
        digest
    }
}

fn ca_files(settings: &ServerTlsSettings) -> &[PathBuf] {
    match &settings.client_auth {
        ClientAuth::None => &[],
        ClientAuth::Required { ca_files } => ca_files,
    }
}

pub(crate) fn fingerprints(spec: &ListenerSpec) -> Vec<FileFingerprint> {
    let settings = &spec.listener;
    let outgoing = spec.separate_pair().into_iter();
    [&settings.cert_file, &settings.key_file]
        .into_iter()
        .chain(ca_files(settings))
        .chain(&settings.crl_file)
        .chain(outgoing.flat_map(|(cert, key)| [cert, key]))
        .map(|path| FileFingerprint::of(path))
        .collect()
}

/// The files and settings to load.
pub(crate) struct ListenerSpec {
    pub(crate) listener: ServerTlsSettings,
    /// Set for a listener for other members.
    pub(crate) members: Option<PeerListenerSpec>,
    /// Always empty for a listener for other members.
    pub(crate) owned: Arc<OwnedCas>,
}

impl ListenerSpec {
    pub(crate) fn separate_pair(&self) -> Option<(&PathBuf, &PathBuf)> {
        let members = self.members.as_ref()?;
        members
            .separate_pair
            .as_ref()
            .map(|(cert, key)| (cert, key))
    }
}

/// The additional settings of a listener for other members.
pub(crate) struct PeerListenerSpec {
    pub(crate) policy: PeerPolicy,
    /// Certificate and key for outgoing connections, if they are different ones.
    pub(crate) separate_pair: Option<(PathBuf, PathBuf)>,
}

impl PeerListenerSpec {
    pub(crate) fn rules(&self) -> MemberRules {
        MemberRules::new(&self.policy, self.separate_pair.is_none())
    }

    /// Whether other members would refuse this member's certificate because of its name.
    pub(crate) fn name_mismatch(
        &self,
        path: &Path,
        chain: &[CertificateDer<'_>],
    ) -> Option<Warning> {
        let PeerPolicy::Named { own_name, .. } = &self.policy else {
            return None;
        };
        let found = match LeafNames::parse(chain.first()?) {
            Ok(names) => self.rules().name_mismatch(&names, own_name)?,
            Err(invalid) => invalid.to_string(),
        };
        Some(Warning::NamesAnotherMember {
            path: path.to_owned(),
            member: own_name.clone(),
            found,
        })
    }
}
