//! Drives headless `chromium` over the DevTools protocol, one page at a time.
//!
//! Console errors and warnings, including uncaught exceptions and blocked resources, are collected for tests to check.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::{SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, connect_async};

use crate::clock::Deadline;
use crate::process::Process;
use crate::require::require;

/// Long enough for a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Precedes the DevTools address in the browser's output.
const LISTENING_PREFIX: &str = "DevTools listening on ";

/// The emulated viewport.
#[derive(Clone, Copy, Debug)]
pub struct View {
    /// The window width in CSS pixels.
    pub width: u32,
    /// Whether `prefers-color-scheme` is dark.
    pub dark: bool,
}

/// A browser process, killed on drop.
pub struct Browser {
    socket: WebSocketStream<MaybeTlsStream<TcpStream>>,
    session: Option<String>,
    calls: u64,
    console_errors: Vec<String>,
    process: Process,
    _profile: TempDir,
}

impl Browser {
    /// Starts the browser. If it is not installed, reports the test as skipped and returns `None`.
    ///
    /// # Panics
    /// If the browser fails to start.
    pub async fn start() -> Option<Self> {
        let program = require("chromium")?;
        let profile = tempfile::tempdir().expect("a temporary folder can be made");
        let mut command = Command::new(program);
        // The sandbox does not run as root, and only our own page is opened.
        command.args([
            "--headless",
            "--hide-scrollbars",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
        ]);
        // Resolve `*.test` to this test's servers.
        command.arg(format!("--host-resolver-rules=MAP *.test {}", crate::ports::own_address()));
        command.args(["--no-proxy-server", "--no-first-run", "--remote-debugging-port=0", "about:blank"]);
        command.arg(format!("--user-data-dir={}", profile.path().display()));
        let mut process = Process::spawn("chromium", &mut command);
        process.wait_for_text(LISTENING_PREFIX, START_TIMEOUT);
        let address = address(&mut process);
        let (socket, _) = connect_async(&address).await.expect("the browser takes connections");
        let mut browser =
            Self { socket, session: None, calls: 0, console_errors: Vec::new(), process, _profile: profile };
        browser.attach().await;
        Some(browser)
    }

    async fn attach(&mut self) {
        let target = self.call("Target.createTarget", json!({ "url": "about:blank" })).await;
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        let session = self.call("Target.attachToTarget", attach).await;
        self.session = session["sessionId"].as_str().map(str::to_owned);
        for domain in ["Page", "Runtime", "Log"] {
            self.call(&format!("{domain}.enable"), json!({})).await;
        }
    }

    /// Navigates to `url` and clears the collected console errors.
    pub async fn open(&mut self, url: &str, view: View) {
        self.set_viewport(view).await;
        self.console_errors.clear();
        self.call("Page.navigate", json!({ "url": url })).await;
        self.wait_for("the page has loaded", "document.readyState === 'complete'", CALL_TIMEOUT).await;
    }

