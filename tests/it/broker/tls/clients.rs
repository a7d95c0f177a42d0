//! A broker that requires client certificates.

use std::fs;

use super::{PASSWORD, assert_published, check_delivery, listeners, showing, trusting, url, world};
use crate::harness::{Certificates, Proc, Rabbit, free_port};
use crate::world::{DEADLINE, OUTBOXD, World, servers_env};

#[test]
fn the_client_certificate_of_the_url_is_presented_to_the_broker() {
    let certificates = Certificates::make();
    let parameters = trusting(certificates.ca()) + &showing(certificates.client());
    // The certificate does no harm on a listener that requires none.
    let ports = [listeners().strict, listeners().tls];
    check_delivery(&ports.map(|port| url("amqps", "localhost", port, &parameters)));
}

#[test]
fn a_missing_or_untrusted_client_certificate_fails_the_connection() {
    let certificates = Certificates::make();
    let ca = trusting(certificates.ca());
    let strict = listeners().strict;
    let mut world = world();
    let id = world.insert("x", "{}");
    let before = world.row(id);
    for client in [String::new(), showing(certificates.stranger())] {
        let url = url("amqps", "localhost", strict, &(ca.clone() + &client));
        let environment = servers_env(&world.database.url, &url);
        let output = Proc::run(OUTBOXD, &["once"], &environment, DEADLINE);
        let last = output.stderr.lines().last().unwrap();
        assert!(last.starts_with("outboxd: connecting to broker localhost:"), "{output:?}");
        // With TLS 1.3 the refusal comes after the handshake, and with a reset that may destroy its reason.
        match output.code {
            Some(78) => assert!(last.contains("check certfile and keyfile in AMQP_URL"), "{last}"),
            code => assert_eq!(code, Some(69), "{output:?}"),
        }
        assert!(!last.contains(PASSWORD), "{last}");
    }
    assert_eq!(world.row(id), before);
}

/// This test starts a broker with a plugin.
mod slow {
    use super::*;

    #[test]
    fn auth_mechanism_external_logs_in_with_the_client_certificate_alone() {
        let (certificates, port) = (Certificates::make(), free_port());
        let mut options = certificates.server().rabbit_options(port);
        let config = [
            "auth_mechanisms.1 = PLAIN",
            "auth_mechanisms.2 = EXTERNAL",
            "ssl_cert_login_from = common_name",
            "ssl_options.verify = verify_peer",
            "ssl_options.fail_if_no_peer_cert = true",
        ];
        options.config.extend(config.map(String::from));
        options.plugins = true;
        let rabbit = Rabbit::start(&options);
        // The plugin is a part of RabbitMQ; without it the broker offers no such login.
        let file = rabbit.folder().join("enabled_plugins");
        fs::write(&file, "[rabbitmq_auth_mechanism_ssl].\n").unwrap();
        rabbit.eval(&format!("rabbit_plugins:ensure(\"{}\").", file.display()));
        // The user's name is the certificate's common name.
        rabbit.add_user("outboxd", "not used");
        rabbit.set_permissions("/", "outboxd", [".*", ".*", ".*"]);
        let mut world = World::with_broker(&rabbit.url());
        let queue = world.queue();
        let id = world.insert(&queue, "{}");
        let url = format!(
            "amqps://localhost:{port}/%2F?{}{}&auth_mechanism=external",
            trusting(certificates.ca()),
            showing(certificates.client())
        );
        let database_url = world.database.url.clone();
        let environment = servers_env(&database_url, &url);
        let output = Proc::run(OUTBOXD, &["once"], &environment, DEADLINE);
        assert_eq!(output.code, Some(0), "{output:?}");
        assert_published(&world.row(id));
        assert_eq!(world.arrivals(&queue).len(), 1);
        // Without permissions the login fails with this user's name, which proves that the relay logged in as that
        // user.
        rabbit.ctl(&["clear_permissions", "outboxd"]);
        let output = Proc::run(OUTBOXD, &["once"], &environment, DEADLINE);
        assert_eq!(output.code, Some(77), "{output:?}");
        assert!(output.stderr.contains("refused for user 'outboxd'"), "{output:?}");
    }
}
