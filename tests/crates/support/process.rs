//! Child processes that do not outlive their test, and free addresses for them to listen on.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::Duration;

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};
use rustix::process::{Pid, Signal, getpgid, kill_process, kill_process_group};

use crate::{clock::poll, programs};

/// The timeout for a process to start, print or exit. It is generous because the machine may be
/// busy.
pub const WAIT: Duration = Duration::from_secs(30);

/// Number of log lines printed when a test fails.
const LOG_LINES_SHOWN: usize = 60;

/// A child process. Dropping it kills the process, unless it is known to have exited. If the test
/// has failed, it also prints the end of the log.
#[derive(Debug)]
pub struct Process {
    child: Child,
    is_group_leader: bool,
    has_exited: bool,
    is_terminated_on_drop: bool,
    log: Option<PathBuf>,
    lines: Option<Mutex<mpsc::Receiver<String>>>,
}

impl Process {
    /// Starts a command. If it is given a new process group, the whole group is killed with it.
    #[track_caller]
    pub fn spawn(command: &mut Command) -> Process {
        let child = command.spawn().unwrap_or_else(|error| {
            let program = command.get_program().display();
            programs::fail_prerequisite(&format!("cannot start {program}: {error}"))
        });
        let pid = Pid::from_child(&child);
        Process {
            child,
            is_group_leader: getpgid(Some(pid)) == Ok(pid),
            has_exited: false,
            is_terminated_on_drop: false,
            log: None,
            lines: None,
        }
    }

    /// Starts a command without input, and appends both of its outputs to the file `log`.
    pub fn spawn_logged(command: &mut Command, log: impl Into<PathBuf>) -> Process {
        let log = log.into();
        let file = File::options().create(true).append(true).open(&log).unwrap();
        command.stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file);
        let mut process = Process::spawn(command);
        process.log = Some(log);
        process
    }

    /// Starts a command whose standard output is read with [`Process::next_line`]. The lines of
    /// standard error are included if the command pipes it.
    pub fn spawn_piped(command: &mut Command) -> Process {
        let mut process = Process::spawn(command.stdout(Stdio::piped()));
        let (sender, lines) = mpsc::channel();
        if let Some(stderr) = process.child.stderr.take() {
            forward_lines(stderr, sender.clone());
        }
        forward_lines(process.child.stdout.take().unwrap(), sender);
        process.lines = Some(Mutex::new(lines));
        process
    }

    /// Starts `callboard` with these arguments in the working directory `dir`, where it also logs.
    pub fn callboard(dir: &Path, args: &[&str]) -> Process {
        let log = dir.join(format!("log-{}", fs::read_dir(dir).unwrap().count()));
        Process::spawn_logged(programs::callboard_command().args(args).current_dir(dir), log)
    }

    /// Makes dropping send SIGTERM first, so that the process can stop its own children.
    #[must_use]
    pub fn terminate_on_drop(mut self) -> Process {
        self.is_terminated_on_drop = true;
        self
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Takes the pipes to standard input and from standard output.
    pub fn take_pipes(&mut self) -> (ChildStdin, ChildStdout) {
        self.child.stdin.take().zip(self.child.stdout.take()).expect("both are piped")
    }

    /// Writes to standard input, which must be piped.
    pub fn write_input(&mut self, text: &str) {
        self.child.stdin.as_mut().expect("it is piped").write_all(text.as_bytes()).unwrap();
    }

    /// Returns the next line of output, or `None` at its end or after `timeout`.
    pub fn next_line(&self, timeout: Duration) -> Option<String> {
        self.lines.as_ref().expect("it is piped").lock().unwrap().recv_timeout(timeout).ok()
    }

    /// Skips output up to a line that contains `text`, and returns that line.
    #[track_caller]
    pub fn wait_for_line(&self, text: &str) -> String {
        let mut skipped = Vec::new();
        while let Some(line) = self.next_line(WAIT) {
            if line.contains(text) {
                return line.trim_end().to_owned();
            }
            skipped.push(line);
        }
        panic!("no line contains {text:?}: {skipped:#?}")
    }

    /// Returns the contents of the log file.
    pub fn log(&self) -> String {
        let bytes = fs::read(self.log.as_ref().expect("it has a log")).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Waits until `check` passes. Panics if the process exits first, or after `timeout`. `state`
    /// completes the sentence "the process is".
    #[track_caller]
    pub fn wait_until(&mut self, state: &str, timeout: Duration, mut check: impl FnMut() -> bool) {
        match poll(timeout, || self.exited().map(Err).or_else(|| check().then_some(Ok(())))) {
            Some(Ok(())) => {}
            Some(Err(status)) => panic!("the process exited before it was {state}: {status}"),
            None => panic!("the process is not {state} after {timeout:?}"),
        }
    }

    /// Waits until the process accepts connections at `addr`.
    #[track_caller]
    pub fn wait_listening(&mut self, addr: SocketAddr) {
        self.wait_until("listening", WAIT, || TcpStream::connect(addr).is_ok());
    }

    /// Returns the exit status if the process has exited.
    pub fn exited(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap().inspect(|_| self.has_exited = true)
    }

    /// Waits until the process exits and returns its status.
    #[track_caller]
    pub fn wait_exit(&mut self) -> ExitStatus {
        poll(WAIT, || self.exited()).expect("the process exits")
    }

    /// Sends a signal to the process, but not to its group.
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Sends SIGTERM and waits until the process exits.
    #[track_caller]
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait_exit()
    }

    /// Kills the process with SIGKILL and waits until it is gone.
    pub fn kill(&mut self) {
        if self.is_group_leader {
            _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        }
        _ = self.child.kill();
        _ = self.child.wait();
        self.has_exited = true;
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.is_terminated_on_drop && self.exited().is_none() {
            self.signal(Signal::TERM);
            poll(WAIT, || self.exited());
        }
        if !self.has_exited {
            self.kill();
        }
        if let Some(path) = self.log.as_ref().filter(|_| thread::panicking()) {
            let log = self.log();
            let lines: Vec<_> = log.lines().collect();
            let end = lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n");
            eprintln!("--- end of {} ---\n{end}\n---", path.display());
        }
    }
}

