//! Says what is wrong with an endpoint or with the TLS flags, and what to do about it.

use std::{path::Path, time::Duration};

use futures::future::BoxFuture;
use holdfast_certs::{
    ClientTls, Obstacle, Target, TlsError, Warning, diagnose, refuses_http1, utc,
};
use holdfast_client::{Advisor, Symptom};
use tokio::time::timeout;

use crate::cli::TlsFiles;

/// The port that IANA has assigned to connections between etcd's members.
const USUAL_PEER_PORT: u16 = 2380;

/// Names the flag that has made a connection fail.
pub(crate) struct FlagAdvisor {
    pub(crate) files: TlsFiles,
    pub(crate) tls: Option<ClientTls>,
    /// The timeout of the extra connections that diagnose a failure.
    pub(crate) timeout: Duration,
}

impl Advisor for FlagAdvisor {
    fn advise<'a>(&'a self, target: &'a Target, symptom: Symptom) -> BoxFuture<'a, Option<String>> {
        Box::pin(async move {
            match symptom {
                Symptom::NothingListens => {
                    let text = format!(
                        "nothing listens on {target}: start the server, or give its address with --endpoints"
                    );
                    Some(with_flag_names(text, &self.files))
                }
                Symptom::NoClientApi => Some(not_the_client_port(target)),
                Symptom::ConnectionFails => {
                    let tls = self.tls.as_ref();
                    Box::pin(diagnose_connection(&self.files, tls, target, self.timeout)).await
                }
            }
        })
    }
}

/// Makes new connections to `target` to find out why one has failed. `None` if they work, or do not
/// show the reason within `time_limit`.
async fn diagnose_connection(
    files: &TlsFiles,
    tls: Option<&ClientTls>,
    target: &Target,
    time_limit: Duration,
) -> Option<String> {
    let probe = async {
        let obstacle = diagnose(tls, target).await?;
        let text = obstacle_advice(&obstacle, files, tls, target);
        let has_tls = obstacle != Obstacle::SpeaksPlaintext
            && (target.is_tls() || obstacle == Obstacle::SpeaksTls);
        let is_peer_port = matches!(
            target,
            Target::Tcp {
                port: USUAL_PEER_PORT,
                ..
            }
        ) || (has_tls && refuses_http1(target).await);
        // A proxy may also offer only HTTP/2, so the obstacle itself is named, too.
        Some(match is_peer_port && obstacle != Obstacle::NoHttp2 {
            true => format!(
                "{target} looks like the peer port, which is only for members: {USE_CLIENT_PORT}\n\
                 If it is the client port: {text}"
            ),
            false => text,
        })
    };
    let text = timeout(time_limit, probe).await.ok()??;
    Some(with_flag_names(text, files))
}

const USE_CLIENT_PORT: &str = "use the port of the server's --listen-client-urls, usually 2379";

/// The advice for a server that has none of etcd's services.
fn not_the_client_port(target: &Target) -> String {
    format!(
        "{target} does not serve clients; it may be the peer port or the metrics port: {USE_CLIENT_PORT}"
    )
}

