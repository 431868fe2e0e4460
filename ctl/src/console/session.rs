//! Who may use the console: the one-time token, the session, and the headers of every response.
//!
//! Browsers send a cookie to all ports of a host, and `SameSite` does not separate ports. So a
//! session has two secrets: a path, below which all pages are, and a cookie for that path. A server
//! on another port does not know the path, and so never receives the cookie. Somebody who reads the
//! path in the address bar lacks the cookie.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use axum::{
    extract::{Request, State},
    http::{HeaderMap, HeaderValue, Method, StatusCode, header},
    middleware::Next,
    response::{Html, IntoResponse, Response},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use subtle::ConstantTimeEq;

use crate::console::{App, html};

/// An unused link must not stay valid in a forgotten terminal.
const TOKEN_LIFETIME: Duration = Duration::from_secs(15 * 60);

const COOKIE: &str = "holdfast-console";

const RESPONSE_HEADERS: [(&str, &str); 7] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("cache-control", "no-store"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

/// 192 random bits as text.
struct Secret(String);

impl Secret {
    fn new() -> Self {
        Self(URL_SAFE_NO_PAD.encode(rand::random::<[u8; 24]>()))
    }

    fn matches(&self, text: &str) -> bool {
        self.0.as_bytes().ct_eq(text.as_bytes()).into()
    }
}

/// The secrets of the one session of this process.
pub(crate) struct Session {
    /// The only accepted value of the header `Host`. Other names would permit DNS rebinding.
    host: String,
    token: Secret,
    is_token_used: AtomicBool,
    started_at: Instant,
    path: Secret,
    cookie: Secret,
    form_token: Secret,
    proof: Secret,
}

impl Session {
    pub(crate) fn new(address: SocketAddr) -> Self {
        Self {
            host: address.to_string(),
            token: Secret::new(),
            is_token_used: AtomicBool::new(false),
            started_at: Instant::now(),
            path: Secret::new(),
            cookie: Secret::new(),
            form_token: Secret::new(),
            proof: Secret::new(),
        }
    }

    pub(crate) fn link(&self) -> String {
        format!("http://{}/?token={}", self.host, self.token.0)
    }

    /// The path below which all pages are, without the last slash.
    pub(crate) fn base(&self) -> String {
        format!("/{}", self.path.0)
    }

    /// The value that every form must send back.
    pub(crate) fn form_token(&self) -> &str {
        &self.form_token.0
    }

    /// Marks the parts that the script inserts into a page. No request carries it, so a program
    /// that takes over the address after the console has stopped cannot learn it.
    pub(crate) fn proof(&self) -> &str {
        &self.proof.0
    }

    pub(crate) fn is_form_token(&self, text: &str) -> bool {
        self.form_token.matches(text)
    }

    /// Exchanges the token for the session.
    fn sign_in(&self, request: &Request) -> Response {
        let headers = request.headers();
        let query = request.uri().query().unwrap_or_default();
        // A prefetch or an embedded resource must not use up the token.
        let is_visit = request.method() == Method::GET
            && !headers.contains_key("sec-purpose")
            && matches!(text(headers, "sec-fetch-dest"), None | Some("document"));
        let is_valid = is_visit
            && self.token.matches(query.trim_start_matches("token="))
            && self.started_at.elapsed() < TOKEN_LIFETIME
            && !self.is_token_used.swap(true, Ordering::SeqCst);
        if !is_valid {
            return refuse(
                "This link is wrong, has been used, or is older than 15 minutes. \
                 Start holdfastctl console again for a new one.",
            );
        }
        let base = self.base();
        let cookie = format!(
            "{COOKIE}={}; Path={base}/; HttpOnly; SameSite=Strict",
            self.cookie.0
        );
        // After an HTTP redirect, the request would still count as one of the link's origin.
        let page = html::forward(&format!("{base}/start")).into_string();
        ([(header::SET_COOKIE, cookie)], Html(page)).into_response()
    }

    fn has_secrets(&self, request: &Request) -> bool {
        let path = request.uri().path().split('/').nth(1).unwrap_or_default();
        // Pages of other ports can add cookies of the same name, and ones that are not text.
        let headers = request.headers().get_all(header::COOKIE);
        let has_cookie = headers.iter().any(|header| {
            String::from_utf8_lossy(header.as_bytes())
                .split(';')
                .filter_map(|cookie| cookie.trim().split_once('='))
                .any(|(name, value)| name == COOKIE && self.cookie.matches(value))
        });
        self.path.matches(path) && has_cookie
    }

    /// Whether the request comes from a page of the console, or from the browser's address bar.
    fn is_own_origin(&self, request: &Request) -> bool {
        let site = text(request.headers(), "sec-fetch-site");
        let is_own_site = match site {
            None | Some("same-origin") => true,
            Some("none") => request.method() == Method::GET,
            Some(_) => false,
        };
        let is_own_origin = match text(request.headers(), "origin") {
            None => true,
            // Browsers hide the origin of our own forms, because of the referrer policy.
            Some("null") => site == Some("same-origin"),
            Some(origin) => origin.strip_prefix("http://") == Some(&self.host),
        };
        is_own_site && is_own_origin
    }
}

/// A header's value. One that is not text is returned as the empty text, which matches nothing.
fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let value = headers.get(name)?;
    Some(value.to_str().unwrap_or_default())
}

pub(crate) fn refuse(reason: &'static str) -> Response {
    (StatusCode::FORBIDDEN, reason).into_response()
}

/// Checks every request, and adds the security headers to every response.
pub(crate) async fn guard(State(app): State<Arc<App>>, request: Request, next: Next) -> Response {
    let session = &app.session;
    let mut response = if text(request.headers(), "host") != Some(&session.host) {
        refuse("The console answers only at the address that holdfastctl console printed.")
    } else if request.uri().path() == "/" {
        session.sign_in(&request)
    } else if !session.is_own_origin(&request) {
        refuse("The console does not answer requests from other pages.")
    } else if !session.has_secrets(&request) {
        refuse("This browser has no session. Open the link that holdfastctl console printed.")
    } else {
        next.run(request).await
    };
    for (name, value) in RESPONSE_HEADERS {
        let value = HeaderValue::from_static(value);
        response.headers_mut().insert(name, value);
    }
    response
}
