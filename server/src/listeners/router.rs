//! Routes the requests that have passed the [`gate`]: gRPC, JSON and v2 to the services, and all
//! others to the *pages*, such as `/health` and `/metrics`.

use crate::calls::connection::Connection;
use crate::gateway::{self, Upgraded, browsers};
use crate::grpc::dispatch;
use crate::monitoring::pages;
use crate::monitoring::probe::{NodeProbe, TenantProbe};
use crate::v2;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::Map;
use holdfast_auth::{HttpPolicy, http_policy};
use holdfast_config::Profile;
use holdfast_connections::connection_memory::{ConnectionMemory, CountedRequest, ResponseSize};
use holdfast_connections::gate::{self, GrpcCall};
use holdfast_connections::listen::ListenerPurpose;
use holdfast_connections::request_body::RequestBody;
use holdfast_connections::response_body::{PendingResponse, ResponseBody};
use holdfast_node::cluster::not_ready_reason;
use holdfast_proto::Rpc;
use holdfast_storage::TenantId;
use hyper::body::Incoming;
use std::convert::Infallible;
use std::sync::Arc;

/// The APIs that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ServedApis {
    pub(crate) grpc: bool,
    pub(crate) http: bool,
    pub(crate) purpose: ListenerPurpose,
}

/// Handles the requests of one connection.
#[derive(Clone)]
pub(crate) struct Router {
    pub(crate) connection: Arc<Connection>,
    pub(crate) probe: Arc<NodeProbe>,
    pub(crate) apis: ServedApis,
    /// Whether the connection is plaintext: only then the Host header is checked (CVE-2018-1099).
    pub(crate) is_plaintext: bool,
    pub(crate) upgraded: Upgraded,
    pub(crate) v2_login: Arc<v2::LastLogin>,
}

type HyperResult = Result<http::Response<ResponseBody>, Infallible>;

impl hyper::service::Service<http::Request<Incoming>> for Router {
    type Response = http::Response<ResponseBody>;
    type Error = Infallible;
    type Future = Map<PendingResponse, fn(Self::Response) -> HyperResult>;

    fn call(&self, request: http::Request<Incoming>) -> Self::Future {
        let response = gate::admit_http1(self, &self.connection.memory, request);
        response.map(|response| Ok(ResponseBody::with_content_type(response)))
    }
}

impl gate::Service for Router {
    fn call_grpc(&self, call: GrpcCall<'_>) -> PendingResponse {
        let (connection, memory) = (&self.connection, &self.connection.memory);
        if connection.is_misdirected(|| call.authority(), &call.metadata) {
            return gate::refuse_call(memory, tonic::Status::invalid_argument(MISDIRECTED));
        }
        if !self.apis.grpc {
            return gate::refuse(memory, http::StatusCode::NOT_FOUND);
        }
        let rpc = str::from_utf8(call.path()).ok().and_then(Rpc::from_path);
        let Some(rpc) = rpc else {
            let path = String::from_utf8_lossy(call.path());
            return gate::refuse_call(memory, unimplemented(&path));
        };
        if browsers::is_page_with_certificate(connection, &call.metadata) {
            return gate::refuse(memory, http::StatusCode::FORBIDDEN);
        }
        dispatch::serve_grpc(connection, rpc, call)
            .unwrap_or_else(|status| gate::refuse_call(memory, status))
    }

    fn call_http(
        &self,
        request: http::Request<RequestBody>,
        head_memory: CountedRequest,
    ) -> PendingResponse {
        let authority = || request.uri().authority().cloned();
        let path = request.uri().path();
        let response = if self.connection.is_misdirected(authority, request.headers()) {
            let page = pages::plain_text(http::StatusCode::MISDIRECTED_REQUEST, MISDIRECTED);
            let page = page.map(|page| ResponseBody::page(self.memory(), page));
            Box::pin(std::future::ready(page))
        } else if self.has_gateway() && gateway::serves(path) {
            self.serve_gateway(request)
        } else if self.has_v2() && holdfast_api::v2::serves(path) {
            // A wait keeps parts of the head after its response has begun.
            return self.serve_v2(request, head_memory);
        } else if self.apis.http {
            self.serve_page(request)
        } else {
            gate::refuse(&self.connection.memory, http::StatusCode::NOT_FOUND)
        };
        Box::pin(response.inspect(move |_| drop(head_memory)))
    }
}

