//! Opens a store: checks the journals, cuts off a torn tail, lets fjall recover, checks the result.

use super::{
    JournalCut, Opened, StoreOptions,
    anchor::{Anchor, shown},
    direct,
    engine::FjallEngine,
    errors::OpenError,
    fjall_writer::{FjallWriter, parse_position, position_bytes},
    generations::{self, Current, ENGINE_DIR, ENGINE_DIR_NEW, MARK_FILE, Unreadable},
    home::Home,
    journal_sync::JournalSync,
    keys::{APPLIED_PREFIX, FORMAT_KEY, FORMAT_VERSION, PENDING_KEY, applied_key},
    manifests::check_manifests,
    mark::Mark,
    repair::{check_journals, cut_to_mark, make_durable},
};
use crate::types::LogPosition;
use fjall::PersistMode;
use holdfast_threads::CpuYielder;
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Instant,
};

const ENGINE_VERSION_FILE: &str = "version";

pub(super) enum Failure {
    Damaged { path: PathBuf, reason: String },
    Other(OpenError),
}

impl From<OpenError> for Failure {
    fn from(error: OpenError) -> Failure {
        Failure::Other(error)
    }
}

impl Failure {
    fn shown(self) -> Failure {
        match self {
            Failure::Damaged { path, reason } => Failure::Damaged {
                path: shown(&path),
                reason,
            },
            Failure::Other(error) => Failure::Other(error.shown()),
        }
    }

    /// The error to return if nothing can be set aside.
    fn finally(self) -> OpenError {
        match self {
            Failure::Damaged { path, reason } => OpenError::Damaged { path, reason },
            Failure::Other(error) => error,
        }
    }
}

pub(super) fn damaged(path: &Path, reason: impl Into<String>) -> Failure {
    Failure::Damaged {
        path: path.to_owned(),
        reason: reason.into(),
    }
}

/// The result of opening a directory.
type Parts = (Home, FjallWriter, Opened);

pub(super) fn open(dir: &Path, options: &StoreOptions) -> Result<Parts, OpenError> {
    let (path, reason) = match attempt(dir, options) {
        Ok(done) => return Ok(done),
        Err(Failure::Other(error)) => return Err(error),
        Err(Failure::Damaged { path, reason }) => (path, reason),
    };
    if !options.may_set_aside {
        return Err(OpenError::Damaged { path, reason });
    }
    let aside = set_aside(dir)?;
    tracing::error!(
        damaged = %shown(&path).display(), %reason, kept = %aside.display(),
        "store is damaged: moved it aside to rebuild it"
    );
    let (home, writer, mut opened) = attempt(dir, options).map_err(Failure::finally)?;
    opened.set_aside = Some(aside);
    Ok((home, writer, opened))
}

/// Creates an empty generation beside the others, for a received snapshot.
pub(super) fn begin(
    dir: &Path,
    generation: u64,
    options: &StoreOptions,
    anchor: &Arc<Anchor>,
) -> Result<FjallWriter, OpenError> {
    let home = generations::home(dir, generation);
    std::fs::create_dir(&home).map_err(OpenError::io(&home))?;
    // The directory's name must be durable before anything refers to it.
    sync_dir(dir)?;
    create(&home, options, anchor)?;
    let (mut writer, ..) =
        open_generation(dir, generation, options, anchor).map_err(Failure::finally)?;
    writer.filling = Some(CpuYielder::default());
    Ok(writer)
}

/// Reopens the generation in use after it was closed.
pub(super) fn reopen(
    dir: &Path,
    generation: u64,
    options: &StoreOptions,
    anchor: &Arc<Anchor>,
) -> Result<(FjallWriter, LogPosition), OpenError> {
    let (mut writer, applied, _) =
        open_generation(dir, generation, options, anchor).map_err(Failure::finally)?;
    writer.reopened_at = Some(Instant::now());
    Ok((writer, applied))
}

fn attempt(dir: &Path, options: &StoreOptions) -> Result<Parts, Failure> {
    std::fs::create_dir_all(dir).map_err(OpenError::io(dir))?;
    let anchor = Anchor::take(dir)?;
    // Resolve the paths in errors now, while the descriptor is open.
    attempt_at(&anchor.path(dir), &anchor, options).map_err(Failure::shown)
}

