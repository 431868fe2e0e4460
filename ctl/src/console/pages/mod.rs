//! The pages, and the table of their paths. Only `POST` changes anything.

mod access;
mod audit;
mod edit;
mod key;
mod keys;
mod leases;
mod overview;
mod roles;
mod tenants;
mod watch;

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    http::{StatusCode, header},
    middleware,
    response::{IntoResponse, Redirect, Response},
    routing::{MethodRouter, get, post},
};

pub(crate) use watch::MAX_WATCHES;

use crate::console::{App, html::Section, request::Context, session};

/// How long the first page waits for the user's rights, and the overview for its first sample.
const FIRST_PAGE_WAIT: Duration = Duration::from_millis(400);

pub(crate) fn router(app: Arc<App>) -> Router {
    let style = include_str!("../assets/console.css");
    let script = include_str!("../assets/console.js");
    let icon = include_str!("../assets/icon.svg");
    let pages = Router::new()
        .route("/start", get(start))
        .route("/overview", get(overview::show))
        .route("/activity", get(audit::activity))
        .route("/keys", get(keys::show))
        .route("/key", get(key::show))
        .route("/history", get(key::history))
        .route("/download", get(key::download))
        .route("/edit", get(edit::show).post(edit::save))
        .route("/delete", post(edit::delete))
        .route("/watch", get(watch::show))
        .route("/events", get(watch::events))
        .route("/access", get(access::show))
        .route("/who", get(access::who))
        .route("/user", get(access::user).post(access::change_user))
        .route("/role", get(roles::show).post(roles::change))
        .route("/leases", get(leases::list))
        .route("/lease", get(leases::show).post(leases::revoke))
        .route("/tenants", get(tenants::list))
        .route("/tenant", get(tenants::show))
        .route("/audit", get(audit::show))
        .route("/console.css", asset("text/css; charset=utf-8", style))
        .route(
            "/console.js",
            asset("text/javascript; charset=utf-8", script),
        )
        .route("/icon.svg", asset("image/svg+xml", icon));
    let base = app.session.base();
    Router::new()
        .route(&format!("{base}/"), get(start))
        .nest(&base, pages)
        .fallback(not_found)
        .layer(middleware::from_fn_with_state(app.clone(), session::guard))
        .with_state(app)
}

fn asset(kind: &'static str, content: &'static str) -> MethodRouter<Arc<App>> {
    get(move || async move { ([(header::CONTENT_TYPE, kind)], content) })
}

/// Operators begin at the overview, auditors at the audit log, and other users at their keys.
async fn start(context: Context) -> Redirect {
    if context.app.rights.last().is_none() {
        // Without a quorum the rights cannot be read, and then the overview is the right page.
        let _ = tokio::time::timeout(FIRST_PAGE_WAIT, context.rights()).await;
    }
    match context.app.rights.last() {
        None => Redirect::to("overview"),
        Some(rights) if rights.is_operator() => Redirect::to("overview"),
        Some(rights) if rights.is_auditor() => Redirect::to("audit"),
        Some(_) => Redirect::to("keys"),
    }
}

async fn not_found(context: Context) -> Response {
    let sentence = "The console has no page at this address.";
    let page = context.page(Section::Overview, "Not found", Err(sentence.into()));
    (StatusCode::NOT_FOUND, page).into_response()
}