    /// Changes the viewport.
    pub async fn set_viewport(&mut self, View { width, dark }: View) {
        let window = json!({ "width": width, "height": 900, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", window).await;
        let scheme = if dark { "dark" } else { "light" };
        let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.call("Emulation.setEmulatedMedia", media).await;
    }

    /// Evaluates a JavaScript expression in the page.
    ///
    /// # Panics
    /// When it throws.
    pub async fn evaluate(&mut self, script: &str) -> Value {
        let params = json!({ "expression": script, "awaitPromise": true, "returnByValue": true });
        let answer = self.call("Runtime.evaluate", params).await;
        assert!(answer.get("exceptionDetails").is_none(), "{script}: {answer}");
        answer["result"]["value"].clone()
    }

    /// Waits until an expression is true of the page.
    ///
    /// # Panics
    /// On timeout, printing the page's text.
    pub async fn wait_for(&mut self, what: &str, script: &str, within: Duration) {
        let deadline = Deadline::after(within);
        while self.evaluate(script).await != Value::Bool(true) {
            if deadline.passed() {
                let text = self.evaluate("document.body.innerText").await;
                panic!(
                    "{what}: not within {within:?} ({script}). {:?}\nThe page:\n{text}",
                    self.console_errors
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Presses a key, given by its DOM name and virtual key code.
    pub async fn press(&mut self, key: &str, code: u32) {
        for kind in ["keyDown", "keyUp"] {
            let event = json!({ "type": kind, "key": key, "code": key, "windowsVirtualKeyCode": code });
            self.call("Input.dispatchKeyEvent", event).await;
        }
    }

    /// Saves a full-page screenshot as a PNG file.
    ///
    /// # Panics
    /// When the file can't be written.
    pub async fn screenshot(&mut self, path: &Path) {
        let params = json!({ "format": "png", "captureBeyondViewport": true });
        let captured = self.call("Page.captureScreenshot", params).await;
        let png = STANDARD.decode(captured["data"].as_str().expect("screenshot data")).expect("base64");
        std::fs::write(path, png).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }

    /// Errors and warnings of the page's console since it was opened.
    #[must_use]
    pub fn console_errors(&self) -> &[String] {
        &self.console_errors
    }

    async fn call(&mut self, method: &str, params: Value) -> Value {
        self.calls += 1;
        let mut call = json!({ "id": self.calls, "method": method, "params": params });
        if let Some(session) = &self.session {
            call["sessionId"] = session.as_str().into();
        }
        let sent = self.socket.send(Message::text(call.to_string())).await;
        sent.unwrap_or_else(|error| panic!("{method}: {error}\n{}", self.process.printed()));
        let answered = timeout(CALL_TIMEOUT, self.answer(self.calls)).await;
        let answer = answered.unwrap_or_else(|_| panic!("{method}: no answer"));
        assert!(answer.get("error").is_none(), "{method}: {answer}");
        answer["result"].clone()
    }

    async fn answer(&mut self, id: u64) -> Value {
        loop {
            let message =
                self.socket.next().await.expect("the DevTools connection is open").expect("a whole message");
            let Message::Text(text) = message else { continue };
            let message: Value = serde_json::from_str(&text).expect("the protocol is JSON");
            if message["id"] == id {
                return message;
            }
            self.console_errors.extend(console_error(&message));
        }
    }
}

/// Reads the DevTools address from the browser's output.
fn address(process: &mut Process) -> String {
    let listening = |printed: &str| {
        let rest = printed.split(LISTENING_PREFIX).nth(1)?;
        // Wait for the newline, because the address may be only partly written.
        rest.split_once('\n').map(|(address, _)| address.trim().to_owned())
    };
    let found = Deadline::after(START_TIMEOUT).poll(|| listening(&process.printed()));
    found.unwrap_or_else(|| panic!("no address in {}", process.printed()))
}

fn console_error(message: &Value) -> Option<String> {
    let params = &message["params"];
    match message["method"].as_str()? {
        "Runtime.exceptionThrown" => Some(params["exceptionDetails"].to_string()),
        "Runtime.consoleAPICalled" if params["type"] == "error" || params["type"] == "warning" => {
            Some(params["args"].to_string())
        }
        "Log.entryAdded" if params["entry"]["level"] == "error" || params["entry"]["level"] == "warning" => {
            let entry = &params["entry"];
            Some(format!("{}: {} ({})", entry["source"], entry["text"], entry["url"]))
        }
        _ => None,
    }
}

/// The path for a screenshot under `target/page`, where it outlives the test.
#[must_use]
pub fn screenshot_path(name: &str) -> PathBuf {
    let here = std::env::current_exe().expect("the executable has a path");
    let profile = here.parent().and_then(Path::parent).expect("tests are in target/PROFILE/deps");
    let folder = profile.with_file_name("page");
    std::fs::create_dir_all(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    folder.join(name)
}
