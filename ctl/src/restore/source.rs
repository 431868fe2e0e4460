//! The one reader of all commands: which backup the flags name, and how to read it.

use std::{fmt, path::Path, path::PathBuf};

use holdfast_backup::{
    continuous::{Archive, Target, Wanted},
    file::{HashCheck, encryption::KeySet},
};
use holdfast_config::Config;
use holdfast_node::bootstrap::settings::unit_flag;
use holdfast_state::TenantImage;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{
    Error, archive,
    found::{Found, Selection, check_has_keys},
    later, member, snapshot,
};
use crate::cli::{ArchiveArgs, SourceArgs, as_settings};

/// A snapshot file, or a state in an archive.
pub(super) struct Source {
    pub(super) location: Location,
    pub(super) keys: Option<KeySet>,
    /// The state of an archive. For a file, only the time of the restore counts.
    pub(super) wanted: Wanted,
    /// For a file: the URL and the keys of the archive with its later revocations.
    later_archive: Option<(String, Option<KeySet>)>,
}

pub(super) enum Location {
    File(PathBuf, HashCheck),
    /// With its URL.
    Archive(String),
}

impl Source {
    /// Takes what the flags lack from the named settings, or from those of the systemd unit if
    /// nothing is named. The process may begin again, to get the variables of those settings.
    pub(super) fn of_flags(args: &SourceArgs) -> Result<Source, Error> {
        let is_named = args.file.is_some() || args.archive.backup_url.is_some();
        Source::new(args, settings_of(&args.archive, is_named)?.as_deref())
    }

    /// Like [`Source::of_flags`], for a restore.
    pub(super) fn for_restore(
        args: &SourceArgs,
        without_revocations: bool,
    ) -> Result<Source, Error> {
        let is_named = args.file.is_some() || args.archive.backup_url.is_some();
        let member = settings_of(&args.archive, is_named)?;
        let mut source = Source::new(args, member.as_deref())?;
        if let Some(member) = member.filter(|_| !without_revocations) {
            source.follow_archive_of(args, &member)?;
        }
        Ok(source)
    }

    /// Takes what the flags lack from a member's settings.
    pub(super) fn new(args: &SourceArgs, member: Option<&Config>) -> Result<Source, Error> {
        let location = match &args.file {
            Some(path) if args.skip_hash_check => Location::File(path.clone(), HashCheck::Skipped),
            Some(path) => Location::File(path.clone(), HashCheck::Required),
            None => Location::Archive(url_of(&args.archive, member)?),
        };
        let target = args.at.as_deref().map(parse_target).transpose()?;
        let timeline = args.archive.timeline.as_deref();
        Ok(Source {
            location,
            keys: keys_of(&args.archive, member)?,
            wanted: Wanted::new(timeline, target.unwrap_or(Target::Newest)),
            later_archive: None,
        })
    }

    /// Lets a file get the later revocations from a member's archive, if it has one.
    pub(super) fn follow_archive_of(
        &mut self,
        args: &SourceArgs,
        member: &Config,
    ) -> Result<(), Error> {
        if let (Location::File(..), Some(backup)) = (&self.location, &member.backup) {
            let keys = keys_of(&args.archive, Some(member))?;
            self.later_archive = Some((backup.url.clone(), keys));
        }
        Ok(())
    }

