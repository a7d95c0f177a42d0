//! TLS to the broker works with a private CA and with client certificates, and always verifies the server. Errors are
//! readable, come in time, and contain no secret.

mod clients;
mod slow;

use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;
use std::{fs, thread};

use crate::harness::{
    Behaviour, Broker, Certificates, Hostile, Identity, Output, Proc, Rabbit, free_port, rabbit,
};
use crate::monitoring;
use crate::world::{DEADLINE, OUTBOXD, Row, World, servers_env, temp_path};

const USER: &str = "tls-app";

/// A password that must not appear in any output.
const PASSWORD: &str = "s3cr3t-marker";

/// This deadline is far longer than an `open_timeout` of six seconds.
const IN_TIME: Duration = Duration::from_secs(30);

/// A broker with one plain listener and several TLS listeners, each with its own certificate and client requirements.
struct Listeners {
    rabbit: &'static Rabbit,
    /// This port presents a certificate for `localhost` and 127.0.0.1, and accepts any client.
    tls: u16,
    /// This port presents a certificate for `elsewhere.example`.
    elsewhere: u16,
    /// This port presents an expired certificate.
    expired: u16,
    /// This port accepts only clients with a certificate from the test CA.
    strict: u16,
}

/// Returns the listeners for these tests. They are added to the shared broker, which saves starting another.
fn listeners() -> &'static Listeners {
    static LISTENERS: LazyLock<Listeners> = LazyLock::new(|| {
        let (rabbit, certificates) = (rabbit(), Certificates::make());
        rabbit.add_user(USER, PASSWORD);
        rabbit.set_permissions("/", USER, [".*", ".*", ".*"]);
        let listen = |identity: &Identity, demands: &str| {
            let port = free_port();
            let [ca, certificate, key] =
                [certificates.ca(), &identity.certificate, &identity.key].map(Path::display);
            rabbit.eval(&format!(
                "ok = rabbit_networking:start_ssl_listener({{\"127.0.0.1\", {port}}}, [{{cacertfile, \"{ca}\"}}, \
                 {{certfile, \"{certificate}\"}}, {{keyfile, \"{key}\"}}{demands}], 10)."
            ));
            port
        };
        let verifying = |required| format!(", {{verify, verify_peer}}, {{fail_if_no_peer_cert, {required}}}");
        let tls = listen(certificates.server(), &verifying(false));
        let elsewhere = listen(certificates.wrong_name(), "");
        let expired = listen(certificates.expired(), "");
        let strict = listen(certificates.server(), &verifying(true));
        Listeners { rabbit, tls, elsewhere, expired, strict }
    });
    &LISTENERS
}

/// Returns a URL for `USER` with these parameters.
fn url(scheme: &str, host: &str, port: u16, parameters: &str) -> String {
    format!("{scheme}://{USER}:{PASSWORD}@{host}:{port}/%2F?{parameters}")
}

/// Returns a URL with verified TLS for another user, without a password.
pub fn url_for(user: &str) -> String {
    format!("amqps://{user}@localhost:{}/%2F?{}", listeners().tls, trusting(Certificates::make().ca()))
}

/// Returns the URL parameter that trusts this CA.
fn trusting(ca: &Path) -> String {
    format!("cacertfile={}", ca.display())
}

/// Returns the URL parameters that present this client certificate.
fn showing(identity: &Identity) -> String {
    format!("&certfile={}&keyfile={}", identity.certificate.display(), identity.key.display())
}

/// Returns a world on the TLS broker. The test's own connection does not use TLS.
fn world() -> World {
    let mut world = World::new();
    world.broker = Broker::open(&listeners().rabbit.url());
    world
}

