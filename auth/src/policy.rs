//! The roles that policies require, and the policy of each HTTP page. The router refuses a page
//! without a row.

use crate::{Policy, RequiredRole};

impl From<Policy> for RequiredRole<'_> {
    fn from(policy: Policy) -> Self {
        match policy {
            Policy::Public | Policy::Authenticated | Policy::KeyScoped => RequiredRole::Any,
            Policy::TenantAdmin => RequiredRole::Admin,
            Policy::PlatformAdmin => RequiredRole::PlatformAdmin,
            Policy::Duty(duty) => RequiredRole::Duty(duty),
            Policy::PlatformMonitor => RequiredRole::PlatformMonitor,
        }
    }
}

/// What an HTTP endpoint requires of its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpPolicy {
    /// No authentication.
    Public,
    /// Any authenticated caller.
    Authenticated,
}

/// Path and policy, ordered by path. A row also applies to paths below its own: `/livez` covers
/// `/livez/ping`. The paths of the JSON gateway have the policies of their RPCs.
pub const HTTP_POLICIES: &[(&str, HttpPolicy)] = &[
    ("/debug/vars", HttpPolicy::Authenticated),
    ("/health", HttpPolicy::Public),
    ("/livez", HttpPolicy::Public),
    ("/metrics", HttpPolicy::Authenticated),
    ("/openapi.json", HttpPolicy::Public),
    ("/readyz", HttpPolicy::Public),
    ("/version", HttpPolicy::Public),
];

/// The policy of an HTTP endpoint by its URL path; `None` if it is not served. The path is not
/// normalized: `..`, double slashes and escapes match no row, so no other parser can read a
/// permitted path differently.
pub fn http_policy(path: &str) -> Option<HttpPolicy> {
    HTTP_POLICIES.iter().find_map(|(row, policy)| {
        let below = path.strip_prefix(row)?;
        let name = match below.strip_prefix('/') {
            Some(name) => name,
            None if below.is_empty() => "",
            None => return None,
        };
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
        name.bytes().all(plain).then_some(*policy)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// etcd#20580: this list has every HTTP path that is open without authentication.
    #[test]
    fn only_the_listed_http_paths_are_public() {
        let public = HTTP_POLICIES
            .iter()
            .filter(|(_, policy)| *policy == HttpPolicy::Public);
        let open: Vec<&str> = public.map(|(path, _)| *path).collect();
        assert_eq!(
            open,
            ["/health", "/livez", "/openapi.json", "/readyz", "/version"]
        );
    }

    #[test]
    fn an_http_policy_covers_its_path_and_subpaths() {
        let public = Some(HttpPolicy::Public);
        for path in ["/version", "/livez", "/livez/", "/readyz/data_corruption"] {
            assert_eq!(http_policy(path), public, "{path}");
        }
        for path in ["/metrics", "/debug/vars"] {
            assert_eq!(http_policy(path), Some(HttpPolicy::Authenticated), "{path}");
        }
        for path in [
            "",
            "/",
            "/debug",
            "/debug/pprof",
            "/versions",
            "/livezz",
            "/livez/../metrics",
            "/livez//metrics",
            "/livez/%2e%2e",
            "//version",
        ] {
            assert_eq!(http_policy(path), None, "{path}");
        }
    }
}
