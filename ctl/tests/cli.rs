//! Tests of the binary: exit codes, help texts, and the use of stdout and stderr.

use std::{
    io::Write,
    net::TcpListener,
    process::{Command, Output, Stdio},
};

const MISSING: &str = "Error: the following required arguments were not provided:";
const TOO_MANY: &str = "Error: too many arguments";

fn holdfastctl(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_holdfastctl"));
    command.args(arguments).env_clear();
    command
}

fn run(arguments: &[&str]) -> Output {
    holdfastctl(arguments)
        .stdin(Stdio::null())
        .output()
        .expect("the binary runs")
}

fn run_with_input(arguments: &[&str], input: &str) -> Output {
    let mut child = holdfastctl(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    let mut stdin = child.stdin.take().expect("stdin is piped");
    // The program may exit before it has read all input.
    let _ = stdin.write_all(input.as_bytes());
    drop(stdin);
    child.wait_with_output().expect("the binary ends")
}

/// An address on which no server listens.
fn dead_endpoint() -> String {
    // On 127.0.0.1, the server of another test could get the port.
    let listener = TcpListener::bind("127.1.1.2:0").expect("a free port");
    listener.local_addr().expect("bound").to_string()
}

#[track_caller]
fn check(output: &Output, code: i32, stderr: &str) {
    let printed = String::from_utf8_lossy(&output.stderr);
    assert_eq!(printed.lines().next().unwrap_or_default(), stderr);
    assert_eq!(output.status.code(), Some(code), "{printed}");
    assert!(output.stdout.is_empty());
}

#[test]
fn help_and_version_succeed() {
    for (arguments, expected) in [
        (&[][..], "holdfastctl [OPTIONS] <COMMAND>"),
        (&["--help"], "\nBack up and restore:\n  snapshot "),
        (&["-h"], "`holdfastctl options` lists the global flags"),
        (&["options"], "A flag takes precedence over its variable"),
        (&["help", "lease", "grant"], "holdfastctl lease grant <TTL>"),
        (&["get", "--help"], "--print-value-only"),
        (
            &["get", "a", "-h"],
            "holdfastctl get [OPTIONS] <KEY> [RANGE_END]",
        ),
        (&["lease"], "keep-alive"),
        (&["options"], "--keepalive-timeout <DURATION>"),
        (&["version"], "API version: 3.7"),
        (&["--version"], "holdfastctl version: "),
        (&["user", "add", "--help"], "--password-hash-file <FILE>"),
        (&["user", "passwd", "-h"], "default: true"),
        (&["role"], "grant-permission"),
        (
            &["help", "token-key", "rotate"],
            "holdfastctl token-key rotate [OPTIONS]",
        ),
        (&["audit", "verify", "-h"], "--public-key"),
        (&["completion", "bash"], "complete -F _holdfastctl"),
    ] {
        let output = run(arguments);
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{arguments:?}");
        assert!(printed.contains(expected), "{arguments:?}: {printed}");
        assert!(output.stderr.is_empty(), "{arguments:?}");
    }
}

#[test]
fn every_listed_command_has_its_own_help() {
    let listed = |arguments: &[&str]| -> Vec<String> {
        let output = run(arguments);
        assert!(output.status.success(), "{arguments:?}");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let lists = text.split("\n\n").filter_map(|part| part.split_once(":\n"));
        lists
            .filter(|(title, _)| arguments.len() == 1 || *title == "Commands")
            .flat_map(|(_, list)| list.lines())
            .filter_map(|line| line[2..].split(' ').next())
            .filter(|name| !["", "help"].contains(name))
            .map(str::to_owned)
            .collect()
    };
    let commands = listed(&["--help"]);
    assert!(commands.len() >= 15, "{commands:?}");
    for command in commands {
        for child in listed(&[&command, "--help"]) {
            let text = run(&[&command, &child, "--help"]).stdout;
            let usage = format!("holdfastctl {command} {child}");
            assert!(String::from_utf8_lossy(&text).contains(&usage), "{usage}");
        }
    }
}

#[test]
#[expect(clippy::too_many_lines, reason = "one case after the other")]
fn a_bad_command_line_fails_with_its_exit_code_and_message() {
    for (arguments, code, stderr) in [
        (&["bogus"][..], 1, "Error: unrecognized subcommand 'bogus'"),
        (
            &["get", "--bogus"],
            1,
            "Error: unexpected argument '--bogus' found",
        ),
        (
            &["discovery", "create", "--size=65"],
            128,
            "Error: --size must be the number of members, from 1 to 64",
        ),
        (&["get"], 128, MISSING),
        (
            &["get", "a", "b", "--prefix"],
            128,
            "Error: too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        ),
        (
            &["get", "a", "--order", "up"],
            4,
            "Error: bad sort order up",
        ),
        (
            &["get", "a", "--consistency", "z"],
            4,
            "Error: unknown consistency flag \"z\"",
        ),
        (
            &["get", "a", "-w", "xml"],
            4,
            "Error: unsupported output format",
        ),
        (
            &["put", "a", "b", "-w", "table"],
            4,
            "Error: table not supported as output format",
        ),
        (
            &["get", "a", "--count-only"],
            128,
            "Error: --count-only is only for `--write-out=fields`",
        ),
        (
            &["put", "a"],
            128,
            "Error: put command needs 1 argument and input from stdin or 2 arguments",
        ),
        (
            &["put", "a", "b", "--lease", "zz"],
            128,
            "Error: bad lease ID (strconv.ParseInt: parsing \"zz\": invalid syntax), expecting ID in Hex",
        ),
        (&["del"], 128, MISSING),
        (
            &["compaction", "x"],
            1,
            "Error: strconv.ParseInt: parsing \"x\": invalid syntax",
        ),
        (
            &["lease", "grant", "x"],
            128,
            "Error: bad TTL (strconv.ParseInt: parsing \"x\": invalid syntax)",
        ),
        (&["watch"], 128, "Error: bad number of arguments"),
        (
            &["watch", "a", "--"],
            128,
            "Error: bad number of arguments (found separator --, but no commands)",
        ),
        (&["txn", "x"], 128, TOO_MANY),
        (&["alarm", "list", "x"], 128, TOO_MANY),
        (&["snapshot", "save"], 128, MISSING),
        (&["auth", "enable", "x"], 128, TOO_MANY),
        (
            &["auth", "status", "-w", "fields"],
            4,
            "Error: fields not supported as output format",
        ),
        (
            &["user", "add", "x", "-w", "table"],
            4,
            "Error: table not supported as output format",
        ),
        // Standard input is empty.
        (&["user", "add", "x"], 128, "Error: empty password"),
        (
            &["user", "passwd", "x", "--interactive=false"],
            128,
            "Error: empty password",
        ),
        (&["user", "grant-role", "u"], 128, MISSING),
        (&["user", "revoke-role", "u"], 128, MISSING),
        (
            &["user", "add", "x", "--password-hash-file", "/nonexistent"],
            128,
            "Error: cannot read the hash in /nonexistent: No such file or directory (os error 2)",
        ),
        (&["role", "list", "x"], 128, TOO_MANY),
        (
            &["role", "grant-permission", "r", "all", "k"],
            128,
            "Error: invalid permission type: all",
        ),
        (&["role", "revoke-permission", "r"], 128, MISSING),
        (
            &["token-key", "rotate", "--overlap", "1500ms"],
            128,
            "Error: --overlap takes whole seconds",
        ),
        (&["tenant", "get", "a", "b"], 128, TOO_MANY),
        (
            &["tenant", "create", "a", "--out=d", "--client-ca=f"],
            128,
            "Error: --out creates a new client CA, so --client-ca cannot be given, too",
        ),
        (
            &["tenant", "create", "a", "--limit", "bytes=2X"],
            128,
            "Error: --limit \"bytes=2X\": expected name=value with a size such as 4096, 500M or 2Gi",
        ),
        (
            &["tenant", "create", "a", "--client-ca=/nonexistent"],
            128,
            "Error: cannot read /nonexistent: No such file or directory (os error 2)",
        ),
        (
            &["tenant", "create", "a", "--out="],
            128,
            "Error: --out \"\": cannot make an empty path absolute",
        ),
        (
            &["tenant", "update", "a"],
            128,
            "Error: tenant update needs --limit, --reset-limit, --client-url or --certificates",
        ),
        (&["tenant", "rename", "a"], 128, MISSING),
        (
            &["tenant", "suspend", "a", "--mode=off"],
            128,
            "Error: --mode \"off\": expected frozen or read-only",
        ),
        (
            &["tenant", "delete", "a", "--grace=-1h"],
            128,
            "Error: --grace takes whole seconds that are not negative",
        ),
        (&["tenant", "usage", "a", "b"], 128, TOO_MANY),
        (
            &["cert", "create-client", "--tenant=a", "--out=."],
            128,
            "Error: cert create-client needs the name of a user, or --no-user",
        ),
        (
            &["completion", "tcsh"],
            1,
            "Error: invalid value 'tcsh' for '<SHELL>'",
        ),
        (
            &["get", "a", "--endpoints", "ftp://x"],
            128,
            "Error: endpoint \"ftp://x\": the scheme must be http, https, unix or unixs",
        ),
        (
            &["get", "a", "-d", "example.org"],
            4,
            "Error: --discovery-srv is not supported; name the endpoints with --endpoints",
        ),
    ] {
        check(&run(arguments), code, stderr);
    }
}

#[test]
fn a_transaction_that_does_not_parse_is_never_sent() {
    for (input, code, stderr) in [
        ("", 3, "Error: EOF"),
        ("mod(\"k\") > \"0\"", 3, "Error: EOF"),
        (
            "mod(k) = \"1\"\n",
            3,
            "Error: malformed comparison: mod(k) = \"1\"; got mod(\"\")  \"\"",
        ),
        ("\nput\n", 3, "Error: invalid txn compare request: put"),
        ("\nfoo k\n", 3, "Error: invalid txn request: foo k"),
        ("\nget k --order up\n", 4, "Error: bad sort order up"),
    ] {
        check(&run_with_input(&["txn"], input), code, stderr);
    }
}

#[test]
fn new_passwords_are_compared_before_anything_is_sent() {
    for (input, code, stderr) in [
        ("\n", 128, "Error: empty password"),
        ("one\n", 128, "Error: given passwords are different"),
        ("one\ntwo\n", 128, "Error: given passwords are different"),
    ] {
        for command in ["add", "passwd"] {
            check(
                &run_with_input(&["user", command, "x"], input),
                code,
                stderr,
            );
        }
    }
}

#[test]
fn an_unreachable_server_is_named() {
    let endpoint = dead_endpoint();
    let flags = ["--dial-timeout", "50ms", "--endpoints", &endpoint];
    let output = run(&[&flags[..], &["get", "a"]].concat());
    let reason = format!(
        "Error: nothing listens on {endpoint}: start the server, or give its address with --endpoints"
    );
    check(&output, 2, &reason);

    let output = run(&[&flags[..], &["endpoint", "health", "-w", "json"]].concat());
    let printed = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1));
    assert!(printed.starts_with(&format!(
        "[{{\"endpoint\":\"{endpoint}\",\"health\":false,\"took\":"
    )));
    assert_eq!(output.stderr, b"Error: unhealthy cluster\n");
}