/// Runs `once` with this URL. Expects it to exit in time with this code, and not to print the password.
fn once(database_url: &str, amqp_url: &str, code: i32) -> Output {
    let environment = servers_env(database_url, amqp_url);
    // The timeout is short only where the test may have to wait for it.
    let timeout = if code == 69 { "6s" } else { "20s" };
    let output = Proc::run(OUTBOXD, &["once", "-vv", "--open-timeout", timeout], &environment, IN_TIME);
    let told = format!("{}{}", output.stdout, output.stderr);
    assert!(!told.contains(PASSWORD) && !told.contains("panic"), "{told}");
    assert_eq!(output.code, Some(code), "{output:?}");
    output
}

/// Publishes one event with each URL, and expects it to arrive.
fn check_delivery(amqp_urls: &[String]) {
    let mut world = world();
    let queue = world.queue();
    for amqp_url in amqp_urls {
        let id = world.insert(&queue, "{}");
        once(&world.database.url, amqp_url, 0);
        assert_published(&world.row(id));
        assert_eq!(world.arrivals(&queue), [world.row(id).event_id]);
    }
}

fn assert_published(row: &Row) {
    let found = (row.status.as_str(), row.fail_count, row.published, row.last_error.as_deref());
    assert_eq!(found, ("PUBLISHED", 0, true, None), "{row:?}");
}

/// Expects `once` to fail for each URL with its exit code and words, and to leave the due event unchanged.
fn check_refusals(cases: &[(String, i32, &[&str])]) {
    let mut world = World::new();
    let id = world.insert("x", "{}");
    let before = world.row(id);
    let database_url = world.database.url.as_str();
    thread::scope(|scope| {
        for (url, code, words) in cases {
            scope.spawn(move || {
                let output = once(database_url, url, *code);
                let last = output.stderr.lines().last().unwrap();
                assert!(last.starts_with("outboxd: "), "{output:?}");
                for word in *words {
                    assert!(last.contains(word), "{word:?} is not in: {last}");
                }
            });
        }
    });
    assert_eq!(world.row(id), before);
    assert!(!before.attempted);
}

#[test]
fn events_are_published_to_a_broker_with_a_certificate_from_a_private_ca() {
    let ca = trusting(Certificates::make().ca());
    check_delivery(&[
        url("amqps", "127.0.0.1", listeners().tls, &ca),
        // A certificate for another host is accepted if `server_name_indication` matches.
        url("amqps", "127.0.0.1", listeners().elsewhere, &(ca + "&server_name_indication=elsewhere.example")),
    ]);
}

/// `127.1` is the same address under a name that the certificate does not have.
#[test]
fn each_host_of_a_list_is_verified_under_its_own_name() {
    let (mut world, port) = (world(), listeners().tls);
    world.amqp_url =
        url("amqps", &format!("127.1:{port},localhost"), port, &trusting(Certificates::make().ca()));
    let told = world.outboxd(&["check"]);
    let nodes: Vec<_> = told.stdout.lines().filter(|it| it.contains("broker_node")).collect();
    assert_eq!((told.code, nodes.len()), (Some(0), 2), "{told:?}");
    assert!(nodes[0].contains(" 127.1:") && nodes[0].contains("certificate verify failed"), "{told:?}");
    assert!(nodes[1].contains(" localhost:") && nodes[1].contains("accepts the login"), "{told:?}");
}

#[test]
fn an_untrusted_mismatched_or_expired_certificate_exits_with_78_and_gives_advice() {
    let (listeners, certificates) = (listeners(), Certificates::make());
    let ca = trusting(certificates.ca());
    let check = "check the broker's certificate, and cacertfile in AMQP_URL";
    let case = |port: u16, parameters: &str| url("amqps", "localhost", port, parameters);
    check_refusals(&[
        (case(listeners.tls, &trusting(certificates.other_ca())), 78, &[check, "certificate verify failed"]),
        // The system's CAs do not include the test CA either.
        (case(listeners.tls, ""), 78, &[check, "certificate verify failed"]),
        (case(listeners.elsewhere, &ca), 78, &[check, "ostname mismatch"]),
        (case(listeners.tls, &(ca.clone() + "&server_name_indication=other.example")), 78, &[check]),
        (case(listeners.expired, &ca), 78, &[check, "expired"]),
    ]);
}

