//! Runs a shell command with a deadline and bounded output. One that is given up is killed with its children.

use std::io::{self, ErrorKind, Read};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::Instant;

use socket2::SockRef;

use super::POLL_INTERVAL;

pub(super) const SHELL: &str = "/bin/sh";

/// Most bytes of standard output, and of standard error.
pub(super) const OUTPUT_MAX: usize = 1024 * 1024;

/// Leads the command's process group, and kills it when its input closes. So the command also ends when we are killed.
/// A command that reads from the terminal stops its group, but must not stop the watcher.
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

pub(super) fn run(script: &str, deadline: Instant) -> io::Result<CommandOutput> {
    let mut watcher = shell(WATCHER, 0, Stdio::null).stdin(Stdio::piped()).spawn()?;
    let output = i32::try_from(watcher.id()).map_err(io::Error::other).and_then(|group| {
        let mut child = shell(script, group, Stdio::piped).stdin(Stdio::null()).spawn()?;
        let output = collect(&mut child, deadline);
        // It may have left the group. This does nothing if it has ended.
        let _ = child.kill();
        reap(child);
        output
    });
    // After a success, an agent that the command has started may stay.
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

/// Waits for the command, not for the end of its pipes: a child of it may keep them open.
fn collect(child: &mut Child, deadline: Instant) -> io::Result<CommandOutput> {
    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    let end = loop {
        let status = child.try_wait()?;
        read_available(child.stdout.as_mut(), &mut stdout)?;
        read_available(child.stderr.as_mut(), &mut stderr)?;
        match status {
            _ if stdout.len().max(stderr.len()) > OUTPUT_MAX => break CommandEnd::TooMuchOutput,
            Some(status) => break CommandEnd::Exited(status),
            None if Instant::now() >= deadline => break CommandEnd::TimedOut,
            None => thread::sleep(POLL_INTERVAL),
        }
    };
    Ok(CommandOutput { end, stdout, stderr })
}

fn read_available(pipe: Option<impl Read + AsFd>, bytes: &mut Vec<u8>) -> io::Result<()> {
    let Some(pipe) = pipe else { return Ok(()) };
    // This is `fcntl`, which works on any descriptor.
    SockRef::from(&pipe).set_nonblocking(true)?;
    match pipe.take((OUTPUT_MAX + 1).saturating_sub(bytes.len()) as u64).read_to_end(bytes) {
        Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
        _ => Ok(()),
    }
}

/// Leaves no zombie, and does not wait: even a killed process can hang in the kernel.
fn reap(mut child: Child) {
    if matches!(child.try_wait(), Ok(None)) {
        let _ = thread::Builder::new().name("outboxd-secret".into()).spawn(move || child.wait());
    }
}