fn obstacle_advice(
    obstacle: &Obstacle,
    files: &TlsFiles,
    tls: Option<&ClientTls>,
    target: &Target,
) -> String {
    let cert = files.cert.as_deref().unwrap_or_default();
    let (secure, plain) = match target {
        Target::Tcp { .. } => (format!("https://{target}"), format!("http://{target}")),
        Target::Unix { path, .. } => (
            format!("unixs://{}", path.display()),
            "unix://, and give neither --cacert nor --cert".to_owned(),
        ),
    };
    match obstacle {
        Obstacle::SpeaksTls => format!("{target} speaks TLS: write {secure}"),
        Obstacle::SpeaksPlaintext => format!("{target} does not speak TLS: write {plain}"),
        Obstacle::NoHttp2 => not_the_client_port(target),
        Obstacle::TlsVersion => format!(
            "{target} does not offer TLS 1.3, which holdfastctl needs: raise the server's --tls-max-version"
        ),
        Obstacle::ServerCaUnknown => match &files.ca {
            None => format!(
                "the certificate of {target} is from a CA that this machine does not know: give that CA's certificate with --cacert"
            ),
            Some(ca) => format!(
                "the certificate of {target} is not from the CA in {ca}: give --cacert the CA that signed the server's --cert-file"
            ),
        },
        Obstacle::ServerNames(names) if names.is_empty() => format!(
            "the certificate of {target} has no host names (subject alternative names): give the server one that has"
        ),
        Obstacle::ServerNames(names) => format!(
            "the certificate of {target} is only for {}: use such a name in --endpoints, or add this one to the certificate",
            names.join(", ")
        ),
        Obstacle::ServerExpired(at) => format!(
            "the certificate of {target} expired on {}: renew the server's certificate, or correct this machine's clock",
            utc(*at)
        ),
        Obstacle::ServerNotYetValid(at) => format!(
            "the certificate of {target} is not valid before {}: check the clocks of this machine and of the CA",
            utc(*at)
        ),
        Obstacle::ServerUnsupported(limit) => format!("cannot verify {target}: {limit}"),
        Obstacle::CertificateRequired => {
            "the server wants a client certificate: give --cert and --key, or use the host name of a tenant with optional certificates".to_owned()
        }
        Obstacle::ClientCaUnknown => format!(
            "the server does not trust the CA that signed {cert}: give --cert a certificate from a CA in the server's --trusted-ca-file"
        ),
        Obstacle::ClientRevoked => {
            format!("the client certificate {cert} is revoked: ask for a new one")
        }
        Obstacle::ClientOutOfDate => client_certificate_defect(cert, tls).unwrap_or_else(|| {
            format!(
                "by the server's clock, {cert} or its CA has expired or is not valid yet: compare the clocks, or get a new certificate"
            )
        }),
        Obstacle::ClientWrongPurpose => client_certificate_defect(cert, tls).unwrap_or_else(|| {
            format!(
                "{cert} or an intermediate CA in it lacks the extended key usage clientAuth: issue it again with that usage"
            )
        }),
        Obstacle::ClientRefused => client_certificate_defect(cert, tls).unwrap_or_else(|| {
            format!(
                "the server refuses the client certificate {cert}: the server's log has the reason"
            )
        }),
    }
}

/// A defect of the client certificate that can be found without the server, such as its expiry.
fn client_certificate_defect(cert: &str, tls: Option<&ClientTls>) -> Option<String> {
    let own = Path::new(cert);
    tls?.warnings().iter().find_map(|warning| match warning {
        Warning::Expired {
            path, not_after, ..
        } if path == own => Some(format!(
            "the client certificate {cert} expired on {}: get a new one",
            utc(*not_after)
        )),
        Warning::NotYetValid {
            path, not_before, ..
        } if path == own => Some(format!(
            "the client certificate {cert} is not valid before {}: check the clock of its CA, or wait",
            utc(*not_before)
        )),
        Warning::WrongPurpose { path, .. } | Warning::CaAsLeaf { path } if path == own => Some(
            format!("{cert} is not a client certificate: give --cert one that is made for clients"),
        ),
        _ => None,
    })
}

/// For a file that cannot be used: the error, and the flag that has named the file.
pub(crate) fn file_advice(error: &TlsError, files: &TlsFiles) -> String {
    let path = match error {
        TlsError::KeyMismatch { .. } => {
            let text = format!("{error}: give --key the key that was made with --cert");
            return with_flag_names(text, files);
        }
        TlsError::Read { path, .. }
        | TlsError::NotRegular { path }
        | TlsError::TooLarge { path, .. }
        | TlsError::Missing { path, .. }
        | TlsError::Pem { path, .. }
        | TlsError::BadCertificate { path, .. }
        | TlsError::BadKey { path, .. } => path,
        _ => return error.to_string(),
    };
    let flags = [
        ("--cacert (ETCDCTL_CACERT)", &files.ca),
        ("--cert (ETCDCTL_CERT)", &files.cert),
        ("--key (ETCDCTL_KEY)", &files.key),
    ];
    let naming: Vec<&str> = flags
        .into_iter()
        .filter(|(_, file)| file.as_deref().map(Path::new) == Some(path))
        .map(|(flag, _)| flag)
        .collect();
    if naming.is_empty() || files.is_for_other_cluster {
        return error.to_string();
    }
    format!("{error}: check {}", naming.join(" and "))
}

fn with_flag_names(text: String, files: &TlsFiles) -> String {
    match files.is_for_other_cluster {
        true => text + "\nThis command has flags of its own for this cluster: see its --help.",
        false => text,
    }
}
