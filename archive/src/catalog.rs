//! Finds out what the archive has, from the names of its objects. Foreign names are ignored.

use crate::{Archive, ArchiveError, Part, names};
use bytes::Bytes;
use holdfast_storage::TenantId;
use holdfast_tenant::Registry;
use std::fs::File;

/// A full backup of a tenant, and the increments that follow it without a gap.
#[derive(Clone, Debug)]
pub struct Chain {
    pub(crate) directory: String,
    /// The full backup.
    pub full: Part,
    /// In the order of their revisions.
    pub increments: Vec<Part>,
    /// Whether there are further increments behind a missing one.
    pub is_broken: bool,
}

impl Chain {
    /// `None` without a full backup.
    pub(crate) fn of(directory: String, mut parts: Vec<Part>) -> Option<Chain> {
        parts.sort_by_key(|part| (!part.is_full, part.revision, part.time_ms));
        let (full, rest) = parts.split_first().filter(|(first, _)| first.is_full)?;
        let mut chain = Chain {
            directory,
            full: *full,
            increments: Vec::new(),
            is_broken: false,
        };
        for part in rest
            .iter()
            .filter(|part| !part.is_full && part.revision >= full.revision)
        {
            // After a leader change, a later one may cover the gap.
            chain.is_broken = part.from > chain.last().revision;
            if !chain.is_broken {
                chain.increments.push(*part);
            }
        }
        Some(chain)
    }

    /// All files, in order.
    pub fn parts(&self) -> impl Iterator<Item = &Part> + Clone {
        [&self.full].into_iter().chain(&self.increments)
    }

    /// The newest file.
    pub fn last(&self) -> &Part {
        self.increments.last().unwrap_or(&self.full)
    }
}

impl Archive {
    /// The directories below another whose names are numbers, in ascending order.
    async fn numbers(&self, directory: &str, radix: u32) -> Result<Vec<u64>, ArchiveError> {
        let names = self.list(directory).await?.directories;
        let numbers = names
            .iter()
            .filter_map(|name| u64::from_str_radix(name, radix).ok());
        let mut numbers: Vec<u64> = numbers.collect();
        numbers.sort_unstable();
        numbers.dedup();
        Ok(numbers)
    }

    pub(crate) async fn clusters(&self) -> Result<Vec<u64>, ArchiveError> {
        let names = self.list("").await?.directories;
        let parse = |name: &String| {
            u64::from_str_radix(name, 16)
                .ok()
                .filter(|id| names::cluster(*id) == *name)
        };
        Ok(names.iter().filter_map(parse).collect())
    }

    pub(crate) async fn tenants(&self, cluster: u64) -> Result<Vec<TenantId>, ArchiveError> {
        let numbers = self
            .numbers(&names::cluster(cluster), 10)
            .await?
            .into_iter();
        Ok(numbers
            .filter_map(|number| number.try_into().ok().map(TenantId))
            .collect())
    }

    /// The ids of a tenant's chains, the oldest first.
    pub(crate) async fn chain_ids(
        &self,
        cluster: u64,
        tenant: TenantId,
    ) -> Result<Vec<u64>, ArchiveError> {
        self.numbers(&names::tenant(cluster, tenant), 10).await
    }

    /// All files in the directory of a chain, in any order.
    pub(crate) async fn parts(&self, chain: &str) -> Result<Vec<Part>, ArchiveError> {
        let files = self.list(chain).await?.files;
        Ok(files
            .iter()
            .filter_map(|(name, bytes)| Part::parse(name, *bytes))
            .collect())
    }

    pub(crate) async fn chain(
        &self,
        cluster: u64,
        tenant: TenantId,
        id: u64,
    ) -> Result<Option<Chain>, ArchiveError> {
        let directory = names::chain(cluster, tenant, id);
        let parts = self.parts(&directory).await?;
        Ok(Chain::of(directory, parts))
    }

    /// Downloads one of [`Archive::registries`] into `file`. Returns it, and its state records.
    pub(crate) async fn read_registry(
        &self,
        cluster: u64,
        (time, bytes): (u64, u64),
        file: &mut File,
    ) -> Result<(Registry, Vec<(Bytes, Bytes)>), ArchiveError> {
        let name = names::registry(cluster, time);
        self.download(&name, bytes, file).await?;
        let records = holdfast_backup::read_records(file)
            .map_err(|error| ArchiveError::object(&name, error))?;
        let registry =
            Registry::from_records(&records).map_err(|error| ArchiveError::object(&name, error))?;
        Ok((registry, records))
    }

    /// The times and sizes of the lists of tenants, the oldest first.
    pub(crate) async fn registries(&self, cluster: u64) -> Result<Vec<(u64, u64)>, ArchiveError> {
        let files = self.list(&names::registries(cluster)).await?.files;
        let parse = |(name, bytes): &(String, u64)| Some((name.parse().ok()?, *bytes));
        let mut all: Vec<(u64, u64)> = files.iter().filter_map(parse).collect();
        all.sort_unstable();
        Ok(all)
    }
}
