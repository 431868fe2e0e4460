//! Validates a request for `/v2/keys`. The checks are in etcd's order.

use crate::v2::error::{Error, ErrorCode};
use crate::v2::form::Form;
use crate::v2::node::Action;
use crate::v2::path::Path;
use bytes::Bytes;
use http::Method;
use http::request::Parts;

/// The longest TTL of a lease.
const TTL_SECS_MAX: u64 = 9_000_000_000;

/// A validated request for `/v2/keys`.
pub(crate) enum Operation {
    Read(Read),
    Wait(Wait),
    Write(Write),
}

/// A GET of a file or a directory.
pub(crate) struct Read {
    pub(crate) path: Path,
    pub(crate) recursive: bool,
    /// Whether the read is linearizable.
    pub(crate) quorum: bool,
}

/// A GET with `wait=true`, which responds when the node changes.
pub(crate) struct Wait {
    pub(crate) path: Path,
    pub(crate) recursive: bool,
    /// The first index of interest; 0 for the next change.
    pub(crate) index: i64,
    /// Whether the response continues after the first event.
    pub(crate) stream: bool,
}

/// A PUT, POST or DELETE.
pub(crate) struct Write {
    pub(crate) path: Path,
    pub(crate) action: Action,
    /// Whether to create a key with a new name in the directory `path` (POST).
    pub(crate) in_order: bool,
    pub(crate) value: Bytes,
    pub(crate) directory: bool,
    pub(crate) recursive: bool,
    pub(crate) ttl_secs: Option<i64>,
    /// Whether the node keeps its value, and waiting clients are not told.
    pub(crate) refresh: bool,
    /// Empty for any value.
    pub(crate) prev_value: Bytes,
    /// 0 for any index.
    pub(crate) prev_index: u64,
    /// Whether the response has only the action (`noValueOnSuccess`).
    pub(crate) omits_nodes: bool,
}

/// `node` is the part of the URL's path after `/v2/keys`.
pub(crate) fn parse(node: &str, head: &Parts, body: &[u8]) -> Result<Operation, Error> {
    let form = Form::of(head, body)?;
    let path = Path::from_url(node)?;
    let prev_index = form.number("prevIndex", ErrorCode::InvalidIndex)?;
    let wait_index = form.number("waitIndex", ErrorCode::InvalidIndex)?;
    let recursive = form.flag("recursive")?;
    // Listings are always sorted.
    form.flag("sorted")?;
    let wait = form.flag("wait")?;
    form.flag("dir")?;
    let quorum = form.flag("quorum")?;
    let stream = form.flag("stream")?;
    if wait && head.method != Method::GET {
        let cause = "\"wait\" can only be used with GET requests";
        return Err(Error::new(ErrorCode::InvalidField, cause));
    }
    let write = write(&form, &head.method, path.clone(), prev_index)?;
    Ok(match head.method {
        // etcd ignores `wait` together with `quorum`.
        Method::GET if wait && !quorum => Operation::Wait(Wait {
            path,
            recursive,
            index: i64::try_from(wait_index).unwrap_or(i64::MAX),
            stream,
        }),
        Method::GET | Method::HEAD => Operation::Read(Read {
            path,
            recursive,
            quorum,
        }),
        _ => Operation::Write(write),
    })
}

fn write(form: &Form, method: &Method, path: Path, prev_index: u64) -> Result<Write, Error> {
    let bytes = |name| Bytes::copy_from_slice(form.get(name).unwrap_or_default());
    if form.get("prevValue").is_some_and(<[u8]>::is_empty) {
        let cause = "\"prevValue\" cannot be empty";
        return Err(Error::new(ErrorCode::PrevValueRequired, cause));
    }
    let omits_nodes = form.flag("noValueOnSuccess")?;
    let ttl_secs = ttl_secs(form)?;
    let prev_exist = form.boolean("prevExist")?;
    let refresh = form.flag("refresh")?;
    let (value, prev_value) = (bytes("value"), bytes("prevValue"));
    if refresh && !value.is_empty() {
        let cause = "A value was provided on a refresh";
        return Err(Error::new(ErrorCode::RefreshWithValue, cause));
    }
    if refresh && ttl_secs.is_none() {
        return Err(Error::new(ErrorCode::RefreshWithoutTtl, "No TTL value set"));
    }
    let compares = prev_index != 0 || !prev_value.is_empty();
    let action = match (method, prev_exist, compares) {
        (&Method::DELETE, _, true) => Action::CompareAndDelete,
        (&Method::DELETE, _, false) => Action::Delete,
        (&Method::POST, ..) | (_, Some(false), _) => Action::Create,
        (.., true) => Action::CompareAndSwap,
        (_, Some(true), false) => Action::Update,
        (_, None, false) => Action::Set,
    };
    Ok(Write {
        path,
        action,
        in_order: method == Method::POST,
        value,
        directory: form.flag("dir")?,
        recursive: form.flag("recursive")?,
        ttl_secs,
        refresh: refresh && action != Action::Create,
        prev_value,
        prev_index,
        omits_nodes,
    })
}

/// An empty `ttl` is the same as none.
fn ttl_secs(form: &Form) -> Result<Option<i64>, Error> {
    if form.get("ttl").is_none_or(<[u8]>::is_empty) {
        return Ok(None);
    }
    match form.number("ttl", ErrorCode::InvalidTtl)? {
        ttl @ ..=TTL_SECS_MAX => Ok(Some(ttl as i64)),
        _ => Err(Error::new(
            ErrorCode::InvalidTtl,
            format!("\"ttl\" may be at most {TTL_SECS_MAX}"),
        )),
    }
}
