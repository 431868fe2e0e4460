//! What clients have stored cannot control the terminal of an administrator.

use holdfast_harness::security::holdfastctl;
use holdfast_harness::{CTL_TIMEOUTS, Kind, Screen, Server, holdfast_only, wire::put};
use std::process::Command;

/// A key with both forms of the escape sequence that clears the screen.
const HOSTILE: &str = "k\u{1b}[2J\u{9b}2J";

#[tokio::test]
async fn control_characters_are_escaped_for_a_terminal_and_not_for_a_pipe() {
    holdfast_only!();
    let server = Server::start();
    let root = server.raw().await;
    root.put(put(HOSTILE, HOSTILE)).await.unwrap();
    root.role_add("r").await.unwrap();
    root.role_grant("r", (Kind::Read, HOSTILE, ""))
        .await
        .unwrap();
    for arguments in ["role get r", "get --prefix k"] {
        let [terminal, pipe] = [Some(80), None].map(|columns| {
            let mut command = Command::new(holdfastctl());
            command
                .envs(CTL_TIMEOUTS)
                .args(["--endpoints", &server.endpoint()])
                .args(arguments.split(' '));
            let mut screen = Screen::start(command, columns);
            assert!(screen.wait());
            screen.fitting_text()
        });
        assert!(pipe.contains(HOSTILE), "{pipe:?}");
        assert_eq!(terminal, pipe.replace(HOSTILE, r"k\u{1b}[2J\u{9b}2J"));
    }
}
