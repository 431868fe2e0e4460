//! The keys of one token at a discovery service, in etcd's layout. All contents are untrusted.

use super::error::{ServiceError, sanitize};
use holdfast_config::{InitialMember, ListenUrl, MAX_MEMBERS};
use holdfast_proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
    compare::{CompareResult, CompareTarget, TargetUnion},
    range_request::{SortOrder, SortTarget},
    request_op::Request,
};

const SIZE_KEY: &str = "_config/size";

/// Maximum length of a registration: 32 URLs, each with a name and a host of maximum length.
pub(super) const REGISTRATION_BYTES_MAX: usize = 20 << 10;

/// The requests of one member. It has no `Debug`, because the keys contain the token.
pub(super) struct Keys {
    /// The prefix of all keys, with the final slash.
    root: String,
    /// This member's key, relative to `root`.
    own: String,
}

/// The first registrations, in the order of their creation. Names and URLs are unique.
#[derive(Default)]
pub(super) struct Registrations {
    pub(super) members: Vec<InitialMember>,
    /// The key of each member, relative to the token.
    keys: Vec<String>,
    /// The position of the registration with this member's key.
    own: Option<usize>,
    /// The revision of the last change of any of them.
    revision: i64,
}

impl Keys {
    pub(super) fn new(token: &str, member_id: u64) -> Self {
        Self {
            root: format!("/_etcd/registry/{token}/"),
            own: format!("members/{member_id:x}"),
        }
    }

    fn absolute(&self, key: &str) -> Vec<u8> {
        format!("{}{key}", self.root).into_bytes()
    }

    /// The range of all registrations. `0` is the character after the slash.
    fn members(&self) -> (Vec<u8>, Vec<u8>) {
        (self.absolute("members/"), self.absolute("members0"))
    }

    pub(super) fn read_size(&self) -> RangeRequest {
        RangeRequest {
            key: self.absolute(SIZE_KEY).into(),
            ..RangeRequest::default()
        }
    }

    /// Reads the first `size` registrations. Later ones have no meaning, whatever they contain.
    pub(super) fn read_members(&self, size: usize) -> RangeRequest {
        let (key, range_end) = self.members();
        RangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            limit: size as i64,
            sort_order: SortOrder::Ascend.into(),
            sort_target: SortTarget::Create.into(),
            ..RangeRequest::default()
        }
    }

    /// Registers `own`, unless another member has registered since `seen` was read. So members that
    /// start at the same time neither exceed the size nor register the same name.
    pub(super) fn register(&self, own: &InitialMember, seen: &Registrations) -> TxnRequest {
        let urls = own.peer_urls.iter();
        let value: Vec<_> = urls.map(|url| format!("{}={url}", own.name)).collect();
        let (key, range_end) = self.members();
        TxnRequest {
            compare: vec![Compare {
                key: key.into(),
                range_end: range_end.into(),
                target: CompareTarget::Mod.into(),
                result: CompareResult::Less.into(),
                target_union: Some(TargetUnion::ModRevision(seen.revision.saturating_add(1))),
            }],
            success: vec![RequestOp {
                request: Some(Request::RequestPut(PutRequest {
                    key: self.absolute(&self.own).into(),
                    value: value.join(",").into(),
                    ..PutRequest::default()
                })),
            }],
            failure: Vec::new(),
        }
    }

    /// Validates the response to [`Keys::read_members`]. An invalid registration is an error. If it
    /// were skipped, its correction would give later members another cluster.
    pub(super) fn registrations(
        &self,
        response: RangeResponse,
        size: usize,
    ) -> Result<Registrations, ServiceError> {
        let mut rows = response.kvs;
        rows.sort_by(|a, b| (a.create_revision, &a.key).cmp(&(b.create_revision, &b.key)));
        let mut found = Registrations::default();
        for row in rows.iter().take(size) {
            let key = row.key.strip_prefix(self.root.as_bytes());
            let key = sanitize(&String::from_utf8_lossy(key.unwrap_or_default()));
            let member = parse_member(&row.value)
                .and_then(|member| found.conflict(&member).map_or(Ok(member), Err))
                .map_err(|reason| ServiceError::Invalid {
                    key: key.clone(),
                    reason: sanitize(&reason),
                })?;
            if key == self.own {
                found.own = Some(found.members.len());
            }
            found.members.push(member);
            found.keys.push(key);
            found.revision = found.revision.max(row.mod_revision);
        }
        Ok(found)
    }
}

