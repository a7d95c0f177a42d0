//! Known defects, put into a copy of the sources. The relay itself has no trace of them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The variable that names the defect which the copy is to have.
pub const VARIABLE: &str = "CHAOS_DEFECT";

/// A file under `src`, a text that it holds once, and the code to put in front of that text.
const PATCHES: &[(&str, &str, &str)] = &[
    (
        "lib.rs",
        "mod clock;",
        r#"fn defect(name: &str) -> bool { std::env::var("CHAOS_DEFECT").is_ok_and(|it| it == name) }
        static UNSETTLED: std::sync::Mutex<Vec<(u64, Vec<(i64, policy::Settlement)>)>> = std::sync::Mutex::new(Vec::new());"#,
    ),
    (
        "publisher/worker.rs",
        "Confirm::Nack(nack) =>",
        r#"Confirm::Nack(it) if crate::defect("nack-is-ack") => self.ledger.ack(it.delivery_tag, it.multiple),"#,
    ),
    ("publisher/worker.rs", "returns::mark(", r#"if crate::defect("returns-ignored") { continue; }"#),
    (
        "publisher/worker.rs",
        "published?;",
        r#"if crate::defect("settle-before-confirm") {
            self.confirm(Confirm::Ack(amiquip::ConfirmPayload { delivery_tag: 0, multiple: true }));
        }"#,
    ),
    (
        "policy/mod.rs",
        "match outcome {",
        r#"let outcome = match outcome {
            Outcome::Unknown { why, .. } if crate::defect("outage-counted") => {
                Outcome::Refused(why.reason(), why.text())
            }
            _ => outcome,
        };"#,
    ),
    (
        "publisher/mod.rs",
        "let is_suspect = policy::is_suspect(event);",
        r#"if crate::defect("resends-alone") && last_error::unconfirmed_in_a_row(event.last_error.as_deref()) > 0 {
            return Self { isolated: true, ..Self::new(JobId { claim, row: event.id }, message) };
        }"#,
    ),
    (
        "outbox/claim/order.rs",
        "let locked: HashSet<i64>",
        r#"if crate::defect("hold-back-off") {
            return Sendable { ids: rows.iter().map(|row| row.id).collect(), ..Sendable::default() };
        }"#,
    ),
    (
        "publisher/amiquip/socket.rs",
        "let _ = SockRef::from(&self.stream).set_linger(",
        r#"if crate::defect("kill-switch-off") { return; }"#,
    ),
    (
        "audit/mod.rs",
        "let handled = inbox.handled(",
        r#"if crate::defect("audit-skips-a-row") { rows.pop(); }"#,
    ),
    (
        "relay/drain.rs",
        "drain.receive_outcomes();",
        r#"if crate::defect("claim-blocks-settle") && drain.is_claiming() { drain.receive_claim(stop); continue; }"#,
    ),
    (
        "outbox/settle/mod.rs",
        "tally += self.write_others(",
        r#"if crate::defect("deletes-unconfirmed") {
            let unconfirmed = settlements.iter().filter(|it| matches!(it.1, Settlement::Unconfirmed { .. }));
            self.update(self.confirming(), values![ids = Vec::from_iter(unconfirmed.map(|it| it.0))])?;
        }"#,
    ),
    (
        "relay/destinations/mod.rs",
        "if row.unreadable.is_some() {",
        r#"if crate::defect("never-pauses") { return Admission::Send; }"#,
    ),
    (
        "relay/destinations/state.rs",
        "self.probe.iter_mut().for_each(",
        r#"if crate::defect("blames-slow-confirms") { self.state = State::Silent; }"#,
    ),
    (
        "relay/destinations/state.rs",
        "let was_cut_short =",
        r#"if crate::defect("blames-slow-confirms") && self.state == State::Silent { return self.probe.take(); }"#,
    ),
    (
        "publisher/dispatcher.rs",
        "self.probes.get(&id) == Some(&false)",
        r#"if crate::defect("stays-on-mute-node") { return false; }"#,
    ),
    (
        "relay/walk/keys.rs",
        "add(&mut self.heads_to_claim, std::mem::take(",
        r#"if crate::defect("no-takeover") { self.missed.clear(); }"#,
    ),
    // The rest is `refusals-without-claim`: the settlements of a lost claim are written on another session.
    (
        "relay/drain.rs",
        "claim.rows.remember_outcomes(",
        "crate::UNSETTLED.lock().unwrap().push((claim.number, claim.settlements.clone()));",
    ),
    (
        "relay/drain.rs",
        "let rows = &claim.rows;",
        r#"crate::UNSETTLED.lock().unwrap().retain(|(number, settlements)| {
            if *number == claim.number && result.is_err() && crate::defect("refusals-without-claim") {
                self.table.write_unclaimed(settlements);
            }
            *number != claim.number
        });"#,
    ),
    (
        "outbox/store.rs",
        "type Settling;",
        "fn write_unclaimed(&mut self, settlements: &[(i64, Settlement)]);",
    ),
    (
        "outbox/claimer.rs",
        "type Settling = Settling;",
        "fn write_unclaimed(&mut self, settlements: &[(i64, Settlement)]) { self.outbox.unclaimed(settlements) }",
    ),
    (
        "outbox/settle/mod.rs",
        "impl Settle<'_> {",
        "impl super::Outbox {
            pub(crate) fn unclaimed(&mut self, settlements: &[(i64, Settlement)]) {
                let _ = self.with_session(|pooled| {
                    let (settlements, statements) = (settlements.to_vec(), Arc::clone(&pooled.statements));
                    pooled.session.call(WHAT, move |client| {
                        let mut settle = Settle { client, statements: &statements, began: Instant::now() };
                        settle.write(&settlements, &mut Prepared::default()).map_err(settle_error)
                    })
                });
            }
        }",
    ),
];

