//! Drives Chromium over the DevTools protocol, on a pair of pipes.

use base64::{Engine, engine::general_purpose::STANDARD};
use holdfast_harness::{PATIENCE, require_program};
use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    os::unix::process::CommandExt,
    path::Path,
    process::{Child, Command, Stdio},
    sync::mpsc::{Receiver, channel},
    thread,
    time::{Duration, Instant},
};
use tempfile::TempDir;

/// The browser can reach nothing but this machine.
const HOST_RULES: &str = "MAP * ~NOTFOUND, EXCLUDE 127.*";
/// Chromium starts slowly on a loaded machine.
const TIMEOUT: Duration = PATIENCE.saturating_mul(4);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const WIDTH: u64 = 1200;

/// Finds elements as a person does: by their text or their label.
const FIND: &str = "const find = (selector, text) => {
    const all = [...document.querySelectorAll(selector)].filter((e) => e.checkVisibility());
    const found = all.find((e) => e.firstChild?.textContent === text);
    if (!found) throw new Error(`no ${selector} with the text ${text}`);
    return found;
};";

/// What is wrong with a page for a keyboard, a screen reader or a narrow window.
const FLAWS: &str = "[
    document.querySelectorAll('h1').length !== 1 && 'not one h1',
    document.documentElement.scrollWidth > innerWidth && 'wider than the window',
    ...[...document.querySelectorAll('input:not([type=hidden]), select, textarea')]
        .map((e) => e.labels.length === 0 && `no label: ${e.name}`),
    ...[...document.querySelectorAll('a, button, th, .card')]
        .map((e) => !e.textContent && `empty: ${e.outerHTML}`),
    ...[...document.querySelectorAll('svg')]
        .map((e) => !e.ariaLabel && !e.ariaHidden && 'a picture without text'),
    document.querySelector('main :is(script, img, iframe, [onerror])') && 'markup from data',
    window.attacked && 'a script from data has run',
].filter(Boolean)";

pub(crate) struct Browser {
    process: Child,
    messages: Receiver<Value>,
    last_id: u64,
    /// The DevTools session of the tab.
    tab: Value,
    /// Uncaught exceptions, and violations of the content security policy.
    pub(crate) errors: Vec<String>,
    _profile: TempDir,
}

impl Browser {
    /// Panics if Chromium is missing.
    pub(crate) fn start() -> Self {
        Self::with_host_rules("")
    }