    /// Reads and verifies the selected tenants. Temporary files go to `directory`.
    pub(super) fn read(&self, selection: &Selection, directory: &Path) -> Result<Found, Error> {
        let mut found = match &self.location {
            Location::File(path, check) => {
                snapshot::read(path, *check, self.keys.as_ref(), selection)
                    .map_err(|error| super::failed_at(path, error))?
            }
            Location::Archive(url) => {
                super::downloads::create(directory)?;
                let archive = Archive::open(url, self.keys.clone())?.with_retries();
                let wanted = Wanted {
                    tenant: selection.only.first().cloned(),
                    ..self.wanted.clone()
                };
                archive::read(archive, &wanted, selection, directory)?
            }
        };
        let is_file = matches!(self.location, Location::File(..));
        if is_file && self.wanted.timeline.is_some() && self.later_archive.is_none() {
            return Err("--timeline needs an archive, which a restore of a file finds in a member's settings".into());
        }
        if let Some((url, keys)) = &self.later_archive {
            super::downloads::create(directory)?;
            let runtime = super::runtime()?;
            let wanted = &self.wanted;
            let followed = Archive::open(url, keys.clone()).and_then(|archive| {
                runtime.block_on(later::follow_snapshot(
                    archive, &mut found, wanted, directory,
                ))
            });
            followed.map_err(|error| {
                format!("cannot read the later revocations at --backup-url: {error}\nIf that archive is lost, give --without-revocations")
            })?;
        }
        found.tenants.sort_by_key(|tenant| tenant.id);
        Ok(found)
    }

    /// If no timeline is named and two clusters have written the archive: the last one of each.
    pub(super) fn parallel_timelines(&self) -> Result<Vec<String>, Error> {
        let (Location::Archive(url), None) = (&self.location, &self.wanted.timeline) else {
            return Ok(Vec::new());
        };
        let archive = Archive::open(url, self.keys.clone())?.with_retries();
        Ok(super::runtime()?.block_on(archive.parallel_timelines())?)
    }

    /// Reads a single tenant, and prints the summary.
    pub(super) fn read_one(
        &self,
        selection: &Selection,
        directory: &Path,
    ) -> Result<TenantImage, Error> {
        let found = self.read(selection, directory)?.complete()?;
        let summary = found.summary();
        let Ok([only]) = <[_; 1]>::try_from(found.tenants) else {
            return Err("the backup has several tenants: name one with --tenant".into());
        };
        check_has_keys(&only)
            .map_err(|reason| format!("tenant {}: {reason}", only.settings.name))?;
        super::print(summary);
        Ok(only)
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.location {
            Location::File(path, _) => write!(f, "{}", path.display()),
            Location::Archive(_) => f.write_str("The backup"),
        }
    }
}

/// The archive that the flags name, as for [`Source::of_flags`].
pub(super) fn open_archive(args: &ArchiveArgs) -> Result<Archive, Error> {
    let member = settings_of(args, args.backup_url.is_some())?;
    let member = member.as_deref();
    Ok(Archive::open(
        &url_of(args, member)?,
        keys_of(args, member)?,
    )?)
}

fn settings_of(args: &ArchiveArgs, is_named: bool) -> Result<Option<Box<Config>>, Error> {
    let mut files = as_settings(&args.settings);
    if files.is_empty() && !is_named {
        files.extend(unit_flag());
    }
    (!files.is_empty()).then(|| member::load(files)).transpose()
}

fn url_of(args: &ArchiveArgs, member: Option<&Config>) -> Result<String, Error> {
    let of_member = || Some(member?.backup.as_ref()?.url.clone());
    let url = args.backup_url.clone().or_else(of_member);
    Ok(url.ok_or(
        "name the backup: give a snapshot file, --backup-url, or a member's settings as --env-file",
    )?)
}

fn keys_of(args: &ArchiveArgs, member: Option<&Config>) -> Result<Option<KeySet>, Error> {
    let given = KeySet::of_flags(args.backup_key.as_deref(), args.backup_key_file.as_deref())?;
    match (given, member) {
        (None, Some(member)) => Ok(KeySet::new(&member.backup_keys, None)?),
        (given, _) => Ok(given),
    }
}

fn parse_target(text: &str) -> Result<Target, &'static str> {
    if let Ok(revision @ 1..) = text.parse() {
        return Ok(Target::Revision(revision));
    }
    let time = OffsetDateTime::parse(text, &Rfc3339).ok();
    let second = time.and_then(|time| time.unix_timestamp().try_into().ok());
    second
        .map(Target::Second)
        .ok_or("--at needs a time such as 2026-01-31T23:59:59Z, or a revision")
}
