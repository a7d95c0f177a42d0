//! The application's own connection strings and environment, given to the relay.

use url::Url;

use crate::harness::{Output, Pooler, Proc};
use crate::world::{DEADLINE, OUTBOXD, World};

/// Runs a command with this variable added to the world's URLs, or in place of one.
fn with(world: &World, variable: (&str, &str), command: &[&str], code: i32) -> Output {
    let environment = [("DATABASE_URL", &*world.database.url), ("AMQP_URL", &world.amqp_url), variable];
    let output = Proc::run(OUTBOXD, command, &environment, DEADLINE);
    assert_eq!(output.code, Some(code), "{variable:?}: {output:?}");
    output
}

fn publishes_with(world: &mut World, variables: &[(&str, &str)]) {
    let queue = world.queue();
    for variable in variables {
        world.insert(&queue, "{}");
        with(world, *variable, &["once"], 0);
        assert_eq!(world.arrivals(&queue).len(), 1, "{variable:?}");
    }
}

#[test]
fn connection_strings_in_the_formats_of_common_frameworks_are_accepted() {
    let mut world = World::new();
    let (url, name) = (Url::parse(&world.database.url).unwrap(), world.database.name.clone());
    let (host, port) = (url.host_str().unwrap(), url.port().unwrap_or(5432));
    let (user, word) = (url.username(), url.password().unwrap_or("unused"));
    let databases = [
        format!("{url}?schema=public&connection_limit=5&pgbouncer=true"),
        format!("{url}?serverVersion=15&charset=utf8&gssencmode=disable"),
        url.as_str().replace("://", "+psycopg://"),
        format!("jdbc:postgresql://{host}:{port}/{name}?user={user}&password={word}&ApplicationName=a"),
        format!("Server={host}:{port}; Database={name}; User Id={user}; Password=\"{word}\"; Pooling=true;"),
        format!("pgsql:host={host};port={port};dbname={name};user={user};password={word}"),
    ];
    publishes_with(&mut world, &databases.each_ref().map(|it| ("DATABASE_URL", &**it)));
    let brokers = [
        format!("{}?connection_timeout=10000&channel_max=10&frameMax=8192", world.amqp_url),
        format!("py{}", world.amqp_url.replace("%2F", "/").replace("%2f", "/")),
    ];
    publishes_with(&mut world, &brokers.each_ref().map(|it| ("AMQP_URL", &**it)));
}

#[test]
fn kubernetes_service_variables_and_upper_case_values_are_accepted() {
    let mut world = World::new();
    let variables = [
        ("OUTBOXD_SERVICE_HOST", "127.0.0.1"),
        ("OUTBOXD_SHOP_SERVICE_PORT_HTTP", "9790"),
        ("OUTBOXD_METRICS_PORT", "tcp://127.0.0.1:9790"),
        ("OUTBOXD_PORT_9790_TCP_PROTO", "tcp"),
        ("OUTBOXD_ON_DEAD", "SKIP"),
        ("OUTBOXD_LISTEN", "False"),
    ];
    world.insert(&world.queue(), "{}");
    let output = Proc::run(OUTBOXD, &["once"], &[&world.env()[..], &variables].concat(), DEADLINE);
    assert_eq!((output.code, world.published()), (Some(0), 1), "{output:?}");
    with(&world, ("OUTBOXD_METRICS_PORT", "9790"), &["once"], 78);
}

#[test]
fn the_schema_parameter_of_a_url_is_applied_or_rejected_but_never_ignored() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert(&queue, "{}");
    world.sql(r#"create schema "My Shop""#);
    for parameter in ["schema=My%20Shop", "currentSchema=%22My%20Shop%22,public"] {
        let url = format!("{}?{parameter}", world.database.url);
        for command in [&["init"][..], &["enqueue", &queue], &["once", "--min-age", "0s"]] {
            with(&world, ("DATABASE_URL", &url), command, 0);
        }
        assert_eq!((world.arrivals(&queue).len(), world.count("WAITING")), (1, 1), "{parameter}");
    }
    let port = Url::parse(&world.database.url).unwrap().port().unwrap();
    for config in [&[][..], &["ignore_startup_parameters = options"]] {
        let pooler = Pooler::to(port, config);
        let url = |schema| format!("{}?schema={schema}", pooler.url(&world.database.name));
        with(&world, ("DATABASE_URL", &url("public")), &["list"], 0);
        let refused = with(&world, ("DATABASE_URL", &url("My%20Shop")), &["list"], 78);
        assert!(refused.stderr.contains("--table SCHEMA.TABLE"), "{refused:?}");
    }
}

#[test]
fn a_password_behind_a_wrong_separator_is_refused_and_not_printed() {
    let world = World::new();
    let (database, broker) = (&world.database.url, &world.amqp_url);
    let (config, audit) = (&["config"][..], &["audit", "--consumer", "c"][..]);
    for (variable, value, command) in [
        ("DATABASE_URL", format!("{database};password=hunter2"), &["once"][..]),
        ("DATABASE_URL", format!("{database}?user=app;Pwd=hunter2"), &["check"]),
        ("OUTBOXD_LISTEN_URL", "host=/nowhere,password=hunter2".into(), config),
        ("INBOX_URL", format!("{database}&password=hunter2"), audit),
        ("AMQP_URL", format!("{broker};password=hunter2"), config),
        ("OUTBOXD_EXCHANGE", "Host=db;Password=hunter2".into(), config),
    ] {
        let output = with(&world, (variable, &value), command, 78);
        assert!(!format!("{output:?}").contains("hunter2"), "{output:?}");
    }
}