impl Router {
    fn memory(&self) -> Arc<ConnectionMemory> {
        self.connection.memory.clone()
    }

    fn serves_http_clients(&self) -> bool {
        self.apis.http && self.apis.purpose == ListenerPurpose::Clients
    }

    fn has_gateway(&self) -> bool {
        self.serves_http_clients() && self.connection.node().config.enable_grpc_gateway
    }

    fn has_v2(&self) -> bool {
        self.serves_http_clients() && self.connection.node().config.v2_prefix.is_some()
    }

    fn serve_gateway(&self, request: http::Request<RequestBody>) -> PendingResponse {
        let (connection, upgraded) = (self.connection.clone(), self.upgraded.clone());
        let is_plaintext = self.is_plaintext;
        Box::pin(async move {
            let (node, (mut parts, body)) = (connection.node(), request.into_parts());
            let response = match refuse_web_page(&connection, &parts, is_plaintext) {
                Some(refusal) => refusal,
                None => gateway::respond(&connection, &upgraded, &mut parts, body).await,
            };
            pages::with_cors(with_openapi_link(response), &parts, &node.settings().cors)
        })
    }

    fn serve_v2(
        &self,
        request: http::Request<RequestBody>,
        head_memory: CountedRequest,
    ) -> PendingResponse {
        let (connection, is_plaintext) = (self.connection.clone(), self.is_plaintext);
        let login = self.v2_login.clone();
        Box::pin(async move {
            let (node, (parts, body)) = (connection.node(), request.into_parts());
            let prefix = node.config.v2_prefix.as_deref().unwrap_or_default();
            let response = match refuse_web_page(&connection, &parts, is_plaintext) {
                Some(refusal) => refusal,
                None => v2::respond(&connection, &login, prefix, &parts, body, head_memory).await,
            };
            pages::with_cors(response, &parts, &node.settings().cors)
        })
    }

    fn serve_page(&self, request: http::Request<RequestBody>) -> PendingResponse {
        let probe = TenantProbe {
            probe: self.probe.clone(),
            tenant: self.connection.tenant.clone(),
            may_see_tenants: request.uri().path() == "/metrics"
                && self.may_see_tenants(request.headers()),
        };
        let (parts, _) = request.into_parts();
        let plaintext = self.is_plaintext;
        let (connection, memory) = (self.connection.clone(), self.memory());
        let has_gateway = self.has_gateway();
        let refused = self.refuse_page(&parts);
        Box::pin(async move {
            memory.wait_for_room(ResponseSize::Ordinary).await;
            let node = connection.node();
            let page = match (pages::admit(&parts, plaintext, &node.config), refused) {
                (Err(refused), _) | (Ok(()), Some(refused)) => refused,
                (Ok(()), None) => pages::respond(&probe, &parts).await,
            };
            let page = if has_gateway {
                with_openapi_link(page)
            } else {
                page
            };
            let page = pages::with_cors(page, &parts, &node.settings().cors);
            page.map(|page| ResponseBody::page(memory, page))
        })
    }
}

impl Router {
    /// Whether the client may see the names and metrics of all tenants. All clients of a listener
    /// for metrics may.
    fn may_see_tenants(&self, headers: &http::HeaderMap) -> bool {
        if self.apis.purpose == ListenerPurpose::Metrics {
            return true;
        }
        let auth = self.connection.tenant.auth().clone();
        let identity = self.connection.identify(headers);
        identity.is_ok_and(|identity| {
            let access = auth.access(&identity.caller);
            access.is_ok_and(|access| access.monitors_platform())
        })
    }