impl Registrations {
    /// Whether `own` is registered. Its key must not have another name or other URLs.
    pub(super) fn has(&self, own: &InitialMember) -> Result<bool, ServiceError> {
        let Some(member) = self.own.and_then(|place| self.members.get(place)) else {
            return Ok(false);
        };
        let has_urls = member.peer_urls.len() == own.peer_urls.len()
            && (own.peer_urls.iter()).all(|url| member.peer_urls.contains(url));
        if member.name == own.name && has_urls {
            return Ok(true);
        }
        Err(ServiceError::Taken(format!(
            "the registration for this member's peer URLs is {}",
            sanitize(&describe(member))
        )))
    }

    /// Checks that no registration has the name or a URL of `own`.
    pub(super) fn check_free(&self, own: &InitialMember) -> Result<(), ServiceError> {
        self.conflict(own)
            .map_or(Ok(()), |reason| Err(ServiceError::Taken(reason)))
    }

    /// Checks that the service does not make a member that uses only TLS send plaintext.
    pub(super) fn check_encryption(&self, own: &InitialMember) -> Result<(), ServiceError> {
        let is_encrypted = |member: &InitialMember| member.peer_urls.iter().all(ListenUrl::is_tls);
        let mut registered = self.keys.iter().zip(&self.members);
        match registered.find(|(_, member)| !is_encrypted(member)) {
            Some((key, member)) if is_encrypted(own) => Err(ServiceError::Invalid {
                key: key.clone(),
                reason: format!(
                    "{} has a peer URL without TLS, but this member uses TLS",
                    member.name
                ),
            }),
            _ => Ok(()),
        }
    }

    /// Describes the name or URL of `new` that is already registered, if there is one.
    fn conflict(&self, new: &InitialMember) -> Option<String> {
        self.members.iter().find_map(|member| {
            if member.name == new.name {
                return Some(format!("the name {} is registered already", new.name));
            }
            let mut urls = new.peer_urls.iter();
            let url = urls.find(|url| member.peer_urls.contains(url))?;
            Some(format!("{url} is registered already, by {}", member.name))
        })
    }
}

fn describe(member: &InitialMember) -> String {
    let urls = crate::bootstrap::texts(&member.peer_urls).join(", ");
    format!("{} at {urls}", member.name)
}

/// Validates the response to [`Keys::read_size`].
pub(super) fn size(response: &RangeResponse) -> Result<usize, ServiceError> {
    let row = response.kvs.first().ok_or(ServiceError::UnknownToken)?;
    let text = String::from_utf8_lossy(&row.value);
    match text.trim().parse() {
        Ok(size @ 1..=MAX_MEMBERS) => Ok(size),
        _ => Err(invalid_size(format!(
            "expected a size from 1 to {MAX_MEMBERS}, found {:?}",
            sanitize(&text)
        ))),
    }
}

pub(super) fn invalid_size(reason: String) -> ServiceError {
    ServiceError::Invalid {
        key: SIZE_KEY.to_owned(),
        reason,
    }
}

/// Parses `name=url[,name=url]`.
fn parse_member(value: &[u8]) -> Result<InitialMember, String> {
    if value.len() > REGISTRATION_BYTES_MAX {
        return Err(format!("it has more than {REGISTRATION_BYTES_MAX} bytes"));
    }
    let text = std::str::from_utf8(value).map_err(|_| "it is not UTF-8")?;
    let [member] = <[_; 1]>::try_from(InitialMember::parse_list(text)?)
        .map_err(|_| "it names several members")?;
    Ok(member)
}
