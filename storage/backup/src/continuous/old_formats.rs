//! Reads the archives of format levels 1 and 2 as timelines of today.
//!
//! They have today's items, encryption and parts. But each part is an object of its own, a manifest
//! is always whole, and their timelines lie at the top of the archive. An upgraded cluster keeps the
//! id of its timeline, so one id can have both formats. The old one is then called `<id>-old`.

use crate::continuous::clock::{Period, Stamp, unix_ms};
use crate::continuous::manifest::{LevelChange, Object};
use crate::continuous::{Archive, ArchiveError, Chain, History, Manifest, Part};
use prost::Message;
use std::collections::BTreeMap;

const SUFFIX: &str = "-old";
/// The manifests that these releases keep.
const MANIFESTS_KEPT: usize = 3;

#[derive(Message)]
struct OldManifest {
    #[prost(string, tag = "1")]
    parent: String,
    #[prost(fixed64, tag = "2")]
    cluster_id: u64,
    #[prost(uint64, tag = "4")]
    term: u64,
    #[prost(message, repeated, tag = "6")]
    periods: Vec<Period>,
    #[prost(btree_map = "string, message", tag = "7")]
    histories: BTreeMap<String, OldHistory>,
    #[prost(message, repeated, tag = "8")]
    levels: Vec<LevelChange>,
}

#[derive(PartialEq, Message)]
struct OldHistory {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint64, tag = "2")]
    created_at: u64,
    #[prost(uint64, optional, tag = "3")]
    removed: Option<Stamp>,
    #[prost(message, repeated, tag = "4")]
    chains: Vec<OldChain>,
    #[prost(uint32, tag = "6")]
    returned_as: u32,
}

/// The fields that [`Chain`] lacks list the parts.
#[derive(Clone, PartialEq, Message)]
struct OldChain {
    #[prost(string, tag = "1")]
    directory: String,
    #[prost(uint32, tag = "2")]
    tenant_id: u32,
    #[prost(fixed64, tag = "3")]
    key_id: u64,
    #[prost(uint64, tag = "4")]
    first_time: Stamp,
    #[prost(int64, tag = "5")]
    first_revision: i64,
    #[prost(uint64, tag = "6")]
    bytes: u64,
    #[prost(bool, tag = "7")]
    is_damaged: bool,
    /// An object with an earlier state of this message, which has the parts before `earlier`.
    #[prost(message, optional, tag = "8")]
    index: Option<Object>,
    #[prost(message, repeated, tag = "9")]
    earlier: Vec<Part>,
    #[prost(message, required, tag = "10")]
    last: Part,
    #[prost(bool, tag = "11")]
    is_interrupted: bool,
}

impl From<OldChain> for Chain {
    fn from(old: OldChain) -> Chain {
        Chain {
            directory: old.directory.clone(),
            tenant_id: old.tenant_id,
            key_id: old.key_id,
            first_time: old.first_time,
            first_revision: old.first_revision,
            bytes: old.bytes,
            is_damaged: old.is_damaged,
            last: old.last.clone(),
            is_interrupted: old.is_interrupted,
            old_listing: old.encode_to_vec(),
            ..Chain::default()
        }
    }
}

impl OldManifest {
    fn into_manifest(self, number: u64) -> Manifest {
        let history = |old: OldHistory| History {
            name: old.name,
            created_at: old.created_at,
            removed: old.removed,
            chains: old.chains.into_iter().map(Chain::from).collect(),
            returned_as: old.returned_as,
            ..History::default()
        };
        let histories = self.histories.into_iter();
        Manifest {
            parent: self.parent,
            cluster_id: self.cluster_id,
            term: self.term,
            number,
            round_time: self.periods.last().map_or(0, |last| last.to),
            periods: self.periods,
            histories: histories.map(|(uid, old)| (uid, history(old))).collect(),
            levels: self.levels,
            ..Manifest::default()
        }
    }
}

impl Manifest {
    /// Whether it is of an old format, and `other`, of today's, has been written since. Such a
    /// timeline can be restored, but raises no doubt about which is the newest.
    pub(crate) fn is_outlived_by(&self, other: &Manifest) -> bool {
        // Only a stream has checkpoints.
        self.checkpoint == 0 && other.checkpoint > 0 && self.end_ms() < other.end_ms()
    }
}

