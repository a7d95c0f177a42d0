//! Programs under test: started with a clean environment, watched, and ended with their test.

use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use super::guard::Guard;
use super::root::search_path;
use super::server::signal_process;
use super::terminal;
use super::wait::{poll, wait_until};

/// A running program. It is killed on drop, and when the test process ends.
pub struct Proc {
    process: Child,
    stdout: Capture,
    stderr: Capture,
}

/// The exit status and the output of a program that has ended.
#[derive(Clone, Debug)]
pub struct Output {
    /// The exit code, unless a signal ended the program.
    pub code: Option<i32>,
    /// The number of the signal that ended the program.
    pub signal: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Proc {
    /// Starts a program. It sees PATH, an empty HOME and `environment`, and nothing of ours: a
    /// developer's own settings must not leak into a test.
    pub fn spawn(program: impl AsRef<Path>, arguments: &[&str], environment: &[(&str, &str)]) -> Proc {
        Proc::spawn_onto(Stdio::piped(), program, arguments, environment)
    }

    /// Like `spawn`, but standard error goes to `stderr`, which the test may read itself or leave unread.
    pub fn spawn_onto(
        stderr: Stdio,
        program: impl AsRef<Path>,
        arguments: &[&str],
        environment: &[(&str, &str)],
    ) -> Proc {
        Proc::start(Stdio::piped(), stderr, program.as_ref(), arguments, environment)
    }

    /// Like `spawn`, but both outputs go to one terminal of this width. The test reads them as standard output.
    pub fn spawn_on_terminal(
        columns: u16,
        program: impl AsRef<Path>,
        arguments: &[&str],
        environment: &[(&str, &str)],
    ) -> Proc {
        let (reader, writer) = terminal::open(columns).expect("a terminal can be opened");
        let stderr = writer.try_clone().expect("the terminal can be shared");
        let mut started = Proc::start(writer.into(), stderr.into(), program.as_ref(), arguments, environment);
        started.stdout = Capture::start(Some(reader), is_verbatim(environment));
        started
    }

    fn start(
        stdout: Stdio,
        stderr: Stdio,
        program: &Path,
        arguments: &[&str],
        environment: &[(&str, &str)],
    ) -> Proc {
        let mut command = Command::new(program);
        command
            .env_clear()
            .env("PATH", search_path())
            .env("HOME", "/nonexistent")
            // This keeps the program from reading the settings of a package that is installed on this machine.
            .env("OUTBOXD_CONFIG", "/dev/null")
            .envs(coverage_variable())
            .envs(environment.iter().copied())
            .args(arguments.iter().map(OsStr::new));
        command.stdin(Stdio::null()).stdout(stdout).stderr(stderr);
        static GUARD: OnceLock<Guard> = OnceLock::new();
        GUARD.get_or_init(Guard::for_programs).adopt(&mut command);
        let mut process =
            command.spawn().unwrap_or_else(|error| panic!("cannot start {}: {error}", program.display()));
        let stdout = Capture::start(process.stdout.take(), is_verbatim(environment));
        let stderr = Capture::start(process.stderr.take(), is_verbatim(environment));
        Proc { process, stdout, stderr }
    }

    /// Starts a program and waits until it ends.
    pub fn run(
        program: impl AsRef<Path>,
        arguments: &[&str],
        environment: &[(&str, &str)],
        deadline: Duration,
    ) -> Output {
        Proc::spawn(program, arguments, environment).wait(deadline)
    }

    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// Sends a signal by name, such as `TERM`. A program that has ended gets none.
    pub fn signal(&mut self, name: &str) {
        if self.is_running() {
            signal_process(&self.process, name);
        }
    }

    pub fn is_running(&mut self) -> bool {
        matches!(self.process.try_wait(), Ok(None))
    }

    /// What the program has printed so far: standard output and standard error.
    pub fn output(&self) -> (String, String) {
        (self.stdout.text(), self.stderr.text())
    }

    /// Waits for a line that contains `pattern` on either output, counted from the program's start.
    ///
    /// # Panics
    /// Panics when the program ends without it or the deadline passes.
    pub fn wait_for_line(&mut self, pattern: &str, deadline: Duration) -> String {
        let found = poll(deadline, || {
            // This is checked first, so that the last lines of a program that just ended are not missed.
            let ended = !self.is_running() && self.stdout.ended() && self.stderr.ended();
            let line = [&self.stdout, &self.stderr].into_iter().find_map(|output| output.line_with(pattern));
            match line {
                Some(line) => Some(Ok(line)),
                None => ended.then_some(Err(())),
            }
        });
        match found {
            Some(Ok(line)) => line,
            Some(Err(())) => panic!("the program ended without a line with {pattern:?}:\n{self}"),
            None => panic!("waited {deadline:?} in vain for a line with {pattern:?}; so far:\n{self}"),
        }
    }

    /// Waits until the program ends.
    ///
    /// # Panics
    /// Panics when the deadline passes first; the program is killed then.
    pub fn wait(mut self, deadline: Duration) -> Output {
        let began = Instant::now();
        loop {
            // The clock is read first, so that a test that stood still does not blame a program that has ended.
            let waited = began.elapsed();
            match self.process.try_wait().unwrap_or_else(|error| panic!("cannot wait: {error}")) {
                Some(status) => return self.finish(status),
                None => assert!(waited < deadline, "the program did not end in {deadline:?}:\n{self}"),
            }
            std::thread::sleep((waited / 20).clamp(Duration::from_millis(2), Duration::from_millis(20)));
        }
    }

    /// Kills the program with SIGKILL, and returns its output.
    pub fn kill(mut self) -> Output {
        let _ = self.process.kill();
        let status = self.process.wait().unwrap_or_else(|error| panic!("cannot wait: {error}"));
        self.finish(status)
    }

    fn finish(&self, status: ExitStatus) -> Output {
        let ended = || (self.stdout.ended() && self.stderr.ended()).then_some(());
        wait_until("the end of the program's output", Duration::from_secs(30), ended);
        let (stdout, stderr) = self.output();
        Output { code: status.code(), signal: status.signal(), stdout, stderr }
    }
}

impl std::fmt::Display for Proc {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (stdout, stderr) = self.output();
        write!(formatter, "--- standard output\n{stdout}\n--- standard error\n{stderr}")
    }
}