#[test]
fn a_failed_snapshot_leaves_no_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("snapshot");
    let endpoint = dead_endpoint();
    let path = path.to_str().expect("UTF-8");
    let output = run(&[
        "--dial-timeout",
        "50ms",
        "--endpoints",
        &endpoint,
        "snapshot",
        "save",
        path,
    ]);
    assert_eq!(output.status.code(), Some(2));
    assert_eq!(directory.path().read_dir().expect("readable").count(), 0);
}

#[test]
fn variables_stand_in_for_flags() {
    let endpoint = dead_endpoint();
    let output = holdfastctl(&["get", "a"])
        .env("ETCDCTL_ENDPOINTS", &endpoint)
        .env("ETCDCTL_DIAL_TIMEOUT", "50ms")
        .output()
        .expect("the binary runs");
    assert!(String::from_utf8_lossy(&output.stderr).contains(&endpoint));

    let output = holdfastctl(&["get", "a"])
        .env("ETCDCTL_DIAL_TIMEOUT", "soon")
        .output()
        .expect("the binary runs");
    check(
        &output,
        128,
        "Error: invalid value \"soon\" for ETCDCTL_DIAL_TIMEOUT: time: invalid duration \"soon\"",
    );
}

#[test]
fn a_closed_pipe_ends_the_program_quietly() {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let output = holdfastctl(&["--help"])
        .stdout(writer)
        .output()
        .expect("the binary runs");
    assert_eq!(output.status.code(), Some(141));
    assert!(output.stderr.is_empty());
}

