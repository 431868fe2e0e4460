//! Host names of tenants. With `--tenant-domain etcd.example.com`, `acme.etcd.example.com` and
//! `<its UID>.etcd.example.com` are the host names of tenant `acme`.

use holdfast_connections::headers::named_hosts;
use holdfast_state::TenantUid;

/// The tenant whose host name is `host`: the only label before `domain`, in any case. `host` may
/// end with a dot.
pub(crate) fn tenant_label<'a>(host: &'a str, domain: &str) -> Option<&'a str> {
    let host = host.strip_suffix('.').unwrap_or(host);
    let (label, rest) = host.split_once('.')?;
    (!label.is_empty() && rest.eq_ignore_ascii_case(domain)).then_some(label)
}

/// Whether a request is for the host name of another tenant than this one. Proxies that use one
/// connection for several host names send such requests.
pub(crate) fn is_misdirected(
    uri: &http::Uri,
    headers: &http::HeaderMap,
    domain: &str,
    name: &str,
    uid: TenantUid,
) -> bool {
    named_hosts(uri, headers)
        .flatten()
        .filter_map(|host| tenant_label(host, domain))
        .any(|label| match TenantUid::parse_any_case(label) {
            Some(named) => named != uid,
            None => !label.eq_ignore_ascii_case(name),
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOMAIN: &str = "etcd.example.com";

    #[test]
    fn one_label_below_the_domain_is_a_tenant() {
        for (host, tenant) in [
            ("acme.etcd.example.com", Some("acme")),
            ("Acme.ETCD.example.com.", Some("Acme")),
            ("etcd.example.com", None),
            (".etcd.example.com", None),
            ("a.acme.etcd.example.com", None),
            ("acme.etcd.example.com..", None),
            ("acme.etcd.example.org", None),
            ("acmeetcd.example.com", None),
            ("acme", None),
            ("10.0.0.1", None),
            ("", None),
        ] {
            assert_eq!(tenant_label(host, DOMAIN), tenant, "{host}");
        }
    }

    #[test]
    fn a_request_is_misdirected_if_any_of_its_hosts_names_another_tenant() {
        let request = |uri: &str, hosts: &[&str]| {
            let request = http::Request::get(uri);
            let request = hosts
                .iter()
                .fold(request, |request, host| request.header("host", *host));
            request.body(()).expect("a request")
        };
        let own = "acme.etcd.example.com";
        for (uri, hosts, misdirected) in [
            ("/", &[][..], false),
            ("/", &[own], false),
            (
                "/",
                &["0000000000000000000000000000000A.etcd.example.com"],
                false,
            ),
            (
                "/",
                &["0000000000000000000000000000000b.etcd.example.com"],
                true,
            ),
            ("/", &["ACME.etcd.example.com.:2379"], false),
            ("/", &["10.0.0.1:2379"], false),
            ("/", &["b.etcd.example.com"], true),
            ("/", &["b.etcd.example.com:2379"], true),
            ("/", &["b.etcd.example.com.:2379"], true),
            ("/", &[own, "b.etcd.example.com"], true),
            ("https://acme.etcd.example.com:2379/", &[], false),
            ("https://b.etcd.example.com:2379/", &[], true),
            ("https://b.etcd.example.com/", &[own], true),
            ("https://acme@b.etcd.example.com/", &[], true),
        ] {
            let request = request(uri, hosts);
            let found = is_misdirected(
                request.uri(),
                request.headers(),
                DOMAIN,
                "acme",
                TenantUid(0xa),
            );
            assert_eq!(found, misdirected, "{uri} {hosts:?}");
        }
    }
}