/// The changed files. Panics if a patch no longer fits.
pub fn patched() -> BTreeMap<&'static str, String> {
    let mut files = BTreeMap::new();
    for (file, place, code) in PATCHES {
        let read = || fs::read_to_string(Path::new(ROOT).join("src").join(file)).unwrap();
        let text: &mut String = files.entry(*file).or_insert_with(read);
        assert_eq!(text.matches(place).count(), 1, "src/{file} must hold `{place}` once: adapt {}", file!());
        *text = text.replace(place, &format!("{code}\n{place}"));
    }
    files
}

/// The copy's binary. It has another name, so that nobody takes it for the relay.
pub fn binary() -> PathBuf {
    Path::new(env!("CARGO_BIN_EXE_outboxd"))
        .parent()
        .unwrap()
        .with_file_name("debug")
        .join("examples/defective-relay")
}

pub fn build() {
    let copy = Path::new(env!("CARGO_TARGET_TMPDIR")).join("defective-relay");
    let _ = fs::remove_dir_all(&copy);
    fs::create_dir_all(&copy).unwrap();
    let run = |command: &mut Command| assert!(command.status().unwrap().success(), "{command:?}");
    run(Command::new("cp").current_dir(ROOT).args(["-r", "src", "sql", "build.rs", "Cargo.lock"]).arg(&copy));
    for (file, text) in patched() {
        fs::write(copy.join("src").join(file), text).unwrap();
    }
    // Under the relay's own version, cargo would take the copy's library for the relay's.
    let manifest = fs::read_to_string(Path::new(ROOT).join("Cargo.toml")).unwrap();
    let manifest = manifest.replacen(env!("CARGO_PKG_VERSION"), "0.0.0-defective", 1);
    let (package, _targets) = manifest.split_once("\n[[").unwrap();
    // An example's dependencies have the same features as the tests', so none of them is built again.
    fs::rename(copy.join("src/main.rs"), copy.join("src/defective.rs")).unwrap();
    let own = "[[example]]\nname = \"defective-relay\"\npath = \"src/defective.rs\"\n[workspace]\n";
    fs::write(copy.join("Cargo.toml"), format!("{package}\n{own}")).unwrap();
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(&copy).args(["build", "--offline", "--example", "defective-relay", "--target-dir"]);
    run(cargo.arg(binary().ancestors().nth(3).unwrap()));
}