impl Drop for Proc {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        // A debug build panics at such a bug. A release build only logs it, and may go on as after any other error.
        let bug =
            [&self.stdout, &self.stderr].into_iter().find_map(|output| output.line_with("outboxd has a bug"));
        assert!(bug.is_none() || std::thread::panicking(), "{}", bug.unwrap_or_default());
    }
}

/// A test that names the configuration itself sees the output as it is.
fn is_verbatim(environment: &[(&str, &str)]) -> bool {
    environment.iter().any(|(name, _)| *name == "OUTBOXD_CONFIG")
}

/// Returns outboxd's output as it would be on a machine without the package. Where that is installed, each suggested
/// command repeats the empty configuration that [`Proc`] gives its program.
pub fn as_without_package(output: String) -> String {
    let may_be_installed = Path::new("/etc/outboxd/outboxd.toml").try_exists().unwrap_or(true);
    if may_be_installed { output.replace(" --config /dev/null", "") } else { output }
}

/// The bytes that came out of a pipe so far; a thread reads them, so that the program never blocks.
#[derive(Clone)]
struct Capture(Arc<Mutex<Captured>>);

#[derive(Default)]
struct Captured {
    bytes: Vec<u8>,
    ended: bool,
    /// If this is false, the text is read through [`as_without_package`].
    is_verbatim: bool,
}

impl Capture {
    fn start(pipe: Option<impl Read + Send + 'static>, is_verbatim: bool) -> Capture {
        let capture = Capture(Arc::new(Mutex::new(Captured { is_verbatim, ..Captured::default() })));
        let writer = capture.clone();
        std::thread::spawn(move || {
            let mut buffer = [0; 8192];
            if let Some(mut pipe) = pipe {
                while let Ok(count @ 1..) = pipe.read(&mut buffer) {
                    writer.with(|captured| captured.bytes.extend_from_slice(&buffer[..count]));
                }
            }
            writer.with(|captured| captured.ended = true);
        });
        capture
    }

    fn with<T>(&self, action: impl FnOnce(&mut Captured) -> T) -> T {
        action(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn text(&self) -> String {
        self.with(|captured| {
            let text = String::from_utf8_lossy(&captured.bytes).into_owned();
            if captured.is_verbatim { text } else { as_without_package(text) }
        })
    }

    fn ended(&self) -> bool {
        self.with(|captured| captured.ended)
    }

    /// The first complete line that contains the pattern.
    fn line_with(&self, pattern: &str) -> Option<String> {
        let text = self.text();
        let ended = self.ended();
        let lines = text.split_inclusive('\n').filter(|line| ended || line.ends_with('\n'));
        lines.map(str::trim_end).find(|line| line.contains(pattern)).map(str::to_owned)
    }
}

/// Returns the variable that tells a program where to write its counters, if `make coverage` has set it. A test that
/// clears a program's environment has to pass this on.
pub fn coverage_variable() -> Option<(&'static str, String)> {
    const NAME: &str = "LLVM_PROFILE_FILE";
    Some((NAME, std::env::var(NAME).ok()?))
}
