//! Downloads a batch of chains. Each object of the stream is read once for the whole batch, and
//! only in the ranges that the batch needs.
//!
//! An increment names the part before it. So a chain ends at its first lost section, and an object
//! that has no section of it may be lost without harm.

use crate::continuous::file::{Download, NewDownload};
use crate::continuous::manifest::Object;
use crate::continuous::stream::{CHECKPOINT_OBJECTS, Section, StreamObject, stream_directory};
use crate::continuous::{Archive, ArchiveError, Chain, Part};
use crate::file::{ReadAt, TemporaryFile};
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::HashMap;
use std::io::Write;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// The [`Chain::weight`] of a batch, unless it is a single chain. It bounds the temporary space,
/// and the memory for the descriptions of sections to about 80 MB.
pub(crate) const BATCH_BYTES: u64 = if cfg!(test) { 16 << 10 } else { 1 << 30 };
/// One request reads several sections, up to this size, if they are at most `GAP_BYTES_MAX` apart.
const REQUEST_BYTES_MAX: u64 = 1 << 20;
const GAP_BYTES_MAX: u64 = 16 << 10;
/// Full backups and large increments that are downloaded at once. Each takes up to 6 MiB.
const FILES_IN_FLIGHT: usize = 8;

/// The readable beginning of a chain.
pub(crate) struct FetchedChain {
    /// The first one is the full backup.
    pub(crate) parts: Vec<(Part, Download)>,
    /// Why the other parts are missing.
    pub(crate) gap: Option<Gap>,
}

/// The first damage in a chain.
#[derive(Clone)]
pub(crate) struct Gap {
    /// The object of the stream, if the damage is in one.
    pub(crate) number: Option<u64>,
    name: String,
    reason: String,
}

impl Gap {
    /// Passes on any other error than damage.
    fn of(number: Option<u64>, error: ArchiveError) -> Result<Gap, ArchiveError> {
        match error {
            ArchiveError::Object { name, reason } => Ok(Gap {
                number,
                name,
                reason,
            }),
            error => Err(error),
        }
    }
}

impl FetchedChain {
    /// Fails unless all parts were read.
    pub(crate) fn check_complete(&self) -> Result<(), ArchiveError> {
        let error = |gap: &Gap| Err(ArchiveError::object(&gap.name, &gap.reason));
        self.gap.as_ref().map_or(Ok(()), error)
    }
}

/// A chain while the stream is read.
struct LinkedChain<'a> {
    chain: &'a Chain,
    /// Each part, and where its contents are in the file of all sections.
    parts: Vec<(Part, Range<u64>)>,
    /// The first damage after the last of `parts`.
    gap: Option<Gap>,
}

impl LinkedChain<'_> {
    /// Appends a section if it continues this chain. A leader that could not read the last objects
    /// has continued from an earlier part, so the later section wins.
    fn link(&mut self, section: &Section, contents: Range<u64>) {
        let mut recent = self
            .parts
            .iter()
            .rev()
            .take(8 * CHECKPOINT_OBJECTS as usize);
        if let Some(abandoned) = recent.position(|(part, _)| part.id == section.follows) {
            let previous = self.parts.len() - 1 - abandoned;
            self.parts.truncate(previous + 1);
            self.parts[previous].0.until = section.previous_until;
            self.parts.push((section.part.clone(), contents));
            self.gap = None;
        }
    }
}

/// The sections that one request reads, each with the number of its tenant.
type Request = Vec<(u32, Range<u64>)>;
/// A request with its object, or why the object's directory cannot be read.
type PlannedRequest = Result<(Arc<StreamObject>, Request), ArchiveError>;

/// Downloads chains of one timeline.
pub(crate) struct Fetcher<'a> {
    pub(crate) archive: &'a Archive,
    pub(crate) timeline: &'a str,
    /// For temporary files.
    pub(crate) directory: &'a Path,
    /// Requests for directories, and as many for sections.
    pub(crate) requests_in_flight: usize,
}

