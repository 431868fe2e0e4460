//! The frame of every page, and the parts that several pages use.

use maud::{DOCTYPE, Markup, html};

use crate::console::{cluster::Cluster, names::shown, rights::Rights, span::KeySpan};

/// The parts of the navigation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    Overview,
    Keys,
    Access,
    Leases,
    Tenants,
    Audit,
}

impl Section {
    const ALL: [Self; 6] = [
        Self::Overview,
        Self::Keys,
        Self::Access,
        Self::Leases,
        Self::Tenants,
        Self::Audit,
    ];

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Overview => "Overview",
            Self::Keys => "Keys",
            Self::Access => "Access",
            Self::Leases => "Leases",
            Self::Tenants => "Tenants",
            Self::Audit => "Audit",
        }
    }

    pub(crate) fn path(self) -> String {
        self.label().to_lowercase()
    }
}

pub(crate) fn layout(
    cluster: &Cluster,
    rights: &Rights,
    current: Section,
    title: &str,
    content: &Markup,
) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " · Holdfast console" }
                link rel="icon" href="icon.svg";
                link rel="stylesheet" href="console.css";
                script src="console.js" defer {}
            }
            body {
                a.skip href="#content" { "Skip to the content" }
                header.top {
                    span.brand { img src="icon.svg" alt="" width="22" height="22"; "Holdfast" }
                    nav aria-label="Sections" {
                        @for section in Section::ALL {
                            a href=(section.path())
                                aria-current=[(section == current).then_some("page")]
                                { (section.label()) }
                        }
                    }
                    span.who {
                        @if let Some(user) = rights.user(cluster) { b { (shown(user)) } " " }
                        @if let Some(tenant) = rights.tenant() {
                            "in tenant " b { (shown(tenant)) } " "
                        }
                        "at "
                        (cluster.client.endpoints()[cluster.client.current_endpoint()].to_string())
                    }
                }
                main #content tabindex="-1" { (content) }
                p #announcer .hidden role="status" {}
            }
        }
    }
}

/// A document that redirects the browser to `url` at once.
pub(crate) fn forward(url: &str) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            meta charset="utf-8";
            meta name="color-scheme" content="light dark";
            meta name="referrer" content="no-referrer";
            meta http-equiv="refresh" content={ "0; url=" (url) };
            title { "Holdfast console" }
            a href=(url) { "Open the console" }
        }
    }
}

/// A remark on a page, such as the reason why a list is empty.
pub(crate) fn note(text: &str) -> Markup {
    html! { p.note { (text) } }
}

pub(crate) fn card(title: &str, content: &Markup) -> Markup {
    html! { section.card { h2 { (title) } (content) } }
}

/// A table. A heading that begins with `#` marks a column of numbers.
pub(crate) fn table(label: &str, headings: &[&str], rows: &Markup) -> Markup {
    html! {
        div.scroll {
            table aria-label=(label) {
                thead { tr {
                    @for heading in headings {
                        th.number[heading.starts_with('#')] scope="col" {
                            (heading.trim_start_matches('#'))
                        }
                    }
                } }
                tbody { (rows) }
            }
        }
    }
}

/// A text field with its label.
pub(crate) fn field(label: &str, name: &str, value: &str) -> Markup {
    html! { label.grow { (label) input type="text" name=(name) value=(value) spellcheck="false"; } }
}

/// A choice between values with their labels.
pub(crate) fn choice(label: &str, name: &str, options: &[(&str, &str)], chosen: &str) -> Markup {
    html! {
        label { (label) select name=(name) {
            @for (value, text) in options {
                option value=(value) selected[*value == chosen] { (text) }
            }
        } }
    }
}

/// A range in words.
pub(crate) fn span(span: &KeySpan) -> Markup {
    let start = html! { code { (shown(&span.start)) } };
    html! {
        @match &span.end {
            None if span.start.is_empty() => "all keys",
            _ if span.is_key() => (start),
            _ if span.is_prefix() => { "prefix " (start) }
            Some(end) => { "from " (start) " to before " code { (shown(end)) } }
            None => { "from " (start) " on" }
        }
    }
}

/// Describes the first `limit` ranges in words.
pub(crate) fn spans(spans: &[KeySpan], limit: usize) -> Markup {
    html! {
        @for (index, one) in spans.iter().take(limit).enumerate() {
            @if index > 0 { ", " }
            (span(one))
        }
        @if spans.len() > limit { " and " (spans.len() - limit) " more" }
        @if spans.is_empty() { "no key" }
    }
}

/// A bar for the used share of a limit, between 0 and 1. The text beside it has the numbers.
pub(crate) fn bar(share: f64) -> Markup {
    filled_bar(share, share > 0.8)
}

/// A bar for a remaining share between 0 and 1, such as that of a lease's TTL.
pub(crate) fn remaining_bar(share: f64) -> Markup {
    filled_bar(share, false)
}

fn filled_bar(share: f64, is_alarming: bool) -> Markup {
    let width = format!("{:.1}%", (share * 100.0).clamp(0.5, 100.0));
    html! {
        svg.bar.high[is_alarming] aria-hidden="true" {
            rect.track width="100%" height="100%" {}
            rect width=(width) height="100%" {}
        }
    }
}

/// A small chart of values over seconds. Its scale begins at zero.
pub(crate) fn sparkline(label: &str, points: &[(f64, f64)]) -> Markup {
    let (Some((start, _)), Some((end, _))) = (points.first(), points.last()) else {
        return html! {};
    };
    let max_value = points.iter().map(|p| p.1).fold(f64::MIN_POSITIVE, f64::max);
    let to_coordinates = |(at, value): &(f64, f64)| {
        let x = 300.0 * (at - start) / (end - start).max(0.001);
        format!("{x:.1},{:.1} ", 46.0 - 42.0 * value / max_value)
    };
    let line = match points {
        [only] => to_coordinates(only) + &to_coordinates(&(start + 0.001, only.1)),
        _ => points.iter().map(to_coordinates).collect(),
    };
    html! {
        svg.sparkline viewBox="0 0 300 48" preserveAspectRatio="none"
            role="img" aria-label=(label)
        {
            polygon points={ "0,48 " (line) "300,48" } {}
            polyline points=(line) {}
        }
    }
}
