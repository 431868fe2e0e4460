//! Starts the `holdfast` binary in the same folder under the name `etcd`, which selects etcd's
//! profile for a new cluster. For deployments made for etcd and for builds from source; a symbolic
//! link named `etcd` has the same effect.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

fn main() -> ExitCode {
    let exec_error = match std::env::current_exe() {
        Ok(own_path) => Command::new(own_path.with_file_name("holdfast"))
            .arg0("etcd")
            .args(std::env::args_os().skip(1))
            .exec(),
        Err(error) => error,
    };
    eprintln!(
        "etcd: cannot start holdfast, which must be in the same directory as this program: {exec_error}"
    );
    ExitCode::FAILURE
}