fn attempt_at(dir: &Path, anchor: &Arc<Anchor>, options: &StoreOptions) -> Result<Parts, Failure> {
    let current = Current::read(dir).map_err(|e| match e {
        Unreadable::Io(e) => OpenError::io(Current::path(dir))(e).into(),
        Unreadable::Damaged => damaged(&Current::path(dir), "is malformed"),
        Unreadable::Newer(found) => OpenError::NewerFormat {
            path: Current::path(dir),
            found: found.into(),
            supported: generations::VERSION.into(),
        }
        .into(),
    })?;
    // Which contents are in use must be durable before others are removed.
    sync_dir(dir)?;
    let home = generations::home(dir, current.generation);
    let engine_dir = home.join(ENGINE_DIR);
    let missing = !engine_dir
        .try_exists()
        .map_err(OpenError::io(&engine_dir))?;
    if missing {
        if current.generation > 0 || Mark::read(&home.join(MARK_FILE)).is_ok_and(|m| m.is_some()) {
            return Err(damaged(&engine_dir, "is missing"));
        }
        if !generations::list(dir)
            .map_err(OpenError::io(dir))?
            .is_empty()
        {
            return Err(damaged(&Current::path(dir), "is missing"));
        }
        create(&home, options, anchor)?;
    }
    let (writer, applied, recovered) = open_generation(dir, current.generation, options, anchor)?;
    let newest = generations::clear(dir, current.generation)?;
    let opened = Opened {
        applied,
        recovered,
        set_aside: None,
        installed: current.installed,
    };
    Ok((
        Home::directory(dir, Arc::clone(anchor), newest),
        writer,
        opened,
    ))
}

/// Opens one generation, whose engine exists, with all checks and repairs.
fn open_generation(
    dir: &Path,
    generation: u64,
    options: &StoreOptions,
    anchor: &Arc<Anchor>,
) -> Result<(FjallWriter, LogPosition, Option<JournalCut>), Failure> {
    let home = generations::home(dir, generation);
    let engine_dir = home.join(ENGINE_DIR);
    let mark_path = home.join(MARK_FILE);
    let mark = match Mark::read(&mark_path) {
        Ok(mark) => mark,
        Err(e) if e.kind() == io::ErrorKind::InvalidData => {
            tracing::warn!(path = %shown(&mark_path).display(), "the checkpoint file is damaged; ignoring it");
            None
        }
        Err(e) => return Err(OpenError::io(&mark_path)(e).into()),
    };
    // fjall treats a directory without this file as an empty one.
    let version = engine_dir.join(ENGINE_VERSION_FILE);
    if !version.try_exists().map_err(OpenError::io(&version))? {
        return Err(damaged(&version, "is missing"));
    }
    check_manifests(&engine_dir)?;

    let open = || FjallEngine::open(&engine_dir, generation, options, Arc::clone(anchor));
    let (mut walked, mut recovered) = check_journals(dir, &engine_dir, mark.as_ref())?;
    make_durable(&engine_dir, mark.as_ref(), &walked)?;
    Mark::renew_room(&mark_path).map_err(OpenError::io(&mark_path))?;
    let engine = match open() {
        Ok(engine) => engine,
        Err(fjall::Error::JournalRecovery(error)) => {
            // The check above should have found everything that fjall refuses. If it did not, the
            // data up to the mark is still known to be valid.
            let mark = mark
                .as_ref()
                .ok_or_else(|| damaged(&engine_dir, format!("journal: {error}")))?;
            recovered = Some(cut_to_mark(dir, &engine_dir, mark, &error.to_string())?);
            walked = check_journals(dir, &engine_dir, Some(mark))?.0;
            open().map_err(|e| classify(&engine_dir, e))?
        }
        Err(error) => return Err(classify(&engine_dir, error)),
    };
    check_format(dir, &engine)?;
    let (batch, applied) = read_applied(&engine)?;
    if let Some(mark) = &mark
        && applied.index < mark.position.index
    {
        return Err(damaged(
            &engine_dir,
            format!(
                "holds entries up to {}, but entries up to {} were synced",
                applied.index, mark.position.index
            ),
        ));
    }
    if let Some(cut) = &recovered {
        tracing::warn!(
            journal = %cut.journal.display(), at = cut.at, reason = %cut.reason,
            kept = cut.kept.as_ref().map(|p| p.display().to_string()), applied = applied.index,
            "cut an incomplete, unsynced tail off the store's journal; the raft log still has its entries"
        );
    }
    let is_pending = engine
        .meta
        .contains_key(PENDING_KEY)
        .map_err(|e| classify(&engine_dir, e))?;
    let has_unflushed_removals = is_pending && remove_pending_rows(&engine)?;
    let journals = JournalSync::new(&engine_dir, walked).map_err(OpenError::io(&engine_dir))?;
    let mut writer = FjallWriter {
        engine: Arc::new(engine),
        mark_path,
        batch,
        applied,
        is_pending,
        has_unflushed_removals,
        has_new_tables: false,
        journals,
        tidied: 0,
        filling: None,
        had_no_room: false,
        reopened_at: None,
        stopped: None,
    };
    if mark.is_none() || recovered.is_some() {
        writer.checkpoint(applied).map_err(|e| OpenError::Engine {
            path: home,
            source: Box::new(e),
        })?;
    }
    Ok((writer, applied, recovered))
}

