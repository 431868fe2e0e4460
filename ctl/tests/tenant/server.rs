//! A server with tenants that answers as a test configures it.

use std::{
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use holdfast_certs::ServerTls;
use holdfast_proto::admin::*;
use hyper::body::Incoming;
use tonic::{Status, body::Body};

use super::grpc::{self, unary};

/// What happens to the requests that change something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Behavior {
    Executes,
    /// Refuses even reads.
    RefusesAll,
    /// Refuses changes, but serves reads.
    Refuses,
    /// Resets the stream without a response.
    Resets,
    /// Answers only after the timeout of every test.
    Hangs,
    /// Has no leader.
    IsUnavailable,
}

/// A running server; it stops when the process exits.
pub(crate) struct Server {
    pub(crate) address: String,
    received: Arc<Mutex<Vec<ReceivedRequest>>>,
}

/// A received request.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ReceivedRequest {
    Create(TenantCreateRequest),
    Register(TenantRegisterClientCasRequest),
    List(TenantListRequest),
    Update(TenantUpdateRequest),
    Rename(TenantRenameRequest),
    SetMode(TenantSetModeRequest),
    Delete(TenantDeleteRequest),
    Undelete(TenantUndeleteRequest),
    SetClientCas(TenantSetClientCasRequest),
    Apply(AccessApplyRequest),
    Revoke(RevokeRequest),
}

impl Server {
    pub(crate) fn start(behavior: Behavior, tls: Option<ServerTls>) -> Server {
        let received = Arc::new(Mutex::new(Vec::new()));
        let calls = Handler {
            behavior,
            received: received.clone(),
        };
        let address = grpc::start(tls, move |request| {
            let calls = calls.clone();
            async move { calls.respond(request).await }
        });
        Server { address, received }
    }

    pub(crate) fn requests(&self) -> Vec<ReceivedRequest> {
        lock(&self.received).clone()
    }

    /// The requests that are not only reads.
    pub(crate) fn changes(&self) -> Vec<ReceivedRequest> {
        let mut received = self.requests();
        received.retain(|request| !matches!(request, ReceivedRequest::List(_)));
        received
    }
}

fn lock(received: &Mutex<Vec<ReceivedRequest>>) -> MutexGuard<'_, Vec<ReceivedRequest>> {
    received.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A tenant as this server returns it.
fn tenant(name: &str) -> Tenant {
    Tenant {
        name: name.to_owned(),
        id: 7,
        challenge: format!("{name}/1/2/0"),
        mode: TenantMode::Active.into(),
        ..Tenant::default()
    }
}

#[derive(Clone)]
struct Handler {
    behavior: Behavior,
    received: Arc<Mutex<Vec<ReceivedRequest>>>,
}

