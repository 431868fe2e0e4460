//! The user of a new tenant for a Kubernetes API server. It uses all keys and compacts, but cannot
//! change access.

use std::time::Duration;

use holdfast_client::Outcome;
use holdfast_proto::{
    admin::{AccessApplyRequest, AccessSpec, RoleSpec, UserSpec, WhoAmIRequest},
    authpb::{Permission, permission::Type},
};
use tokio::time::{Instant, sleep};
use tonic::{Response, Status};

use crate::{
    Exit, Failure,
    cli::Globals,
    connect::{Client, Link, Retry},
    key_range::{FIRST_KEY, OPEN_END},
};

/// The name of the user and of its role.
pub(super) const NAME: &str = "kube-apiserver";

/// A load balancer may choose a member that does not know the tenant's CA yet.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Creates the user as the tenant's root, because the platform's administrators cannot.
pub(super) async fn create(as_root: &Globals, tenant: &str) -> Result<(), Failure> {
    if as_root.endpoints.is_empty() {
        return Err(Failure::new(Exit::Error, "no endpoint uses TLS"));
    }
    let client = Client::new(as_root)?;
    let start = Instant::now();
    loop {
        // A refusal is passed through as a response, so that only other errors are retried.
        let attempt = client.call(Retry::Safe, |link| async move {
            match apply(&link, tenant).await {
                Err(status) if Outcome::of(&status) != Outcome::Refused => Err(status),
                answer => Ok(Response::new(answer)),
            }
        });
        match attempt.await {
            Ok(answer) => return answer.map_err(|status| Failure::rpc(Exit::Error, &status)),
            Err(failure) if start.elapsed() >= as_root.command_timeout => return Err(failure),
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

async fn apply(link: &Link, tenant: &str) -> Result<(), Status> {
    // A listener or proxy that ignores the client's certificate leads to another tenant.
    let caller = link.access().who_am_i(WhoAmIRequest {}).await?.into_inner();
    if caller.tenant != tenant {
        let text = format!("the new certificate leads to tenant {}", caller.tenant);
        return Err(Status::failed_precondition(text));
    }
    let request = AccessApplyRequest {
        spec: Some(spec()),
        ..AccessApplyRequest::default()
    };
    link.access().access_apply(request).await.map(drop)
}

fn spec() -> AccessSpec {
    let role = RoleSpec {
        name: NAME.to_owned(),
        permissions: vec![Permission {
            perm_type: Type::Readwrite.into(),
            key: FIRST_KEY,
            range_end: OPEN_END,
        }],
        // It writes all of the tenant's data, so the default quota of a user must not stop it.
        limits: [("quota-bytes".to_owned(), i64::MAX)].into(),
    };
    let user = UserSpec {
        name: NAME.to_owned(),
        roles: vec!["holdfast:maintenance".to_owned(), NAME.to_owned()],
        ..UserSpec::default()
    };
    AccessSpec {
        roles: vec![role],
        users: vec![user],
        issuers: Vec::new(),
    }
}
