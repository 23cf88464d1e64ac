//! Starts headless Chromium and controls it through the debugging protocol over two pipes.
//!
//! All tests in a test process share one browser. It exits when its pipe closes, even if the
//! test process is killed.

use std::{
    collections::BTreeMap,
    io::{self, BufRead, BufReader, Write},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{ChildStdin, ChildStdout, Command, Stdio},
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicU64, Ordering},
        mpsc::{self, Sender},
    },
    thread,
    time::Duration,
};

use rustix::process::{Pid, geteuid};
use serde_json::{Value, json};
use test_support::{clock::poll, process::Process, programs::require_from};

use super::{page::Page, problems::Problems};

/// The timeout for one browser command, generous enough for a busy machine.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the browser has to exit after its pipe closes before it is killed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The binary names to search for when `CHROMIUM` is not set. The headless shell is the same engine
/// without the windowing code, and opens pages several times faster.
const BINARY_NAMES: [&str; 4] =
    ["chromium-headless-shell", "chromium", "chromium-browser", "google-chrome"];

/// Runs the browser with a temporary profile. The browser reads commands from file descriptor 3 and
/// writes to descriptor 4. Its log is printed only if it fails.
const LAUNCH_SCRIPT: &str = r#"
    profile=$(mktemp -d "${TMPDIR:-/tmp}/callboard-browser-XXXXXX") || exit
    "$0" "$@" --user-data-dir="$profile" 3<&0 4>&1 </dev/null >"$profile/log" 2>&1 || cat "$profile/log" >&2
    rm -rf "$profile" 2>/dev/null || { sleep 1; rm -rf "$profile"; }
"#;

const FLAGS: [&str; 17] = [
    "--headless",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--mute-audio",
    "--window-size=1280,900",
    // Connect only to the test servers.
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-quic",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
    // Treat the pages of concurrent tests as if they were all in the foreground.
    "--disable-backgrounding-occluded-windows",
    "--disable-renderer-backgrounding",
    "--disable-background-timer-throttling",
    "--disable-features=Translate,MediaRouter,OptimizationHints",
];

/// A running browser process, which is terminated on drop.
#[derive(Debug)]
pub struct Browser {
    process: Process,
    /// `None` once the pipe is closed.
    commands: Mutex<Option<ChildStdin>>,
    next_id: AtomicU64,
    shared: Arc<Shared>,
}

/// State shared between the tests and the thread that reads from the browser.
#[derive(Debug, Default)]
struct Shared {
    /// The response channels of pending commands, by command ID.
    waiting: Mutex<BTreeMap<u64, Sender<Value>>>,
    /// The problems of each page, by session ID.
    problems: Mutex<BTreeMap<String, Arc<Problems>>>,
}

/// A browser command failed, for example because the element or page no longer exists.
#[derive(Clone, Debug)]
pub struct CommandError(pub String);

impl Browser {
    /// Returns the shared browser, starting it on first use.
    pub fn shared() -> &'static Browser {
        static SHARED: OnceLock<Browser> = OnceLock::new();
        SHARED.get_or_init(|| Browser::start(&find_binary()))
    }

    pub fn start(binary: &Path) -> Browser {
        let mut command = Command::new("sh");
        command.args(["-c", LAUNCH_SCRIPT]).arg(binary).args(FLAGS);
        if geteuid().is_root() {
            command.arg("--no-sandbox"); // required when running as root
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut process = Process::spawn(&mut command);
        let (input, output) = process.take_pipes();
        let (commands, shared) = (Mutex::new(Some(input)), Arc::<Shared>::default());
        let received = shared.clone();
        thread::spawn(move || received.read(output));
        let browser = Browser { process, commands, next_id: AtomicU64::new(1), shared };
        browser.send("", "Browser.getVersion", json!({})).expect("the browser starts");
        browser
    }

    /// Opens a page in a new browser context, which shares no cookies or storage with other pages.
    pub fn open(&self, url: &str) -> Page<'_> {
        Page::open(self, url)
    }

    /// Sends a command to a page, or to the browser if `session` is empty, and returns its result.
    pub fn send(&self, session: &str, method: &str, params: Value) -> Result<Value, CommandError> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let mut message = json!({ "id": id, "method": method, "params": params });
        if !session.is_empty() {
            message["sessionId"] = session.into();
        }
        let (sender, response) = mpsc::channel();
        self.shared.waiting.lock().unwrap().insert(id, sender);
        let mut bytes = message.to_string().into_bytes();
        bytes.push(0);
        let written = match &mut *self.commands.lock().unwrap() {
            Some(commands) => commands.write_all(&bytes),
            None => Err(io::ErrorKind::BrokenPipe.into()),
        };
        let received = match written {
            Ok(()) => response.recv_timeout(COMMAND_TIMEOUT).map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        match received {
            Ok(mut response) => match response.get("error") {
                Some(error) => Err(CommandError(format!("{method}: {error}"))),
                None => Ok(response["result"].take()),
            },
            Err(error) => {
                let text = format!("the browser did not respond to {method}: {error}");
                assert!(thread::panicking(), "{text}"); // a second panic would abort all tests
                Err(CommandError(text))
            }
        }
    }

    /// Starts collecting the problems of a page.
    pub fn collect_problems(&self, session: &str) -> Arc<Problems> {
        let problems = Arc::<Problems>::default();
        self.shared.problems.lock().unwrap().insert(session.to_owned(), problems.clone());
        problems
    }

    /// Returns the process group ID.
    pub fn process_group(&self) -> Pid {
        Pid::from_raw(self.process.pid() as i32).unwrap()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        *self.commands.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = None;
        poll(EXIT_TIMEOUT, || self.process.exited());
    }
}

impl Shared {
    /// Reads NUL-terminated messages until the browser exits.
    fn read(&self, output: ChildStdout) {
        for message in BufReader::new(output).split(0) {
            let Ok(message) = message else { break };
            let message: Value = serde_json::from_slice(&message).expect("the browser sends JSON");
            if let Some(id) = message["id"].as_u64() {
                if let Some(sender) = self.waiting.lock().unwrap().remove(&id) {
                    _ = sender.send(message); // fails if the test has timed out
                }
            } else if let Some(session) = message["sessionId"].as_str()
                && let Some(problems) = self.problems.lock().unwrap().get(session)
            {
                problems.add_from_event(&message);
            }
        }
        self.waiting.lock().unwrap().clear(); // makes pending commands fail immediately
    }
}

/// Returns the browser binary that `CHROMIUM` names, or else the first one in `PATH`.
pub fn find_binary() -> PathBuf {
    require_from("CHROMIUM", &BINARY_NAMES)
}