#[test]
fn each_completion_script_contains_every_command() {
    for shell in ["bash", "zsh", "fish"] {
        let script = String::from_utf8(run(&["completion", shell]).stdout).unwrap();
        for word in ["grant-role", "watch", "no-password", "endpoints"] {
            assert!(script.contains(word), "{word} for {shell}");
        }
    }
    check(&run(&["completion"]), 128, MISSING);
}

#[test]
fn subcommands_have_manual_pages() {
    let folder = tempfile::tempdir().unwrap();
    check(&run(&["man", folder.path().to_str().unwrap()]), 0, "");
    let page = std::fs::read_to_string(folder.path().join("holdfastctl-lease-grant.1"));
    let page = page.unwrap();
    assert!(page.contains("Grant a lease") && page.contains("holdfastctl lease grant 60"));
    let root = std::fs::read_to_string(folder.path().join("holdfastctl.1")).unwrap();
    assert!(root.contains("cacert") && !page.contains("cacert"));
}

/// zsh completes only inside its line editor, so this starts one in a pseudoterminal.
const COMPLETE_IN_ZSH: &str = r#"
    zmodload zsh/zpty
    zpty editor zsh -f
    zpty -w editor 'autoload compinit; compinit -uD; source <($CTL completion zsh)'
    zpty -w editor 'compadd() { local -a all; builtin compadd -O all "$@"; print -l "" $all }'
    zpty -w editor 'tab() { BUFFER=$LINE CURSOR=$#LINE; zle complete-word; print END$?; BUFFER= }'
    zpty -w editor 'zle -N zle-line-init tab'
    zpty -r editor shown '*END[0-9]*'
    zpty -d editor
    print -r -- $shown"#;