    /// Rejects unauthenticated requests for protected endpoints. They are public on the listeners
    /// for metrics (`--listen-metrics-urls`), and in profile `etcd`, whose scrapers do not
    /// authenticate.
    fn refuse_page(&self, parts: &http::request::Parts) -> Option<http::Response<Bytes>> {
        let connection = &self.connection;
        if http_policy(parts.uri.path()) != Some(HttpPolicy::Authenticated) {
            return None;
        }
        if connection.tenant.id != TenantId::DEFAULT && parts.uri.path() != "/metrics" {
            // The other pages are about all tenants.
            return Some(pages::plain_text(
                http::StatusCode::FORBIDDEN,
                "this page is only for the administrators of the platform\n",
            ));
        }
        // Any client can connect to a tenant's host name, so that alone opens no page.
        let is_by_host_name = connection.identity.is_by_host_name();
        let is_public = self.apis.purpose == ListenerPurpose::Metrics
            || connection.node().identity.profile == Profile::Etcd && !is_by_host_name
            || parts.method == http::Method::OPTIONS;
        if is_public {
            return None;
        }
        let node = connection.node();
        let has_users = connection.tenant.auth().is_enabled();
        let expects_users = node.settings().initial_auth || node.raft.status.is_state_lost();
        if !node.lifecycle.is_ready() && expects_users && !has_users {
            // Access cannot be checked before the initial setup has enabled authentication.
            let status = http::StatusCode::SERVICE_UNAVAILABLE;
            let reason = not_ready_reason(node);
            return Some(pages::plain_text(status, &format!("not ready: {reason}\n")));
        }
        let denied = connection.identify(&parts.headers).err()?;
        Some(pages::plain_text(
            http::StatusCode::UNAUTHORIZED,
            &format!("{denied}\n"),
        ))
    }
}

/// The checks of `Host` and `Origin` that precede the data APIs over HTTP.
fn refuse_web_page(
    connection: &Connection,
    parts: &http::request::Parts,
    is_plaintext: bool,
) -> Option<http::Response<ResponseBody>> {
    let refused = pages::admit(parts, is_plaintext, &connection.node().config).err();
    let page = refused.or_else(|| browsers::refuse(connection, parts, is_plaintext))?;
    Some(page.map(|page| ResponseBody::page(connection.memory.clone(), page)))
}

/// Tells the client of an unknown path where the served ones are listed (RFC 8631).
fn with_openapi_link<B>(mut response: http::Response<B>) -> http::Response<B> {
    if response.status() == http::StatusCode::NOT_FOUND {
        let link = http::HeaderValue::from_static("</openapi.json>; rel=\"service-desc\"");
        response.headers_mut().insert(http::header::LINK, link);
    }
    response
}

/// The response to requests for the host name of another tenant than the connection's. The client
/// or a proxy uses the connection for several host names, and would read or write the wrong
/// tenant's keys.
const MISDIRECTED: &str =
    "etcdserver: the request's host name belongs to another tenant than its connection";

/// Maximum length of an unknown path in an error, in characters.
const SHOWN_PATH_CHARS: usize = 200;

fn unimplemented(path: &str) -> tonic::Status {
    // The path is returned in a header, percent-encoded to up to three times its length, and flow
    // control does not apply to headers.
    let path = path
        .char_indices()
        .nth(SHOWN_PATH_CHARS)
        .map_or(path, |(end, _)| &path[..end]);
    // These texts are from grpc-go.
    let known = |service: &str| Rpc::ALL.iter().any(|rpc| rpc.row().service == service);
    let text = match path.trim_start_matches('/').split_once('/') {
        Some((service, method)) if known(service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
        None => format!("malformed method name: {path:?}"),
    };
    tonic::Status::unimplemented(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use std::collections::BTreeSet;

    fn described() -> BTreeSet<String> {
        let served = holdfast_proto::SERVED_DESCRIPTOR_SETS.concat();
        let set = prost_types::FileDescriptorSet::decode(&served[..])
            .expect("our own descriptors decode");
        let mut paths = BTreeSet::new();
        for file in &set.file {
            for service in &file.service {
                for method in &service.method {
                    paths.insert(format!(
                        "/{}.{}/{}",
                        file.package(),
                        service.name(),
                        method.name()
                    ));
                }
            }
        }
        paths
    }

    #[test]
    fn the_table_of_rpcs_has_exactly_the_methods_of_the_descriptors() {
        let rows = Rpc::ALL.iter().map(|rpc| rpc.row().path.to_owned());
        assert_eq!(described(), rows.collect());
    }
}
