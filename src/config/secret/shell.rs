//! Runs a shell command with a deadline and a limit on its output. A command that exceeds either is killed together
//! with its child processes.

use std::io::{self, ErrorKind, Read};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::Instant;

use socket2::SockRef;

use super::POLL_INTERVAL;

pub(super) const SHELL: &str = "/bin/sh";

/// The maximum number of bytes that a command may write to standard output, and again to standard error.
pub(super) const OUTPUT_MAX: usize = 1024 * 1024;

/// The script of a watcher process, which leads the command's process group and kills the group when its standard input
/// closes. The command therefore also ends if outboxd is killed.
///
/// The watcher ignores SIGTTIN and SIGTTOU, because a command that reads from the terminal stops its whole group.
const WATCHER: &str = "trap '' TTIN TTOU; read -r line; kill -s KILL 0";

pub(super) struct CommandOutput {
    pub(super) end: CommandEnd,
    pub(super) stdout: Vec<u8>,
    pub(super) stderr: Vec<u8>,
}

pub(super) enum CommandEnd {
    Exited(ExitStatus),
    TimedOut,
    TooMuchOutput,
}

/// Runs the script with `/bin/sh` until it exits, prints too much, or reaches the deadline.
pub(super) fn run(script: &str, deadline: Instant) -> io::Result<CommandOutput> {
    let mut watcher = shell(WATCHER, 0, Stdio::null).stdin(Stdio::piped()).spawn()?;
    let output = i32::try_from(watcher.id()).map_err(io::Error::other).and_then(|group| {
        let mut child = shell(script, group, Stdio::piped).stdin(Stdio::null()).spawn()?;
        let output = collect(&mut child, deadline);
        // Kill the command directly too, because it may have left the watcher's process group. This does nothing if the
        // command has exited.
        let _ = child.kill();
        reap(child);
        output
    });

    // After a success, kill only the watcher, so that a background agent that the command started keeps running.
    if matches!(&output, Ok(CommandOutput { end: CommandEnd::Exited(status), .. }) if status.success()) {
        let _ = watcher.kill();
    }
    drop(watcher.stdin.take());
    reap(watcher);
    output
}

fn shell(script: &str, group: i32, output: fn() -> Stdio) -> Command {
    let mut command = Command::new(SHELL);
    command.args(["-c", script]).process_group(group).stdout(output()).stderr(output());
    command
}

/// Collects the command's output until the command exits. It does not wait for the pipes to close, because a child of
/// the command may keep them open.
fn collect(child: &mut Child, deadline: Instant) -> io::Result<CommandOutput> {
    let mut stdout = Vec::new();
    let mut stderr = Vec::new();
    let end = loop {
        let status = child.try_wait()?;
        read_available(child.stdout.as_mut(), &mut stdout)?;
        read_available(child.stderr.as_mut(), &mut stderr)?;
        if stdout.len().max(stderr.len()) > OUTPUT_MAX {
            break CommandEnd::TooMuchOutput;
        }
        match status {
            Some(status) => break CommandEnd::Exited(status),
            None if Instant::now() >= deadline => break CommandEnd::TimedOut,
            None => thread::sleep(POLL_INTERVAL),
        }
    };
    Ok(CommandOutput { end, stdout, stderr })
}

fn read_available(pipe: Option<impl Read + AsFd>, bytes: &mut Vec<u8>) -> io::Result<()> {
    let Some(pipe) = pipe else { return Ok(()) };
    // `set_nonblocking` calls `fcntl`, which works on a pipe as well as on a socket.
    SockRef::from(&pipe).set_nonblocking(true)?;
    let room = (OUTPUT_MAX + 1).saturating_sub(bytes.len());
    match pipe.take(room as u64).read_to_end(bytes) {
        Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
        _ => Ok(()),
    }
}

/// Reaps the process so that no zombie remains. The wait runs on another thread, because even a killed process can hang
/// in the kernel.
fn reap(mut child: Child) {
    if matches!(child.try_wait(), Ok(None)) {
        let _ = thread::Builder::new().name("outboxd-secret".into()).spawn(move || child.wait());
    }
}