impl Handler {
    async fn respond(&self, request: http::Request<Incoming>) -> io::Result<http::Response<Body>> {
        let path = request.uri().path().to_owned();
        if let Some(method) = path.strip_prefix("/holdfast.admin.v1.Access/") {
            return Ok(self.access(method, request).await);
        }
        let method = path.strip_prefix("/holdfast.admin.v1.Tenants/Tenant");
        let response = match method.expect("a method of tenants") {
            "List" => unary(request, |request| self.list(request)).await,
            "Create" => {
                unary(request, |request: TenantCreateRequest| {
                    let tenant =
                        self.change(&request.name, ReceivedRequest::Create(request.clone()))?;
                    Ok(TenantCreateResponse {
                        tenant,
                        warning: String::new(),
                    })
                })
                .await
            }
            "Update" => {
                unary(request, |request: TenantUpdateRequest| {
                    let tenant =
                        self.change(&request.name, ReceivedRequest::Update(request.clone()))?;
                    Ok(TenantUpdateResponse { tenant })
                })
                .await
            }
            "Rename" => {
                unary(request, |request: TenantRenameRequest| {
                    let tenant =
                        self.change(&request.new_name, ReceivedRequest::Rename(request.clone()))?;
                    Ok(TenantRenameResponse { tenant })
                })
                .await
            }
            "SetMode" => {
                unary(request, |request: TenantSetModeRequest| {
                    let tenant =
                        self.change(&request.name, ReceivedRequest::SetMode(request.clone()))?;
                    Ok(TenantSetModeResponse { tenant })
                })
                .await
            }
            "Delete" => {
                unary(request, |request: TenantDeleteRequest| {
                    let mut tenant =
                        self.change(&request.name, ReceivedRequest::Delete(request.clone()))?;
                    if let Some(tenant) = &mut tenant {
                        tenant.purged_at_unix = 1_767_225_600;
                    }
                    Ok(TenantDeleteResponse { tenant })
                })
                .await
            }
            "Undelete" => {
                unary(request, |request: TenantUndeleteRequest| {
                    let tenant =
                        self.change(&request.name, ReceivedRequest::Undelete(request.clone()))?;
                    Ok(TenantUndeleteResponse { tenant })
                })
                .await
            }
            "SetClientCas" => {
                unary(request, |request: TenantSetClientCasRequest| {
                    let tenant =
                        self.change("own", ReceivedRequest::SetClientCas(request.clone()))?;
                    Ok(TenantSetClientCasResponse { tenant })
                })
                .await
            }
            "RegisterClientCas" => unary(request, |request| self.register(request)).await,
            other => panic!("no test calls {other}"),
        };
        let is_change = method != Some("List");
        match self.behavior {
            Behavior::Resets if is_change => Err(io::Error::other("reset")),
            Behavior::Hangs if is_change => {
                tokio::time::sleep(Duration::from_secs(60)).await;
                Ok(response)
            }
            _ => Ok(response),
        }
    }

    /// Every caller belongs to the tenant `acme`.
    async fn access(&self, method: &str, request: http::Request<Incoming>) -> http::Response<Body> {
        if method == "WhoAmI" {
            let caller = WhoAmIResponse {
                tenant: "acme".to_owned(),
                ..WhoAmIResponse::default()
            };
            return unary(request, |_: WhoAmIRequest| Ok(caller)).await;
        }
        if method == "Revoke" {
            return unary(request, |request: RevokeRequest| {
                self.change("acme", ReceivedRequest::Revoke(request))?;
                Ok(RevokeResponse::default())
            })
            .await;
        }
        unary(request, |request: AccessApplyRequest| {
            self.change("acme", ReceivedRequest::Apply(request))?;
            Ok(AccessApplyResponse::default())
        })
        .await
    }

    fn register(
        &self,
        request: TenantRegisterClientCasRequest,
    ) -> Result<TenantRegisterClientCasResponse, Status> {
        let tenant = self.change(&request.name, ReceivedRequest::Register(request.clone()))?;
        Ok(TenantRegisterClientCasResponse { tenant })
    }

    fn change(&self, name: &str, request: ReceivedRequest) -> Result<Option<Tenant>, Status> {
        lock(&self.received).push(request);
        match self.behavior {
            Behavior::Refuses | Behavior::RefusesAll => {
                Err(Status::already_exists("tenant exists"))
            }
            Behavior::IsUnavailable => Err(Status::unavailable("etcdserver: no leader")),
            Behavior::Executes | Behavior::Resets | Behavior::Hangs => Ok(Some(tenant(name))),
        }
    }

    /// The tenants `a`, `b` and `c`, at most two in a page.
    fn list(&self, request: TenantListRequest) -> Result<TenantListResponse, Status> {
        lock(&self.received).push(ReceivedRequest::List(request.clone()));
        if self.behavior == Behavior::RefusesAll {
            return Err(Status::permission_denied("etcdserver: permission denied"));
        }
        let mut names = vec!["a", "b", "c"];
        if !request.name.is_empty() {
            names.retain(|name| *name == request.name);
            if names.is_empty() {
                return Err(Status::not_found("tenant not found"));
            }
        }
        names.retain(|name| *name > request.after.as_str());
        let more = names.len() > 2;
        names.truncate(2);
        Ok(TenantListResponse {
            tenants: names.into_iter().map(tenant).collect(),
            more,
        })
    }
}
