//! The parameters of a request, and the responses of pages.

use std::{collections::HashMap, str::FromStr, sync::Arc};

use axum::{
    body,
    extract::{FromRequest, Request},
    http::{Method, StatusCode},
    response::{Html, IntoResponse, Redirect, Response},
};
use maud::{Markup, html};

use crate::console::{
    App,
    cluster::{Cluster, Problem},
    html::{self, Section},
    names,
    rights::Rights,
    session::refuse,
};

/// A value of 1.5 MiB takes up to 9 MiB in a form: each line feed is sent as `%0D%0A`.
const MAX_FORM_BYTES: usize = 16 << 20;
const MAX_PARAMETERS: usize = 32;

/// A request of the session. For a form, it also proves that the form came from the console.
pub(crate) struct Context {
    pub(crate) app: Arc<App>,
    parameters: HashMap<String, String>,
}

impl FromRequest<Arc<App>> for Context {
    type Rejection = Response;

    async fn from_request(request: Request, app: &Arc<App>) -> Result<Self, Response> {
        let is_form = request.method() == Method::POST;
        let encoded = match is_form {
            true => (body::to_bytes(request.into_body(), MAX_FORM_BYTES).await).map_err(|_| {
                (StatusCode::PAYLOAD_TOO_LARGE, "The form is too large.").into_response()
            })?,
            false => request.uri().query().unwrap_or_default().to_owned().into(),
        };
        let pairs = form_urlencoded::parse(&encoded).take(MAX_PARAMETERS);
        let context = Self {
            app: app.clone(),
            parameters: (pairs.map(|(name, value)| (name.into(), value.into()))).collect(),
        };
        if is_form && !app.session.is_form_token(context.text("form")) {
            return Err(refuse("This form is not from the console."));
        }
        Ok(context)
    }
}

impl Context {
    pub(crate) fn cluster(&self) -> &Cluster {
        &self.app.cluster
    }

    pub(crate) async fn rights(&self) -> Result<Arc<Rights>, Problem> {
        self.app.rights.get(self.cluster()).await
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.parameters.contains_key(name)
    }

    /// A parameter; empty if it is missing.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.parameters.get(name).map_or("", String::as_str)
    }

    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Option<T> {
        self.text(name).trim().parse().ok()
    }

    /// A parameter that is a key or a prefix.
    pub(crate) fn key(&self, name: &str) -> Result<Vec<u8>, Problem> {
        let expired_message =
            "This link to a very long key has expired. Open the key from its folder.";
        (self.app.long_keys.key(self.text(name))).ok_or_else(|| expired_message.into())
    }

    /// A parameter that is the name of a user, a role or a tenant.
    pub(crate) fn name(&self, name: &str) -> String {
        String::from_utf8_lossy(&names::unescape(self.text(name))).into_owned()
    }

    /// The parameter that stands for a key.
    pub(crate) fn parameter(&self, key: &[u8]) -> String {
        self.app.long_keys.parameter(key)
    }

    /// The link to a page about a key.
    pub(crate) fn key_link(&self, page: &str, key: &[u8]) -> String {
        link(page, &[("key", &self.parameter(key))])
    }

    pub(crate) fn folder_link(&self, prefix: &[u8]) -> String {
        link("keys", &[("prefix", &self.parameter(prefix))])
    }

    /// A form that changes something, with hidden fields.
    pub(crate) fn form(&self, action: &str, hidden: &[(&str, &str)], content: &Markup) -> Markup {
        html! {
            form method="post" action=(action) autocomplete="off" {
                input type="hidden" name="form" value=(self.app.session.form_token());
                @for (name, value) in hidden { input type="hidden" name=(name) value=(value); }
                (content)
            }
        }
    }

    /// A button that asks before it sends its form.
    pub(crate) fn confirm(
        &self,
        label: &str,
        consequence: &str,
        action: &str,
        hidden: &[(&str, &str)],
    ) -> Markup {
        let question = html! { p { (consequence) } button.danger { (label) } };
        let form = self.form(action, hidden, &question);
        html! { details.confirm { summary { (label) "…" } (form) } }
    }

    /// A whole page. A problem becomes a sentence on it.
    pub(crate) fn page(
        &self,
        section: Section,
        title: &str,
        content: Result<Markup, Problem>,
    ) -> Response {
        let content = html! {
            @if let Some(text) = confirmation(self.text("done")) { p.done role="status" { (text) } }
            @match content {
                Ok(content) => (content),
                Err(problem) => { h1 { (title) } (html::note(&problem.0)) }
            }
        };
        let rights = self.app.rights.last().unwrap_or_default();
        let page = html::layout(self.cluster(), &rights, section, title, &content);
        Html(page.into_string()).into_response()
    }

    /// The response to a form: the next page, or why the change failed.
    pub(crate) fn changed(&self, section: Section, next: Result<String, Problem>) -> Response {
        match next {
            Ok(next) => Redirect::to(&next).into_response(),
            Err(problem) => {
                let content = html! {
                    h1 { "The change is not confirmed" }
                    p.problem role="alert" { (problem.0) }
                    p { a href=(section.path()) { "Back to " (section.label()) } }
                };
                self.page(section, "The change is not confirmed", Ok(content))
            }
        }
    }
}

/// The sentence for the parameter `done`. A link cannot put its own text on a page.
fn confirmation(done: &str) -> Option<&'static str> {
    Some(match done {
        "saved" => "The value is saved.",
        "deleted" => "It is deleted.",
        "added" => "It is added.",
        "granted" => "It is granted.",
        "revoked" => "It is revoked.",
        _ => return None,
    })
}

/// A link to a page. All pages are in one folder, so links do not contain the session's path.
pub(crate) fn link(page: &str, parameters: &[(&str, &str)]) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    format!("{page}?{}", query.extend_pairs(parameters).finish())
}
