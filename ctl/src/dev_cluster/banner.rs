//! The text printed once the cluster is ready.

use std::{fmt::Write, path::PathBuf};

use holdfast_runtime::terminal::{shell, wrap};

/// The client certificate of the user root, and the CA of the servers.
#[derive(Debug)]
pub(super) struct ClientFiles {
    pub(super) ca: PathBuf,
    pub(super) cert: PathBuf,
    pub(super) key: PathBuf,
}

impl ClientFiles {
    /// The variables with which etcdctl and holdfastctl use these files.
    pub(super) fn variables(&self, endpoints: &str) -> [(&'static str, String); 4] {
        [
            ("ETCDCTL_ENDPOINTS", endpoints.to_owned()),
            ("ETCDCTL_CACERT", self.ca.display().to_string()),
            ("ETCDCTL_CERT", self.cert.display().to_string()),
            ("ETCDCTL_KEY", self.key.display().to_string()),
        ]
    }
}

/// One member in the table.
#[derive(Debug)]
pub(super) struct RunningMember {
    pub(super) name: String,
    pub(super) url: String,
    pub(super) pid: Option<u32>,
    pub(super) log: PathBuf,
}

pub(super) fn banner(members: &[RunningMember], access: &ClientFiles, width: usize) -> String {
    let title = format!(
        "\nA Holdfast cluster of {} serves, with TLS 1.3, client certificates and authentication on:\n",
        members.len()
    );
    let mut text = wrap(&title, width);
    // Writing to a String cannot fail; the same holds below.
    for member in members {
        let RunningMember {
            name,
            url,
            pid,
            log,
        } = member;
        let pid = pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string());
        let _ = writeln!(text, "- {name}  {url}  pid {pid}  log {}", log.display());
    }
    let urls: Vec<_> = members.iter().map(|member| member.url.as_str()).collect();
    text.push_str("\nYou are root by certificate. In another terminal:\n\n");
    for (name, value) in access.variables(&urls.join(",")) {
        text.push_str(&shell::export(name, &value, width));
    }
    text.push_str(
        "  etcdctl put greeting hello\n  etcdctl get greeting\n  etcdctl endpoint status -w table\n\n\
         holdfastctl takes the same commands and variables. root.env has them, too.\n",
    );
    // A cluster of two members does not survive the loss of one.
    if members.len() > 2 {
        text.push_str("The others go on when one member is killed: kill -9 and its pid.\n");
        text.push_str("The script beside its log, such as start-m1, starts it again.\n");
    }
    text.push_str(
        "The data is encrypted with encryption.key, which is beside the certificates.\n\
         That key protects the data only if you keep the two apart.\n\
         Ctrl-C stops the cluster; the same command starts it again with its data.\n\
         This is for trying things out: the CAs' keys lie beside the certificates.\n",
    );
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_takes_the_variables_as_they_are() {
        let member = |name: &str, port: u16| RunningMember {
            name: name.to_owned(),
            url: format!("https://127.0.0.1:{port}"),
            pid: Some(17),
            log: format!("/d/{name}.log").into(),
        };
        let access = ClientFiles {
            ca: "/dev's dir/$HOME/ca.crt".into(),
            cert: "/d/client-root.crt".into(),
            key: "/d/client-root.key".into(),
        };
        let text = banner(&[member("m1", 2379), member("m2", 2389)], &access, 80);
        assert!(text.contains("- m2  https://127.0.0.1:2389  pid 17  log /d/m2.log\n"));
        let script: String = text
            .lines()
            .filter(|line| line.starts_with("  "))
            .map(|line| format!("{line}\n"))
            .collect();
        let script = format!(
            "etcdctl() {{ :; }}\n{script}printf '%s\\n' \"$ETCDCTL_ENDPOINTS\" \"$ETCDCTL_CACERT\" \"$ETCDCTL_CERT\" \"$ETCDCTL_KEY\""
        );
        let output = std::process::Command::new("sh")
            .args(["-eu", "-c", &script])
            .output()
            .unwrap();
        assert_eq!(
            String::from_utf8(output.stdout).unwrap(),
            "https://127.0.0.1:2379,https://127.0.0.1:2389\n/dev's dir/$HOME/ca.crt\n/d/client-root.crt\n/d/client-root.key\n"
        );
    }
}