/// Creates an empty store under a temporary name and renames it when it is complete. fjall cannot
/// continue with a partly created one.
fn create(home: &Path, options: &StoreOptions, anchor: &Arc<Anchor>) -> Result<(), OpenError> {
    let new = home.join(ENGINE_DIR_NEW);
    match std::fs::remove_dir_all(&new) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            return Err(OpenError::io(&new)(e));
        }
        _ => {}
    }
    let fill = || {
        let engine = FjallEngine::open(&new, 0, options, Arc::clone(anchor))?;
        let mut batch = engine.db.batch();
        batch.insert(&engine.meta, FORMAT_KEY, FORMAT_VERSION.to_be_bytes());
        batch.insert(
            &engine.meta,
            applied_key(0),
            position_bytes(LogPosition::default()),
        );
        batch.commit()?;
        engine.db.persist(PersistMode::SyncAll)
    };
    fill().map_err(|e| match e {
        fjall::Error::Io(e) | fjall::Error::Storage(fjall::LsmError::Io(e)) => {
            OpenError::io(&new)(e)
        }
        e => OpenError::Engine {
            path: new.clone(),
            source: Box::new(e),
        },
    })?;
    let engine_dir = home.join(ENGINE_DIR);
    std::fs::rename(&new, &engine_dir).map_err(OpenError::io(&engine_dir))?;
    sync_dir(home)
}

/// A store of a newer format is left unchanged.
fn check_format(dir: &Path, engine: &FjallEngine) -> Result<(), Failure> {
    let format = engine
        .meta
        .get(FORMAT_KEY)
        .map_err(|e| classify(engine.dir(), e))?
        .and_then(|v| Some(u32::from_be_bytes(v.as_ref().try_into().ok()?)));
    match format {
        Some(found) if found > FORMAT_VERSION => Err(OpenError::NewerFormat {
            path: dir.to_owned(),
            found,
            supported: FORMAT_VERSION,
        }
        .into()),
        Some(FORMAT_VERSION) => Ok(()),
        _ => Err(damaged(engine.dir(), "has no format version")),
    }
}

/// Removes the rows of a table that the applied position does not cover, and returns whether there
/// were any. The next batch removes the pending record.
fn remove_pending_rows(engine: &FjallEngine) -> Result<bool, Failure> {
    let failure = |e| classify(engine.dir(), e);
    let record = engine.meta.get(PENDING_KEY).map_err(failure)?;
    let firsts = record
        .and_then(|record| direct::parse_pending(&record))
        .ok_or_else(|| damaged(engine.dir(), "pending record is missing or malformed"))?;
    let rows = direct::remove_rows_from(engine, &firsts).map_err(failure)?;
    if rows > 0 {
        tracing::info!(
            rows,
            "removed rows that are ahead of the store's position; the raft log still has their entries"
        );
    }
    Ok(rows > 0)
}

/// The number and position of the last batch.
fn read_applied(engine: &FjallEngine) -> Result<(u64, LogPosition), Failure> {
    let mut found = Vec::new();
    for item in engine.meta.prefix([APPLIED_PREFIX]).take(2) {
        let (key, value) = item.into_inner().map_err(|e| classify(engine.dir(), e))?;
        let parsed = key
            .get(1..)
            .and_then(|n| Some(u64::from_be_bytes(n.try_into().ok()?)))
            .zip(parse_position(&value));
        found.push(parsed.ok_or_else(|| damaged(engine.dir(), "applied record is malformed"))?);
    }
    match found.as_slice() {
        [one] => Ok(*one),
        [] => Err(damaged(engine.dir(), "has no applied record")),
        _ => Err(damaged(
            engine.dir(),
            "is missing batches in the middle of its history",
        )),
    }
}

fn classify(path: &Path, error: fjall::Error) -> Failure {
    let io_error = |e: io::Error| match e.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData => {
            damaged(path, e.to_string())
        }
        _ => OpenError::io(path)(e).into(),
    };
    match error {
        fjall::Error::Locked => OpenError::Locked {
            path: path.to_owned(),
        }
        .into(),
        fjall::Error::Io(e) | fjall::Error::Storage(fjall::LsmError::Io(e)) => io_error(e),
        fjall::Error::InvalidVersion(Some(_)) => OpenError::Engine {
            path: path.to_owned(),
            source: Box::new(error),
        }
        .into(),
        e => damaged(path, e.to_string()),
    }
}

/// Renames the store's directory to the first free `<dir>.damaged-<n>`.
fn set_aside(dir: &Path) -> Result<PathBuf, OpenError> {
    let mut name = dir.as_os_str().to_owned();
    name.push(".damaged");
    let aside = free_name(Path::new(&name))?;
    std::fs::rename(dir, &aside).map_err(OpenError::io(dir))?;
    if let Some(parent) = dir.parent() {
        sync_dir(parent)?;
    }
    Ok(aside)
}

fn free_name(base: &Path) -> Result<PathBuf, OpenError> {
    let mut n = 1u32;
    loop {
        let mut name = base.as_os_str().to_owned();
        name.push(format!("-{n}"));
        let path = PathBuf::from(name);
        if !path.try_exists().map_err(OpenError::io(&path))? {
            return Ok(path);
        }
        n += 1;
    }
}

pub(super) fn sync_dir(dir: &Path) -> Result<(), OpenError> {
    holdfast_files::sync_dir(dir).map_err(OpenError::io(dir))
}
