//! Follows the code blocks of a page as a reader would, and compares what the commands print.
//!
//! The paragraph before a block says where the block goes: into the file whose path it names last, or into `psql` with
//! the login that it names. In a `console` block, a line `...` stands for any output, and words may wrap differently.

use super::machine::Machine;
use crate::harness::without_styles;
use crate::walkthroughs::stable_words;

/// These commands change nothing, so a reader repeats them until the relay and the consumer have caught up.
const LOOKING: [&str; 4] = ["outboxd status", "outboxd alerts", "outboxd audit ", "journalctl "];

const APP_URL: &str = "postgres://app:secret@db/app?sslmode=verify-full&sslrootcert=/etc/ssl/ca.pem";

/// A person with a shell on the shop's machine.
#[derive(Default)]
pub(super) struct Reader {
    /// The lines with which this shell has set and unset its variables.
    variables: String,
    /// If this is true, a command only has to succeed, because its counts differ from the page's.
    pub(super) ignores_output: bool,
}

/// Returns the part of a page from one heading up to another.
#[track_caller]
pub(super) fn between<'a>(page: &'a str, first: &str, end: &str) -> &'a str {
    let (_, rest) = page.split_once(&format!("## {first}")).expect(first);
    rest.split_once(&format!("## {end}")).expect(end).0
}

impl Reader {
    pub(super) fn follow(&mut self, machine: &mut Machine, text: &str) {
        let pieces: Vec<_> = text.split("```").collect();
        assert!(pieces.len() > 1, "there is no code block in:\n{text}");
        for pair in pieces.chunks_exact(2) {
            let paragraph = pair[0].trim_end().rsplit("\n\n").next().unwrap().replace('\n', " ");
            let (language, code) = pair[1].split_once('\n').unwrap();
            match language {
                "console" => self.follow_console(machine, code),
                "sql" => run_sql(machine, &paragraph, code),
                "sh" if code.starts_with("install ") || code.starts_with("echo ") => {
                    self.succeed(machine, code)
                }
                "sh" => code.lines().for_each(|line| self.succeed(machine, line)),
                _ => {
                    let path = paragraph.rsplit('`').find(|code| code.starts_with('/')).expect(&paragraph);
                    machine.write(path, &machine.localised(code));
                }
            }
        }
    }

    fn follow_console(&mut self, machine: &mut Machine, block: &str) {
        for step in format!("\n{block}").split("\n$ ").skip(1) {
            let (command, expected) = step.split_once('\n').unwrap_or((step, ""));
            if self.ignores_output {
                self.succeed(machine, command);
                continue;
            }

            let (_, printed) = self.run(machine, command);
            if !is_match(expected, &printed) {
                let complaint = format!("$ {command}\nexpected:\n{expected}\nprinted:\n{printed}");
                assert!(LOOKING.iter().any(|looking| command.starts_with(looking)), "{complaint}");
                machine.wait_until(&complaint, |machine| is_match(expected, &self.run(machine, command).1));
            }
        }
    }

    fn succeed(&mut self, machine: &mut Machine, command: &str) {
        let (has_succeeded, printed) = self.run(machine, command);
        assert!(has_succeeded, "$ {command}\n{printed}");
    }

    /// Returns whether a command has succeeded, and what remains of its output on the screen.
    pub(super) fn run(&mut self, machine: &mut Machine, command: &str) -> (bool, String) {
        let command = machine.localised(command.trim_start_matches("sudo "));
        let words: Vec<_> = command.split(' ').collect();
        match words[..] {
            // `tests/prerequisites.sh` has installed the packages that this test needs.
            ["apt", "install", ..] => {}
            ["export" | "unset", ..] => self.variables += &format!("{command}\n"),
            ["rabbitmqctl", ref arguments @ ..] => {
                machine.rabbit.ctl(&Vec::from_iter(arguments.iter().map(|word| word.trim_matches('\''))));
            }
            ["rabbitmq-queues", ref arguments @ ..] => {
                return (true, machine.rabbit.tool(words[0], arguments));
            }
            ["systemctl", "start", "rabbitmq-server"] => machine.rabbit.restart(),
            ["systemctl", "restart", unit] => {
                machine.stop(unit);
                machine.start(unit);
            }
            ["systemctl", "start", ref units @ ..] | ["systemctl", "enable", "--now", ref units @ ..] => {
                units.iter().for_each(|unit| machine.start(unit));
            }
            ["systemctl", "stop", ref units @ ..] => units.iter().for_each(|unit| machine.stop(unit)),
            ["journalctl", "-u", unit, "-o", "cat"] => return (true, machine.journal(unit)),
            _ => {
                let output = machine.run(&format!("{}{command}", self.variables));
                return (output.code == Some(0), on_screen(&output.stdout));
            }
        }
        (true, String::new())
    }
}

fn run_sql(machine: &Machine, paragraph: &str, sql: &str) {
    let url = if paragraph.contains("as a superuser in the database `app`") {
        machine.superuser_url("app")
    } else if paragraph.contains("as a superuser") {
        machine.superuser_url("postgres")
    } else {
        assert!(paragraph.contains("as the role `app`"), "the page does not say who runs:\n{sql}");
        machine.localised(APP_URL)
    };
    let output = machine.run(&format!("psql -v ON_ERROR_STOP=1 '{url}' <<'END'\n{sql}END"));
    assert_eq!(output.code, Some(0), "{sql}{}", output.stdout);
}

/// Removes the styles, and the progress line that a slow command draws and erases.
fn on_screen(output: &str) -> String {
    let rows = output.lines().map(|row| row.rsplit('\r').next().unwrap().replace("\x1b[K", ""));
    without_styles(&Vec::from_iter(rows).join("\n"))
}

fn is_match(expected: &str, printed: &str) -> bool {
    fn matches(expected: &[&str], printed: &[&str]) -> bool {
        match expected.iter().position(|word| *word == "...") {
            None => expected == printed,
            Some(gap) => printed.strip_prefix(&expected[..gap]).is_some_and(|rest| {
                (0..=rest.len()).any(|skipped| matches(&expected[gap + 1..], &rest[skipped..]))
            }),
        }
    }
    // An age may have one word or two, so the words that vary are left out.
    let words = |text| Vec::from_iter(stable_words(text).into_iter().filter(|word| !word.is_empty()));
    matches(&words(expected), &words(printed))
}
