//! The broker asks an HTTP service for permissions. A "deny" fails the event, but an outage of the service does not.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Mutex;
use std::thread;

use super::{assert_all, narrow, world};

/// The service denies the requests that contain this text, and answers them with this HTTP status.
static REFUSED: Mutex<(&str, u16)> = Mutex::new(("", 0));

/// Starts the service, which knows only the user `remote`, and has the broker use it.
fn start_backend() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let request: String = lines.take_while(|line| !line.is_empty()).collect();
            let (question, status) = *REFUSED.lock().unwrap();
            let allows = request.contains("username=remote") && !request.contains(question);
            let (status, body) = if allows { (200, "allow") } else { (status, "deny") };
            let head = format!("HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Length: {}", body.len());
            let _ = write!(stream, "{head}\r\n\r\n{body}");
        }
    });
    narrow().eval(&format!(
        r#"{{ok, File}} = application:get_env(rabbit, enabled_plugins_file),
        ok = file:write_file(File, "[rabbitmq_auth_backend_http]."), rabbit_plugins:ensure(File),
        [application:set_env(rabbitmq_auth_backend_http, Key, "http://{address}/" ++ atom_to_list(Key))
            || Key <- [user_path, vhost_path, resource_path, topic_path]],
        application:set_env(rabbitmq_auth_backend_http, http_method, get),
        application:set_env(rabbit, auth_backends, [rabbit_auth_backend_internal, rabbit_auth_backend_http])."#
    ));
}

#[test]
fn an_outage_of_the_auth_backend_does_not_raise_the_fail_count_of_any_event() {
    start_backend();
    let mut world = world();
    world.amqp_url = world.amqp_url.replace("guest:", "remote:");
    // With a name this long, the broker truncates its error text before the part that names the backend.
    let long = "x".repeat(200);
    world.broker.declare_exchange(&long, crate::harness::ExchangeType::Fanout);
    let cases = [
        ("resource_path", 503, "", "WAITING"),
        ("topic_path", 500, "amq.topic", "WAITING"),
        ("vhost_path", 503, "", "WAITING"),
        ("resource_path", 503, &long, "WAITING"),
        ("resource_path", 200, &long, "FAILED"),
        ("name=xxx", 200, &long, "FAILED"),
    ];
    for (question, answer, exchange, status) in cases {
        *REFUSED.lock().unwrap() = (question, answer);
        world.sql("delete from event_outbox");
        world.insert_many("t", 20);
        let is_outage = status == "WAITING";
        let output = world.once(&["--exchange", exchange], if is_outage { 69 } else { 75 });
        assert_eq!(output.stderr.contains("rabbit_auth_backend_http"), is_outage, "{output:?}");
        assert_all(&mut world, "t", status, i32::from(!is_outage), 20);
    }
}
