//! The lists of members, from which clients learn the other endpoints.

use crate::v2::error::Error;
use crate::v2::response::{self, Response};
use crate::v2::store::Store;
use holdfast_proto::etcdserverpb::Member;
use http::{Method, StatusCode};
use serde_json::{Value, json};

const NOT_FOUND: &str = "404 page not found: of the v2 API, this server has /v2/keys, /v2/members, \
                         /v2/members/leader and /v2/machines\n";

/// Responds to all requests that are not for keys.
pub(crate) async fn respond(store: &impl Store, method: &Method, path: &str) -> Response {
    let is_read = [Method::GET, Method::HEAD].contains(method);
    let response = match path.trim_end_matches('/') {
        "/v2/members" if is_read => list(store).await,
        "/v2/members/leader" if is_read => leader(store).await,
        "/v2/machines" if is_read => client_urls(store).await,
        path if !is_read && (path.starts_with("/v2/members") || path == "/v2/machines") => {
            Ok(response::method_not_allowed("GET,HEAD"))
        }
        _ => Ok(response::text(StatusCode::NOT_FOUND, NOT_FOUND)),
    };
    response.unwrap_or_else(|error| failure(error.status, &error.cause))
}

fn failure(status: StatusCode, message: &str) -> Response {
    response::json(status, json!({ "message": message }).to_string())
}

async fn members(store: &impl Store) -> Result<Vec<Member>, Error> {
    let mut members = store.member_list().await?.members;
    members.sort_by_key(|member| member.id);
    Ok(members)
}

fn member_json(member: &Member) -> Value {
    json!({
        "id": format!("{:x}", member.id),
        "name": member.name,
        "peerURLs": member.peer_ur_ls,
        "clientURLs": member.client_ur_ls,
    })
}

async fn list(store: &impl Store) -> Result<Response, Error> {
    let members: Vec<Value> = members(store).await?.iter().map(member_json).collect();
    let body = json!({ "members": members });
    Ok(response::json(StatusCode::OK, body.to_string()))
}

async fn leader(store: &impl Store) -> Result<Response, Error> {
    let leader = store.status().await?.leader;
    let members = members(store).await?;
    Ok(match members.iter().find(|member| member.id == leader) {
        Some(member) => response::json(StatusCode::OK, member_json(member).to_string()),
        None => failure(StatusCode::SERVICE_UNAVAILABLE, "During election"),
    })
}

async fn client_urls(store: &impl Store) -> Result<Response, Error> {
    let members = members(store).await?.into_iter();
    let mut urls: Vec<String> = members.flat_map(|member| member.client_ur_ls).collect();
    urls.sort();
    Ok(response::text(StatusCode::OK, urls.join(", ")))
}