impl Fetcher<'_> {
    /// Returns the chains in the same order.
    ///
    /// # Errors
    /// Any but damage, which ends a chain early.
    pub(crate) async fn fetch(&self, chains: &[&Chain]) -> Result<Vec<FetchedChain>, ArchiveError> {
        let beginnings = stream::iter(0..chains.len()).map(|at| self.beginning_of(chains[at]));
        let mut linked: Vec<_> = beginnings.buffered(FILES_IN_FLIGHT).try_collect().await?;
        let sections: Arc<dyn ReadAt> = Arc::new(self.read_stream(&mut linked).await?);
        let (mut fetched, mut wanted) = (Vec::new(), Vec::new());
        for (
            at,
            LinkedChain {
                chain,
                mut parts,
                gap,
            },
        ) in linked.into_iter().enumerate()
        {
            let is_complete = parts
                .last()
                .is_some_and(|(part, _)| part.id == chain.last.id);
            if let Some((last, _)) = parts.last_mut().filter(|_| is_complete) {
                last.until = chain.last.until;
            }
            let gap = gap.unwrap_or_else(|| Gap {
                number: None,
                name: stream_directory(self.timeline),
                reason: "an increment is missing".to_owned(),
            });
            for (position, (part, _)) in parts.iter().enumerate() {
                wanted.extend(part.object.clone().map(|object| (at, position, object)));
            }
            let parts = parts
                .into_iter()
                .map(|(part, range)| (part, Download(sections.clone(), range)));
            fetched.push(FetchedChain {
                parts: parts.collect(),
                gap: (!is_complete).then_some(gap),
            });
        }
        // The other parts have objects of their own.
        let download = |(at, position, object): (usize, usize, _)| async move {
            (at, position, self.download(chains[at], &object).await)
        };
        let mut downloads = stream::iter(wanted).map(download).buffered(FILES_IN_FLIGHT);
        while let Some((at, position, result)) = downloads.next().await {
            let FetchedChain { parts, gap } = &mut fetched[at];
            match (parts.get_mut(position), result) {
                (None, _) => {}
                (Some((_, contents)), Ok(download)) => *contents = download,
                (Some(_), Err(error)) => {
                    *gap = Some(Gap::of(None, error)?);
                    parts.truncate(position);
                }
            }
        }
        Ok(fetched)
    }

    /// The parts of a chain that are known without the stream.
    async fn beginning_of<'a>(&self, chain: &'a Chain) -> Result<LinkedChain<'a>, ArchiveError> {
        let listed = match chain.old_listing.is_empty() {
            true => Ok(vec![chain.full.clone()]),
            false => self.archive.old_parts(chain).await,
        };
        let (parts, gap) = match listed {
            Ok(parts) => (parts, None),
            Err(error) => (Vec::new(), Some(Gap::of(None, error)?)),
        };
        let parts = parts.into_iter().map(|part| (part, 0..0)).collect();
        Ok(LinkedChain { chain, parts, gap })
    }

    /// Links the sections of the chains, and returns the file with their contents.
    async fn read_stream(
        &self,
        linked: &mut [LinkedChain<'_>],
    ) -> Result<TemporaryFile, ArchiveError> {
        let mut by_tenant = HashMap::<u32, Vec<(usize, Range<u64>)>>::new();
        for (at, LinkedChain { chain, .. }) in linked.iter().enumerate() {
            by_tenant
                .entry(chain.tenant_id)
                .or_default()
                .push((at, chain.stream()));
        }
        let chains_at = |tenant: u32, number: u64| {
            let all = by_tenant.get(&tenant).into_iter().flatten();
            all.filter(move |(_, range)| range.contains(&number))
                .map(|(at, _)| *at)
        };
        let numbers = merged(linked.iter().map(|it| it.chain.stream()));
        let is_wanted = |tenant, number| chains_at(tenant, number).next().is_some();
        let requests = stream::iter(numbers.into_iter().flatten())
            .map(|number| self.plan_requests(number, &is_wanted))
            .buffered(self.requests_in_flight)
            .flat_map(stream::iter)
            .boxed();
        let mut results = requests
            .map(|(number, request)| async move { (number, self.read_sections(request).await) })
            .buffered(self.requests_in_flight)
            .boxed();
        let mut file = TemporaryFile::create(self.directory)?;
        while let Some((number, result)) = results.next().await {
            let sections = match result {
                Ok(sections) => sections,
                Err(error) => {
                    let gap = Gap::of(Some(number), error)?;
                    for chain in linked
                        .iter_mut()
                        .filter(|it| it.chain.stream().contains(&number))
                    {
                        chain.gap.get_or_insert_with(|| gap.clone());
                    }
                    continue;
                }
            };
            for (tenant, section) in sections {
                match section {
                    Ok(section) => {
                        let start = file.length()?;
                        file.write_all(&section.items)?;
                        let contents = start..start + section.items.len() as u64;
                        chains_at(tenant, number)
                            .for_each(|at| linked[at].link(&section, contents.clone()));
                    }
                    Err(error) => {
                        let gap = Gap::of(Some(number), error)?;
                        for at in chains_at(tenant, number) {
                            linked[at].gap.get_or_insert_with(|| gap.clone());
                        }
                    }
                }
            }
        }
        Ok(file)
    }

    /// Reads the directory of an object, and returns the requests for its wanted sections.
    async fn plan_requests(
        &self,
        number: u64,
        is_wanted: &(dyn Fn(u32, u64) -> bool + Sync),
    ) -> Vec<(u64, PlannedRequest)> {
        let object = match self.archive.open_object(self.timeline, number).await {
            Ok(object) => Arc::new(object),
            Err(error) => return vec![(number, Err(error))],
        };
        let wanted = object.sections().filter(|(id, _)| is_wanted(*id, number));
        let requests = group(wanted).into_iter();
        Vec::from_iter(requests.map(|request| (number, Ok((object.clone(), request)))))
    }

    async fn read_sections(
        &self,
        request: PlannedRequest,
    ) -> Result<Vec<(u32, Result<Section, ArchiveError>)>, ArchiveError> {
        let (object, request) = request?;
        let (start, end) = (request[0].1.start, request[request.len() - 1].1.end);
        // A truncated object may still have the first of these sections.
        let mut bytes = self.archive.read_range(&object.name, start, end).await?;
        let decode = |(tenant, range): (u32, Range<u64>)| {
            let piece = bytes.get_mut((range.start - start) as usize..(range.end - start) as usize);
            (
                tenant,
                object.decode(range.start, piece.unwrap_or_default()),
            )
        };
        Ok(request.into_iter().map(decode).collect())
    }

    async fn download(&self, chain: &Chain, object: &Object) -> Result<Download, ArchiveError> {
        let mut file = NewDownload::create(self.directory)?;
        let downloaded = self
            .archive
            .download(&chain.directory, object, &mut file.out);
        downloaded.await?;
        Ok(file.finish()?)
    }
}

/// The union of ranges, ascending and without overlaps.
pub(crate) fn merged(ranges: impl Iterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let mut all = Vec::from_iter(ranges.filter(|range| !range.is_empty()));
    all.sort_unstable_by_key(|range| range.start);
    all.dedup_by(|next, last| {
        let overlaps = next.start <= last.end;
        if overlaps {
            last.end = last.end.max(next.end);
        }
        overlaps
    });
    all
}

/// Combines sections that are close to each other.
fn group(sections: impl Iterator<Item = (u32, Range<u64>)>) -> Vec<Request> {
    let mut requests = Vec::<Request>::new();
    for (tenant, range) in sections {
        let is_near = |request: &&mut Request| {
            range.start - request[request.len() - 1].1.end <= GAP_BYTES_MAX
                && range.end - request[0].1.start <= REQUEST_BYTES_MAX
        };
        match requests.last_mut().filter(is_near) {
            Some(request) => request.push((tenant, range)),
            None => requests.push(vec![(tenant, range)]),
        }
    }
    requests
}