#[test]
fn an_untrusted_certificate_is_an_outage_of_the_broker_and_not_of_the_database() {
    let mut world = world();
    world.amqp_url = url("amqps", "localhost", listeners().tls, "");
    let mut relay = world.start(&["--metrics-addr", "127.0.0.1:0"]);
    let addr = monitoring::address(&mut relay);
    relay.wait_for_line("outage began", DEADLINE);
    let reason = monitoring::get(addr, "/readyz").body;
    assert!(reason.starts_with("the broker is not usable"), "{reason}");
}

#[test]
fn an_unusable_certificate_or_key_file_exits_with_78_and_is_named_in_the_error() {
    let certificates = Certificates::make();
    let garbage = temp_path();
    fs::write(&garbage, "not a certificate\n").unwrap();
    let [ca, garbage_path] = [certificates.ca(), &garbage].map(|path| path.to_str().unwrap());
    let case = |parameters: String| url("amqps", "localhost", listeners().tls, &parameters);
    let missing = "/nonexistent/file.pem";
    let client = certificates.client();
    let [certificate, key] = [&client.certificate, &client.key].map(|path| path.to_str().unwrap());
    check_refusals(&[
        (case(format!("cacertfile={missing}")), 78, &["amqp_url: cacertfile", missing, "No such file"]),
        (case(format!("cacertfile={garbage_path}")), 78, &["amqp_url: cacertfile", garbage_path]),
        (case("cacertfile=/".into()), 78, &["amqp_url: cacertfile /", "directory"]),
        (
            case(format!("cacertfile={ca}&certfile={missing}&keyfile={key}")),
            78,
            &["amqp_url: certfile", missing, "No such file"],
        ),
        (
            case(format!("cacertfile={ca}&certfile={certificate}&keyfile={missing}")),
            78,
            &["amqp_url: keyfile", missing, "No such file"],
        ),
        (
            case(format!("cacertfile={ca}&certfile={garbage_path}&keyfile={key}")),
            78,
            &["amqp_url: certfile", garbage_path],
        ),
        (case(format!("cacertfile={ca}&certfile={certificate}")), 78, &["go together"]),
    ]);
}

#[test]
fn a_running_relay_recovers_once_the_ca_file_is_corrected() {
    let certificates = Certificates::make();
    let file = temp_path();
    fs::copy(certificates.other_ca(), &file).unwrap();
    let mut world = world();
    let queue = world.queue();
    let id = world.insert(&queue, "{}");
    let before = world.row(id);
    world.amqp_url = url("amqps", "localhost", listeners().tls, &trusting(&file));
    let mut relay = world.start(&["--interval", "200ms"]);
    let line = relay.wait_for_line("certificate verify failed", DEADLINE);
    assert!(line.contains("level=error "), "{line}");
    assert_eq!(world.row(id), before);
    fs::copy(certificates.ca(), &file).unwrap();
    relay.wait_for_line("claimed=1 published=1", DEADLINE);
    assert_published(&world.row(id));
    assert_eq!(world.arrivals(&queue), [before.event_id]);
    let (_, log) = relay.output();
    assert_eq!(log.matches("level=error ").count(), 1, "told once\n{log}");
    assert!(!log.contains(PASSWORD), "{log}");
}

#[test]
fn every_certificate_in_a_ca_bundle_is_trusted() {
    let certificates = Certificates::make();
    let [ours, other] =
        [certificates.ca(), certificates.other_ca()].map(|it| fs::read_to_string(it).unwrap());
    let files = [temp_path(), temp_path()];
    fs::write(&files[0], format!("{ours}{other}")).unwrap();
    fs::write(&files[1], format!("# old\n{other}\n# new\n{ours}").replace('\n', "\r\n")).unwrap();
    check_delivery(&files.each_ref().map(|file| url("amqps", "localhost", listeners().tls, &trusting(file))));
}