/// A timeline's newest intact manifest, and why a later one cannot be read.
pub(crate) type Readable = Result<(Manifest, Option<ArchiveError>), ArchiveError>;

/// The id by which a cluster knows the timeline of this name.
pub fn timeline_id(name: &str) -> &str {
    name.strip_suffix(SUFFIX).unwrap_or(name)
}

impl Archive {
    /// All parts of a chain, in their order.
    pub(crate) async fn old_parts(&self, chain: &Chain) -> Result<Vec<Part>, ArchiveError> {
        let (mut parts, mut encoded) = (Vec::new(), chain.old_listing.clone());
        loop {
            let listing = OldChain::decode(&encoded[..]);
            let listing = listing.map_err(|error| ArchiveError::object(&chain.directory, error))?;
            parts.push(listing.last);
            parts.extend(listing.earlier.into_iter().rev());
            let Some(index) = listing.index else {
                parts.reverse();
                return Ok(parts);
            };
            encoded.clear();
            self.download(&chain.directory, &index, &mut encoded)
                .await?;
        }
    }

    /// The number of the last old manifest of a timeline, or 0.
    pub(crate) async fn last_old_number(&self, id: &str) -> Result<u64, ArchiveError> {
        let listed = self.list_numbered(&format!("{id}/manifest")).await?;
        Ok(listed.last().map_or(0, |(number, _)| *number))
    }

    /// Reads the old timeline of this name.
    pub(crate) async fn old_manifest(&self, name: &str) -> Readable {
        let directory = format!("{}/manifest", timeline_id(name));
        let mut damage = None;
        let listed = self.list_numbered(&directory).await?;
        for (number, bytes) in listed.into_iter().rev().take(MANIFESTS_KEPT) {
            let name = format!("{directory}/{number:012}");
            match self.read_message::<OldManifest>(&name, bytes).await {
                Ok(old) => return Ok((old.into_manifest(number).check_levels()?, damage)),
                Err(error @ ArchiveError::Object { .. }) => damage = damage.or(Some(error)),
                Err(error) => return Err(error),
            }
        }
        Err(damage.unwrap_or_else(|| ArchiveError::NotFound(format!("{directory} is missing"))))
    }

    /// Adds the old timelines to those of today's format.
    pub(crate) async fn add_old_timelines(
        &self,
        all: &mut BTreeMap<String, Readable>,
    ) -> Result<(), ArchiveError> {
        let has_new = all.values().any(Result::is_ok);
        for id in self.timelines_in("").await? {
            let (mut found, name) = (self.old_manifest(&id).await, format!("{id}{SUFFIX}"));
            let new = all
                .get_mut(&id)
                .map(|it| it.as_mut().map(|(manifest, _)| manifest));
            let is_superseded = match (&mut found, new) {
                (Err(ArchiveError::Store(_) | ArchiveError::Key(_)), _) => return found.map(drop),
                (Ok((old, _)), Some(Ok(new))) => {
                    link((&name, old), (&id, new));
                    false
                }
                (Ok(_), _) => false,
                // A retired key must not keep today's timelines from being restored.
                (Err(_), Some(Ok(new))) => self.last_old_number(&id).await? <= new.old_number,
                (Err(_), _) => has_new,
            };
            if !is_superseded {
                all.insert(if all.contains_key(&id) { name } else { id }, found);
            }
        }
        Ok(())
    }
}

/// Lets the later of the two timelines with one id continue the other. The old one is later if the
/// upgrade was undone.
///
/// It is earlier if the last leader saw it when it began. Otherwise term and time must both say so:
/// a clock may have been wrong, and terms repeat after disks were reverted.
fn link((old_name, old): (&str, &mut Manifest), (new_name, new): (&str, &mut Manifest)) {
    let is_earlier = old.number <= new.old_number
        || (old.term < new.term && unix_ms(old.time()) <= unix_ms(new.time()));
    let (parent, parent_name, child) = match is_earlier {
        true => (old, old_name, new),
        false => (new, new_name, old),
    };
    child.parent = parent_name.to_owned();
    (child.forked_at, child.restored_ms) = (parent.number, 0);
    child.began_ms = child.began_ms().max(parent.began_ms() + 1);
}
