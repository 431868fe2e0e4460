//! recover root and recover status.

use std::{
    fs::{self, OpenOptions},
    io::ErrorKind,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use holdfast_storage::{LogPosition, datadir::DataDir, disk::RealDisk, log::RaftLog};
use tokio::{net::UnixStream, time::sleep};

use super::bad_arguments;
use crate::{Exit, Failure, output};

/// Timeout for the server to open the socket. It looks for requests every second.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(10);
const SOCKET_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The request file that the server looks for, and the socket that it then opens.
const REQUEST_FILE: &str = "open-root-socket";
const SOCKET_FILE: &str = "root.sock";
/// Maximum length of a unix socket path, without the terminating zero byte.
const SOCKET_PATH_BYTES_MAX: usize = 107;

/// Asks the running server, by a file in its data directory, to open a socket whose clients are
/// root.
pub(super) async fn root(folder: &str) -> Result<(), Failure> {
    if folder.is_empty() {
        return bad_arguments("recover root needs --data-dir");
    }
    let failed = |text: String| Failure::new(Exit::Error, text);
    let folder = std::path::absolute(folder)
        .map_err(|error| failed(format!("cannot open the data directory {folder}: {error}")))?;
    if !folder.join("identity").exists() {
        let folder = folder.display();
        return Err(failed(format!(
            "{folder} is not the data directory of a member"
        )));
    }
    let socket = folder.join(SOCKET_FILE);
    if socket.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
        return Err(failed(format!(
            "{} is too long for a socket: at most {SOCKET_PATH_BYTES_MAX} bytes. Start the server with a shorter path to its data directory, \
             such as a symbolic link",
            socket.display()
        )));
    }
    let request = SocketRequest::create_file(folder.join(REQUEST_FILE))
        .map_err(|error| failed(format!("cannot write to {}: {error}", folder.display())))?;
    let started_at = Instant::now();
    while request.0.exists() || UnixStream::connect(&socket).await.is_err() {
        if started_at.elapsed() > SOCKET_TIMEOUT {
            return Err(failed(format!(
                "the server did not open {}: check that it runs on this data directory, and read its log",
                socket.display()
            )));
        }
        sleep(SOCKET_POLL_INTERVAL).await;
    }
    output::write_stdout(socket_instructions(&socket).as_bytes())
}

/// Prints the identity of a stopped member and the end of its log.
pub(super) fn status(folder: &str) -> Result<(), Failure> {
    if folder.is_empty() {
        return bad_arguments("recover status needs --data-dir");
    }
    let text = describe_member(folder.as_ref());
    let text = text.map_err(|error| Failure::new(Exit::Error, error.to_string()))?;
    output::write_stdout(holdfast_runtime::terminal::escape_controls(text.as_bytes()).as_bytes())
}

fn describe_member(folder: &Path) -> Result<String, Box<dyn std::error::Error>> {
    let (identity, path) = DataDir::inspect(folder)?;
    let disk = RealDisk::open(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    let LogPosition { term, index } = RaftLog::end_of(&disk)?;
    // The same field names as in the server's log.
    Ok(format!(
        "name: {}\nmember: {:x}\ncluster: {:x}\nlast_term: {term}\nlast_index: {index}\n",
        identity.name, identity.member_id, identity.cluster_id
    ))
}

fn socket_instructions(socket: &Path) -> String {
    let socket = socket.display();
    format!(
        "For 10 minutes, anyone who can open {socket} is root:\n\n  \
         unset ETCDCTL_CACERT ETCDCTL_CERT ETCDCTL_KEY ETCDCTL_USER ETCDCTL_PASSWORD ETCDCTL_TOKEN_FILE\n  \
         export ETCDCTL_ENDPOINTS=unix://{socket}\n  \
         holdfastctl user passwd root\n"
    )
}

/// The file that requests the socket. Removed on drop, in case no server has accepted the request.
struct SocketRequest(PathBuf);

impl SocketRequest {
    fn create_file(path: PathBuf) -> std::io::Result<SocketRequest> {
        let mut options = OpenOptions::new();
        match options.write(true).create_new(true).mode(0o600).open(&path) {
            Ok(_) => Ok(SocketRequest(path)),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(SocketRequest(path)),
            Err(error) => Err(error),
        }
    }
}

impl Drop for SocketRequest {
    fn drop(&mut self) {
        // Usually the server has already removed the file.
        let _ = fs::remove_file(&self.0);
    }
}