    /// Each of these rules for resolving names ends with a comma.
    pub(crate) fn with_host_rules(rules: &str) -> Self {
        let chromium = require_program("chromium");
        let profile = tempfile::tempdir().unwrap();
        let mut process = Command::new("sh")
            // Chromium reads commands from descriptor 3, and responds on descriptor 4.
            .args(["-c", r#"exec "$0" "$@" 3<&0 4>&1 </dev/null >/dev/null"#])
            .arg(chromium)
            .args(["--headless", "--remote-debugging-pipe", "--disable-gpu"])
            .args([
                "--no-proxy-server",
                "--disable-dev-shm-usage",
                "--hide-scrollbars",
            ])
            // Chromium's sandbox does not start as root.
            .args(
                rustix::process::geteuid()
                    .is_root()
                    .then_some("--no-sandbox"),
            )
            .arg(format!("--host-resolver-rules={rules}{HOST_RULES}"))
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .envs([("HOME", profile.path()), ("TMPDIR", profile.path())])
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let (sender, messages) = channel();
        let output = BufReader::new(process.stdout.take().unwrap());
        thread::spawn(move || {
            for message in output.split(0).map_while(Result::ok) {
                let _ = sender.send(serde_json::from_slice(&message).unwrap_or_default());
            }
        });
        let mut browser = Self {
            process,
            messages,
            last_id: 0,
            tab: Value::Null,
            errors: Vec::new(),
            _profile: profile,
        };
        let target = browser.call("Target.createTarget", json!({"url": "about:blank"}));
        let attach = json!({"targetId": target["targetId"], "flatten": true});
        browser.tab = browser.call("Target.attachToTarget", attach)["sessionId"].take();
        browser.call("Log.enable", json!({}));
        browser.call("Runtime.enable", json!({}));
        browser.call(
            "Emulation.setFocusEmulationEnabled",
            json!({"enabled": true}),
        );
        browser.resize(WIDTH, 800);
        browser
    }

    /// Sends a command. The result is null if it fails, as it does during a navigation.
    pub(crate) fn call(&mut self, method: &str, parameters: Value) -> Value {
        self.last_id += 1;
        let mut command = json!({"id": self.last_id, "method": method, "params": parameters});
        if !self.tab.is_null() {
            command["sessionId"] = self.tab.clone();
        }
        let input = self.process.stdin.as_mut().unwrap();
        input.write_all(format!("{command}\0").as_bytes()).unwrap();
        loop {
            let message = self.messages.recv_timeout(TIMEOUT);
            let mut message = message.unwrap_or_else(|error| panic!("{method}: {error}"));
            if message["id"] == self.last_id {
                return message["result"].take();
            }
            if message["method"] == "Runtime.exceptionThrown"
                || message["params"]["entry"]["source"] == "security"
            {
                self.errors.push(message["params"].to_string());
            }
        }
    }

    pub(crate) fn resize(&mut self, width: u64, height: u64) {
        let size =
            json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.call("Emulation.setDeviceMetricsOverride", size);
    }

    fn try_evaluate(&mut self, script: &str) -> Value {
        let expression = format!("{{ {FIND} {script} }}");
        let parameters =
            json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        self.call("Runtime.evaluate", parameters)
    }

    #[track_caller]
    pub(crate) fn evaluate(&mut self, script: &str) -> Value {
        let mut outcome = self.try_evaluate(script);
        if let Some(error) = outcome.get("exceptionDetails") {
            panic!("{}\n{}", error["exception"]["description"], self.text());
        }
        outcome["result"]["value"].take()
    }

    #[track_caller]
    pub(crate) fn wait_until(&mut self, condition: &str) {
        let deadline = Instant::now() + TIMEOUT;
        while self.try_evaluate(condition)["result"]["value"] != true {
            assert!(
                Instant::now() < deadline,
                "never {condition}:\n{}",
                self.text()
            );
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// The visible text, with single spaces for all white space.
    pub(crate) fn text(&mut self) -> String {
        let text = self.try_evaluate(r"document.body.innerText.replace(/\s+/g, ' ')");
        text["result"]["value"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    }

    /// Waits until the page shows these texts.
    #[track_caller]
    pub(crate) fn sees(&mut self, texts: &[&str]) {
        for text in texts {
            let text = json!(text);
            self.wait_until(&format!(
                r"document.body.innerText.replace(/\s+/g, ' ').includes({text})"
            ));
        }
    }

    #[track_caller]
    pub(crate) fn does_not_see(&mut self, text: &str) {
        let page = self.evaluate("document.documentElement.outerHTML");
        assert!(!page.as_str().unwrap().contains(text), "{text} in {page}");
    }

    /// Runs `action`, waits for the next page, and checks it if it is one of the console.
    #[track_caller]
    fn navigate(&mut self, action: impl FnOnce(&mut Self)) {
        self.evaluate("window.isOld = true");
        action(self);
        self.wait_until(
            "!window.isOld && document.readyState === 'complete' \
             && !document.querySelector('meta[http-equiv=refresh]')",
        );
        if self.evaluate("document.title.endsWith('· Holdfast console')") == true {
            assert_eq!(self.evaluate(FLAWS), json!([]), "{}", self.text());
        }
    }

    /// As if typed into the address bar.
    #[track_caller]
    pub(crate) fn open(&mut self, url: &str) {
        self.navigate(|browser| drop(browser.call("Page.navigate", json!({"url": url}))));
    }

    /// Opens a page beside the current one.
    #[track_caller]
    pub(crate) fn go(&mut self, page: &str) {
        let url = self.evaluate(&format!("new URL({}, location).href", json!(page)));
        self.open(url.as_str().unwrap());
    }

    /// Opens a page until it shows a text. Audit records reach their file after the response.
    #[track_caller]
    pub(crate) fn reload_until(&mut self, page: &str, text: &str) {
        let deadline = Instant::now() + TIMEOUT;
        self.go(page);
        while !self.text().contains(text) {
            assert!(Instant::now() < deadline, "no {text} in {}", self.text());
            thread::sleep(POLL_INTERVAL);
            self.go(page);
        }
    }

    /// Follows a link, or sends a form.
    #[track_caller]
    pub(crate) fn click(&mut self, text: &str) {
        let element = format!("find('a, button', {})", json!(text));
        self.evaluate(&format!("{element}.tagName"));
        self.navigate(|browser| drop(browser.try_evaluate(&format!("{element}.click()"))));
    }

    /// Presses a button that asks first.
    #[track_caller]
    pub(crate) fn confirm(&mut self, text: &str) {
        self.evaluate(&format!(
            "find('summary', {}).click()",
            json!(format!("{text}…"))
        ));
        self.click(text);
    }

    #[track_caller]
    pub(crate) fn fill(&mut self, label: &str, value: &str) {
        let (label, value) = (json!(label), json!(value));
        self.evaluate(&format!("find('label', {label}).control.value = {value}"));
    }

    /// Presses a key that has a character, or Enter, which must lead to another page.
    pub(crate) fn press(&mut self, key: &str) {
        let text = if key == "Enter" { "\r" } else { key };
        let event = json!({"type": "keyDown", "key": key, "text": text});
        let press = |browser: &mut Self| drop(browser.call("Input.dispatchKeyEvent", event));
        match key {
            "Enter" => self.navigate(press),
            _ => press(self),
        }
    }

    /// Writes the whole page in its light scheme to a PNG file.
    pub(crate) fn screenshot(&mut self, file: &Path) {
        let features = json!({"features": [{"name": "prefers-color-scheme", "value": "light"}]});
        self.call("Emulation.setEmulatedMedia", features);
        let height = self.evaluate("Math.ceil(document.body.getBoundingClientRect().height)");
        self.resize(WIDTH, height.as_u64().unwrap());
        let picture = self.call("Page.captureScreenshot", json!({"format": "png"}));
        let picture = STANDARD.decode(picture["data"].as_str().unwrap()).unwrap();
        fs::write(file, picture).unwrap();
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let group = rustix::process::Pid::from_child(&self.process);
        let _ = rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
        let _ = self.process.wait();
    }
}