fn forward_lines(output: impl Read + Send + 'static, lines: mpsc::Sender<String>) {
    thread::spawn(move || {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            _ = lines.send(line);
        }
    });
}

/// Returns a free loopback address. Each address is returned once among all running test processes,
/// and its port is outside the range from which the system picks ports for outgoing connections, so
/// it is still free when a process that starts later binds it.
pub fn free_addr() -> SocketAddr {
    static RESERVED: Mutex<Vec<PortBlock>> = Mutex::new(Vec::new());
    let mut blocks = RESERVED.lock().unwrap();
    loop {
        let Some(port) = blocks.last_mut().and_then(|block| block.unused.next()) else {
            blocks.push(PortBlock::reserve());
            continue;
        };
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if is_free(addr) {
            return addr;
        }
    }
}

/// Consecutive ports that no other test process uses.
struct PortBlock {
    unused: Range<u16>,
    /// A socket with an abstract name. Like a port, the name is unique in the network namespace,
    /// and is released however the process ends.
    _lock: UnixDatagram,
}

impl PortBlock {
    fn reserve() -> PortBlock {
        // Browsers and Node's `fetch` refuse port 10080, and several lower ones.
        const FIRST_PORT: u16 = 10_100;
        const BLOCK_LEN: u16 = 20;
        const BLOCKS: u32 = 1100;
        // Processes start at different blocks, so that a released port is rarely reused soon.
        let reserved = (std::process::id()..).take(BLOCKS as usize).find_map(|number| {
            let first = FIRST_PORT + (number % BLOCKS) as u16 * BLOCK_LEN;
            let name = format!("callboard-test-ports-{first}");
            let name = unix::SocketAddr::from_abstract_name(name).unwrap();
            let lock = UnixDatagram::bind_addr(&name).ok()?;
            Some(PortBlock { unused: first..first + BLOCK_LEN, _lock: lock })
        });
        reserved.expect("a block of ports is free")
    }
}

/// Returns whether a server could listen at `addr`. The probe itself does not listen: a child that
/// another thread is starting would inherit the socket, and occupy the port until its `exec`.
fn is_free(addr: SocketAddr) -> bool {
    let socket =
        socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None).unwrap();
    sockopt::set_socket_reuseaddr(&socket, true).unwrap();
    bind(&socket, &addr).is_ok()
}
