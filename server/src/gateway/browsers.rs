//! Keeps web pages from using the data APIs in profile `strict`, and Holdfast's own services in
//! both profiles.
//!
//! A page may send a request to any address without asking, and the browser adds its user's client
//! certificate and cookies (CVE-2018-1098). By DNS rebinding it can also read the response
//! (CVE-2018-1099). Holdfast serves no page, so a request from any page is a cross-origin one.

use crate::calls::connection::Connection;
use crate::monitoring::pages::plain_text;
use crate::security::tenant_domain::tenant_label;
use bytes::Bytes;
use holdfast_config::{Allowed, Config, Host, Profile, UrlEndpoint};
use holdfast_connections::headers::{allowed_origin, named_hosts};
use http::header::ORIGIN;
use http::request::Parts;
use http::{HeaderMap, Response, StatusCode};
use std::net::IpAddr;

/// Whether a web page has caused the request. Browsers send no `Origin` for links and images.
fn is_from_page(headers: &HeaderMap) -> bool {
    static SITE: http::HeaderName = http::HeaderName::from_static("sec-fetch-site");
    let site = headers.get(&SITE);
    headers.contains_key(ORIGIN) || site.is_some_and(|site| site != "none")
}

/// Whether `host` is safe from DNS rebinding: an IP address, localhost, or a name that the settings
/// give to this server.
fn is_own_host(host: &str, config: &Config) -> bool {
    let is_advertised = config.advertise_client_urls.iter().any(|url| {
        matches!(&url.endpoint, UrlEndpoint::Tcp { host: Host::Name(name), .. } if name.eq_ignore_ascii_case(host))
    });
    let domain = config.tenant_domain.as_deref();
    is_advertised
        || host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok()
        || domain.is_some_and(|domain| tenant_label(host, domain).is_some())
}

/// Refuses a request for a foreign host name, or from a page that `--cors` does not permit.
pub(crate) fn refuse(
    connection: &Connection,
    parts: &Parts,
    is_plaintext: bool,
) -> Option<Response<Bytes>> {
    let node = connection.node();
    if node.identity.profile != Profile::Strict {
        return None;
    }
    let is_own = |host: Option<&str>| host.is_some_and(|host| is_own_host(host, &node.config));
    if is_plaintext
        && node.settings().only_own_hosts
        && !named_hosts(&parts.uri, &parts.headers).all(is_own)
    {
        let text = "without TLS, the Host header must be an IP address, localhost or an advertised \
                    host (DNS rebinding): use TLS, or name the host in --host-whitelist";
        return Some(plain_text(StatusCode::MISDIRECTED_REQUEST, text));
    }
    refuse_origin(&node.settings().cors, &parts.headers)
}

/// Refuses a request from a page whose origin `--cors` does not name. `*` names none, because it is
/// the default of profile `etcd`.
pub(super) fn refuse_unnamed_origin(
    connection: &Connection,
    headers: &HeaderMap,
) -> Option<Response<Bytes>> {
    match &connection.node().settings().cors {
        Allowed::Any => refuse_origin(&Allowed::Only(Vec::new()), headers),
        named => refuse_origin(named, headers),
    }
}

fn refuse_origin(cors: &Allowed, headers: &HeaderMap) -> Option<Response<Bytes>> {
    let is_permitted = || {
        let mut origins = headers.get_all(ORIGIN).iter();
        allowed_origin(cors, origins.next()).is_some() && origins.next().is_none()
    };
    if is_from_page(headers) && !is_permitted() {
        let text = "requests from this web page are not permitted: name its origin in --cors";
        return Some(plain_text(StatusCode::FORBIDDEN, text));
    }
    None
}

/// Whether a request has a client certificate, and is from a page that only `--cors '*'` permits.
pub(crate) fn is_page_with_certificate(connection: &Connection, headers: &HeaderMap) -> bool {
    let node = connection.node();
    node.identity.profile == Profile::Strict
        && node.settings().cors == Allowed::Any
        && connection.certificate.is_some()
        && is_from_page(headers)
}

/// With `--cors '*'`, refuses a page that would act by the browser's client certificate alone.
/// `has_login` says whether the request has a token or a password.
pub(crate) fn refuse_certificate(
    connection: &Connection,
    parts: &Parts,
    has_login: bool,
) -> Option<Response<Bytes>> {
    let is_any_page = is_page_with_certificate(connection, &parts.headers);
    // While authentication is off, tokens are not checked.
    if !is_any_page || has_login && connection.tenant.auth().is_enabled() {
        return None;
    }
    let text = "with --cors '*', a web page needs a token besides the client certificate: \
                send one, or name the page's origin in --cors";
    Some(plain_text(StatusCode::FORBIDDEN, text))
}
