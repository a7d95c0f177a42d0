//! The binary, used as an operator does: commands that end, and the relay with its log.

use std::env;
use std::path::PathBuf;
use std::time::Duration;

use crate::harness::{Proc, wait_until};
use crate::screen::{command, command_columns, laid_out, output};

/// Generous: a deadline that passes is a failure, however slow the machine is.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

/// The story explains the warnings and errors with these messages in the relay's log. Any other one fails the demo.
const PLANNED: [&str; 4] = ["event refused", "events refused", "event is DEAD", "event EXPIRED"];

/// The binary and the environment that it gets.
pub(crate) struct Outboxd {
    pub(crate) binary: PathBuf,
    pub(crate) environment: [(&'static str, String); 2],
}

/// The relay as a process, whose log is shown as it comes.
pub(crate) struct Relay {
    process: Proc,
    /// How many bytes of the log were shown.
    shown: usize,
}

impl Outboxd {
    /// The binary of the same build: `target/debug/outboxd` for `target/debug/examples/demo`.
    pub(crate) fn find() -> Option<PathBuf> {
        let demo = env::current_exe().ok()?;
        let binary = demo.parent()?.parent()?.join("outboxd");
        binary.is_file().then_some(binary)
    }

    /// Runs a command on a terminal, as a person would. The command must succeed without a warning.
    pub(crate) fn run(&self, line: &str) {
        let done = self.spawn(line, Some(command_columns())).wait(DEADLINE);
        laid_out(&done.stdout);
        assert_eq!(done.code, Some(0), "outboxd {line}");
        let has_warned = ["warn", "level=error", "outboxd:"].iter().any(|word| done.stdout.contains(word));
        assert!(!has_warned, "outboxd {line} has warned");
    }

    /// Starts the relay.
    pub(crate) fn start(&self, line: &str) -> Relay {
        let process = self.spawn(line, None);
        Relay { process, shown: 0 }
    }

    /// Starts a command on a terminal of these `columns`, or else on pipes.
    fn spawn(&self, line: &str, columns: Option<u16>) -> Proc {
        command(&format!("outboxd {line}"));
        // A shell would take the quotes away.
        let line = line.replace('\'', "");
        let arguments: Vec<_> = line.split(' ').collect();
        let colours = ["NO_COLOR", "CLICOLOR"].map(|name| (name, env::var(name).unwrap_or_default()));
        let mut environment = Vec::from_iter(colours.iter().map(|(name, value)| (*name, value.as_str())));
        environment.extend(self.environment.iter().map(|(name, value)| (*name, value.as_str())));
        match columns {
            Some(columns) => Proc::spawn_on_terminal(columns, &self.binary, &arguments, &environment),
            None => Proc::spawn(&self.binary, &arguments, &environment),
        }
    }
}

impl Relay {
    /// Shows the log until a new line contains `text`.
    pub(crate) fn show_until(&mut self, text: &str) {
        wait_until(&format!("the relay's log says {text:?}"), DEADLINE, || {
            let running = self.process.is_running();
            assert!(running, "the relay must not end by itself:\n{}", self.process);
            let (_, log) = self.process.output();
            let end = log.rfind('\n').map_or(0, |newline| newline + 1);
            let new = &log[self.shown..end];
            self.shown = end;
            output(new);
            new.contains(text).then_some(())
        });
    }

    /// Ends the relay as a service manager does, and shows the rest of its log.
    pub(crate) fn end(mut self) {
        command(&format!("kill -TERM {}", self.process.id()));
        self.process.signal("TERM");
        let done = self.process.wait(DEADLINE);
        output(&done.stderr[self.shown..]);
        let last = done.stderr.lines().last().unwrap_or_default();
        assert!(last.contains("msg=stopped "), "the relay says goodbye");
        assert_eq!(done.code, Some(0), "the relay's exit code");
        for line in done.stderr.lines() {
            let is_warning = line.contains("level=warn") || line.contains("level=error");
            let is_planned = PLANNED.iter().any(|message| line.contains(&format!("msg=\"{message}\"")));
            assert!(!is_warning || is_planned, "the relay has warned: {line}");
        }
        output("exit code 0");
    }
}