/// What `shell` offers for the last word of `line`.
fn completions(shell: &str, line: &str) -> Vec<String> {
    let script = match shell {
        "bash" => {
            r#"source <($CTL completion bash); readarray -td ' ' COMP_WORDS < <(printf '%s ' "$LINE")
            COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
            _holdfastctl holdfastctl "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"
            printf '%s\n' "${COMPREPLY[@]}""#
        }
        "zsh" => COMPLETE_IN_ZSH,
        _ => "$CTL completion fish | source; complete -C $LINE",
    };
    let output = Command::new(shell)
        .args(["-c", script])
        .env("CTL", env!("CARGO_BIN_EXE_holdfastctl"))
        .env("LINE", format!("holdfastctl {line}"))
        .output();
    let output = output.unwrap_or_else(|error| panic!("this test needs {shell}: {error}"));
    let offered = String::from_utf8_lossy(&output.stdout);
    let words = offered
        .lines()
        .filter_map(|line| line.split_whitespace().next());
    words.map(str::to_owned).collect()
}

#[test]
#[ignore = "needs bash, zsh and fish"]
fn completion_offers_the_subcommands_and_flags_of_the_command() {
    for shell in ["bash", "zsh", "fish"] {
        for (line, expected, foreign) in [
            ("alarm ", ["disarm", "list"], "get"),
            ("--hex ", ["get", "put"], "disarm"),
            (
                "lease keep-alive --",
                ["--once", "--auth-jwt-token"],
                "--keys",
            ),
        ] {
            let offered = completions(shell, line);
            let has = |word: &str| offered.iter().any(|one| one == word);
            assert!(
                expected.into_iter().all(has) && !has(foreign),
                "{shell}, {line}: {offered:?}"
            );
        }
    }
}

#[test]
fn an_argument_that_begins_like_the_help_flag_fails() {
    for arguments in [&["put", "key", "-hello"][..], &["del", "-host"]] {
        assert_eq!(run(arguments).status.code(), Some(1), "{arguments:?}");
    }
}
