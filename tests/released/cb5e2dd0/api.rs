//! The parts of the released API that `make semver` does not check, or that a change breaks most easily: every hidden
//! item, and every struct that a program can write out in full. This file only has to compile.
//!
//! If it does not compile, a released program does not either. Change the crate, and not this file. A new field belongs
//! in a private struct, such as `Settings`, `Row` or `RouteEntry`.

#![allow(dead_code, unused_imports, clippy::needless_match)]

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::result::Result as StdResult;
use std::time::{Duration, Instant, SystemTime};

use clap::Command;
use outboxd::{
    Config, Error, NewEvent, Result, Settings, check, config, confirm, error, event, message, outbox, policy,
    problem, publisher, route,
};
use serde_json::{Map, Value};

/// These are second names of items that the functions below use.
mod second_names {
    use outboxd::Config;
    use outboxd::check::{Finding, State, Suggestion};
    use outboxd::inbox::init;
}

/// Stands for a value of the given type.
fn any<T>() -> T {
    unreachable!("nothing in this file runs")
}

fn cli() {
    use outboxd::cli::*;

    let _: Command = command();
    let _: ExitCode = main();
}

fn config() {
    use outboxd::config::*;

    any::<Fallback>();
    let _: Option<Fallback> = Fallback::new(any::<&str>(), any::<Secret>());
    let _: &'static str = Fallback::variable(any::<&Fallback>());
    let _: &'static str = Fallback::keyword(any::<&Fallback>());
    let _: &Secret = Fallback::value(any::<&Fallback>());
    let _: bool = is_ignored_variable(any::<&str>());
    let _: bool = is_libpq_variable(any::<&str>());
    any::<InEffect>();
    let _: String = any::<InEffect>().name;
    let _: Option<String> = any::<InEffect>().value;
    let _: Option<String> = any::<InEffect>().origin;
    let _: Vec<InEffect> = InEffect::settings(any::<&[Given]>());
    let _: Vec<InEffect> = InEffect::route(any::<&GivenRoute>());
    let _: StdResult<(Vec<Given>, Vec<GivenRoute>), Problems> = parse_toml(any::<&str>(), any::<&str>());
    any::<Secret>();
    let _: Secret = Secret::new(any::<String>());
    let _: io::Result<Secret> = Secret::from_file(any::<&Path>());
    let _: Secret = Secret::with_password_command(any::<Secret>(), any::<String>());
    let _: Secret = Secret::with_password_lifetime(any::<Secret>(), any::<Duration>());
    let _: &str = Secret::expose(any::<&Secret>());
    let _: Secret = Secret::named(any::<Secret>(), any::<&str>());
    let _: bool = Secret::has_password_command(any::<&Secret>());
    let _: String = Secret::current(any::<&Secret>());
    let _: io::Result<String> = read_text(any::<&Path>(), any::<u64>());
    let _ = Given { name: any::<String>(), value: any::<String>(), origin: any::<Origin>() };
    let _: Given = Given::read_from(any::<&Given>(), any::<&str>());
    let _ = GivenRoute { entries: any::<Vec<Given>>(), index: any::<usize>(), origin: any::<Origin>() };
    let _ = match any::<Origin>() {
        Origin::Code => Origin::Code,
        Origin::Flag => Origin::Flag,
        Origin::Environment => Origin::Environment,
        Origin::VariableFile => Origin::VariableFile,
        Origin::File { .. } => Origin::File { path: any::<String>(), line: any::<Option<usize>>() },
        Origin::Credential => Origin::Credential,
    };
    let _: &[RouteKey] = ROUTE_KEYS;
    let _ = RouteKey {
        name: any::<&'static str>(),
        default: any::<Option<&'static str>>(),
        form: any::<&'static str>(),
    };
    let _: Vec<&'static Setting> = exposed_flags(any::<&[Given]>());
    let _: Vec<String> = origins(any::<&[Given]>());
    let _: Option<Duration> = parse_duration(any::<&str>());
    let _ = Problems(any::<Vec<Problem>>());
    let _ = Setting {
        name: any::<&'static str>(),
        default: any::<Option<&'static str>>(),
        form: any::<&'static str>(),
        meaning: any::<&'static str>(),
        placeholder: any::<&'static str>(),
        secret: any::<bool>(),
        group: any::<Group>(),
    };
    let _: bool = Setting::is_url(any::<&Setting>());
    let _: Option<&'static Setting> = Setting::password_for(any::<&Setting>());
    let _ = TableName { schema: any::<Option<String>>(), name: any::<String>() };
    let _: StdResult<TableName, Problems> = TableName::from_given(any::<&[Given]>());
    let _ = Config {
        database: any::<Database>(),
        claim: any::<Claim>(),
        broker: any::<Broker>(),
        routing: any::<Routing>(),
        retry: any::<Retry>(),
        interval: any::<Duration>(),
        grace: any::<Duration>(),
        listen: any::<bool>(),
        listen_url: any::<Option<Secret>>(),
        retention: any::<Option<Duration>>(),
        metrics: any::<Metrics>(),
    };
    let _: StdResult<Config, Problems> = Config::new(any::<&str>(), any::<&str>());
    let _: StdResult<Config, Problems> = Config::from_given(any::<&[Given]>(), any::<&[GivenRoute]>());
    let _: Builder = Config::builder(any::<Config>());
    let _: Config = Config::listening(any::<Config>());
    let _ = Database {
        url: any::<Secret>(),
        fallbacks: any::<Vec<Fallback>>(),
        table: any::<TableName>(),
        open_timeout: any::<Duration>(),
        claim_max_idle: any::<Duration>(),
        time_zone: any::<Option<String>>(),
    };
    let _: StdResult<Database, Problems> = Database::from_given(any::<&[Given]>());
    let _ = Claim {
        batch_rows: any::<usize>(),
        batch_bytes: any::<usize>(),
        min_age: any::<Duration>(),
        max_age: any::<Option<Duration>>(),
        max_failures: any::<u32>(),
        payload_max: any::<usize>(),
        on_dead: any::<OnDead>(),
    };
    let _ = Broker {
        url: any::<Secret>(),
        open_timeout: any::<Duration>(),
        publish_timeout: any::<Duration>(),
        workers: any::<usize>(),
        window: any::<usize>(),
        window_bytes: any::<usize>(),
    };
    let _ = Routing {
        routes: any::<Vec<route::Route>>(),
        fallback: any::<route::Destination>(),
        payload_max: any::<usize>(),
    };
    let _ =
        Retry { max_failures: any::<u32>(), backoff_base: any::<Duration>(), backoff_max: any::<Duration>() };
    let _ = Metrics { addr: any::<Option<SocketAddr>>(), file: any::<Option<PathBuf>>() };
    let _ = match any::<LogFormat>() {
        LogFormat::Text => LogFormat::Text,
        LogFormat::Json => LogFormat::Json,
    };
    let _: LogFormat = LogFormat::from_given(any::<&[Given]>());
    let _ = Operator {
        database: any::<Database>(),
        claim: any::<Claim>(),
        routing: any::<Routing>(),
        retention: any::<Option<Duration>>(),
    };
    let _: StdResult<Operator, Problems> = Operator::from_given(any::<&[Given]>(), any::<&[GivenRoute]>());
    let _ = Parts {
        database: any::<Option<Database>>(),
        claim: any::<Option<Claim>>(),
        broker: any::<Option<Broker>>(),
        routing: any::<Option<Routing>>(),
        interval: any::<Option<Duration>>(),
        retention: any::<Option<Duration>>(),
        listen: any::<Option<Option<Secret>>>(),
        is_table_known: any::<bool>(),
    };
    let _: Parts = Parts::from_given(any::<&[Given]>(), any::<&[GivenRoute]>());
    let _: Parts = Parts::half_read(any::<Parts>(), any::<&[Given]>());
}

fn confirm() {
    use outboxd::confirm::*;

    any::<Receipt>();
    let _ = match any::<Verdict>() {
        Verdict::Confirmed(..) => Verdict::Confirmed(any::<Receipt>()),
        Verdict::Returned(..) => Verdict::Returned(any::<String>()),
        Verdict::Nacked => Verdict::Nacked,
    };
    any::<Ledger<u8>>();
    Ledger::sent(any::<&mut Ledger<u8>>(), any::<u8>());
    Ledger::returned(any::<&mut Ledger<u8>>(), any::<fn(&u8) -> bool>(), any::<&str>());
    let _: Vec<(u8, Verdict)> = Ledger::ack(any::<&mut Ledger<u8>>(), any::<u64>(), any::<bool>());
    let _: Vec<(u8, Verdict)> = Ledger::nack(any::<&mut Ledger<u8>>(), any::<u64>(), any::<bool>());
    let _: Vec<u8> = Ledger::abandon(any::<&mut Ledger<u8>>());
    let _: usize = Ledger::len(any::<&Ledger<u8>>());
    let _: bool = Ledger::is_empty(any::<&Ledger<u8>>());
}

fn event() {
    use outboxd::event::*;

    let _ = Event {
        id: any::<i64>(),
        event_id: any::<String>(),
        event_type: any::<String>(),
        ordering_key: any::<Option<String>>(),
        headers: any::<Headers>(),
        exchange: any::<Option<String>>(),
        routing_key: any::<Option<String>>(),
        created_at: any::<Option<u64>>(),
        expires_in: any::<Option<Duration>>(),
        over_max_age: any::<bool>(),
        failed: any::<bool>(),
        fail_count: any::<u32>(),
        last_backoff: any::<Duration>(),
        last_error: any::<Option<String>>(),
    };
    let _ = match any::<Payload>() {
        Payload::Stored(..) => Payload::Stored(any::<Vec<u8>>()),
        Payload::TooLarge(..) => Payload::TooLarge(any::<usize>()),
        Payload::Missing => Payload::Missing,
    };
    let _ = match any::<Outcome>() {
        Outcome::Confirmed(..) => Outcome::Confirmed(any::<confirm::Receipt>()),
        Outcome::Refused(..) => Outcome::Refused(any::<String>()),
        Outcome::Busy(..) => Outcome::Busy(any::<String>()),
        Outcome::Invalid(..) => Outcome::Invalid(any::<String>()),
        Outcome::Unknown(..) => Outcome::Unknown(any::<String>()),
        Outcome::Unsent => Outcome::Unsent,
    };
    let _ = Tally {
        claimed: any::<u64>(),
        published: any::<u64>(),
        failed: any::<u64>(),
        dead: any::<u64>(),
        expired: any::<u64>(),
        unconfirmed: any::<u64>(),
        released: any::<u64>(),
        gone: any::<u64>(),
        unwritten: any::<u64>(),
    };
}

fn message_properties() {
    use outboxd::message::properties::*;

    let _: &str = PRIORITY;
    let _: &str = CORRELATION_ID;
    let _: &str = REPLY_TO;
    let _: &str = CONTENT_ENCODING;
    let _: &str = CONTENT_TYPE;
}

fn message() {
    use outboxd::message::*;

    let _: StdResult<Message, event::Outcome> =
        encode(any::<&event::Event>(), any::<event::Payload>(), any::<&config::Routing>());
    let _: u32 = FRAME_MAX;
    let _: usize = HEADERS_TEXT_MAX;
    let _: usize = EXCHANGE_MAX;
    let _: usize = SHORT_STRING_MAX;
    let _: &str = APP_ID;
    let _: &str = POSSIBLE_DUPLICATE;
    let _ = Message {
        exchange: any::<String>(),
        routing_key: any::<String>(),
        mandatory: any::<bool>(),
        content_type: any::<String>(),
        message_id: any::<String>(),
        event_type: any::<String>(),
        timestamp: any::<Option<u64>>(),
        expiration_ms: any::<Option<u64>>(),
        headers: any::<Map<String, Value>>(),
        body: any::<Vec<u8>>(),
    };
    let _: Message = Message::probe();
}

fn outbox_inbox() {
    use outboxd::outbox::inbox::*;

    let _: Result<()> = init(any::<&config::Database>());
}

fn outbox() {
    use outboxd::outbox::*;

    let _: Option<config::Database> = any::<Audit>().inbox;
    let _ = Backlog {
        due: any::<u64>(),
        young: any::<u64>(),
        backing_off: any::<u64>(),
        scheduled: any::<u64>(),
        held_back: any::<u64>(),
        oldest_due: any::<Option<Duration>>(),
        oldest_refused: any::<Option<Duration>>(),
    };
    let _ = ServerInfo { version: any::<String>(), read_only: any::<bool>() };
    let _ = StatusCount { status: any::<String>(), count: any::<u64>() };
    let _ = Unfinished { waiting: any::<u64>(), failed: any::<u64>(), dead: any::<u64>() };
    let _ = BlockedKey {
        key: any::<String>(),
        id: any::<i64>(),
        event_id: any::<String>(),
        event_type: any::<String>(),
        status: any::<String>(),
        last_error: any::<Option<String>>(),
        due_at: any::<Option<String>>(),
        age: any::<Option<Duration>>(),
        depth: any::<u64>(),
    };
    let _ = BlockedKeys { count: any::<u64>(), more: any::<bool>(), heads: any::<Vec<BlockedKey>>() };
    let _ = Changes {
        matched: any::<u64>(),
        changed: any::<u64>(),
        overdue: any::<u64>(),
        kept: any::<u64>(),
        examples: any::<Vec<Listed>>(),
        stopped_at: any::<Option<i64>>(),
    };
    let _ = Filter {
        events: any::<Vec<Reference>>(),
        event_types: any::<Vec<route::Pattern>>(),
        ordering_key: any::<Option<String>>(),
        statuses: any::<Vec<Status>>(),
        older_than: any::<Option<Duration>>(),
        newer_than: any::<Option<Duration>>(),
        published_since: any::<Option<When>>(),
        published_until: any::<Option<When>>(),
        error: any::<Option<String>>(),
    };
    let _ = List {
        filter: any::<Filter>(),
        limit: any::<u64>(),
        newest: any::<bool>(),
        after: any::<Option<i64>>(),
    };
    let _ = Listed {
        id: any::<i64>(),
        event_id: any::<String>(),
        event_type: any::<String>(),
        ordering_key: any::<Option<String>>(),
        status: any::<String>(),
        fail_count: any::<u64>(),
        created_at: any::<Option<String>>(),
        age: any::<Option<Duration>>(),
        available_at: any::<Option<String>>(),
        last_error: any::<Option<String>>(),
    };
    let _ = Listing { events: any::<Vec<Listed>>(), next_after: any::<Option<i64>>() };
    let _ = Moment { at: any::<String>(), left: any::<Option<Duration>>() };
    let _ = OldSnapshot {
        kind: any::<String>(),
        name: any::<String>(),
        application: any::<Option<String>>(),
        age: any::<Option<Duration>>(),
        transactions: any::<u64>(),
        state: any::<Option<String>>(),
    };
    let _ = Purge {
        filter: any::<Filter>(),
        finished_before: any::<Duration>(),
        limit: any::<Option<u64>>(),
        after: any::<Option<i64>>(),
        dry_run: any::<bool>(),
    };
    let _ = Retry {
        filter: any::<Filter>(),
        deadline: any::<Deadline>(),
        rate: any::<Option<f64>>(),
        limit: any::<Option<u64>>(),
        dry_run: any::<bool>(),
    };
    let _ = Show { event: any::<Reference>(), payload: any::<bool>() };
    let _ = Shown {
        listed: any::<Listed>(),
        last_retried_at: any::<Option<String>>(),
        expired_at: any::<Option<String>>(),
        published_at: any::<Option<String>>(),
        headers: any::<event::Headers>(),
        exchange: any::<Option<String>>(),
        routing_key: any::<Option<String>>(),
        payload_length: any::<Option<u64>>(),
        payload: any::<Option<Vec<u8>>>(),
        standing: any::<Standing>(),
    };
    let _: StdResult<Way, String> = Shown::way(any::<&Shown>(), any::<&config::Routing>());
    let _ = Skip {
        filter: any::<Filter>(),
        head_only: any::<bool>(),
        reason: any::<Option<String>>(),
        limit: any::<Option<u64>>(),
        dry_run: any::<bool>(),
    };
    let _ = Way { exchange: any::<String>(), routing_key: any::<String>(), mandatory: any::<bool>() };
    let _: Result<Initialised> = init(any::<&config::Database>());
    let _: Result<Initialised> = init_notify(any::<&config::Database>());
    let _ = Suggestion { about: any::<&'static str>(), what: any::<String>(), remedy: any::<String>() };
    let _ = Claimed {
        claim: any::<u8>(),
        events: any::<Vec<(event::Event, event::Payload)>>(),
        chains: any::<Vec<Chain>>(),
        withheld: any::<Option<i64>>(),
    };
    let _ = Confirmed {
        row: any::<i64>(),
        receipt: any::<confirm::Receipt>(),
        retried: any::<Option<String>>(),
        since: any::<Instant>(),
    };
    let _ = Look {
        claimed: any::<Option<Claimed<u8>>>(),
        barred: any::<Vec<String>>(),
        unasked: any::<Vec<String>>(),
        left: any::<Vec<(String, Left)>>(),
        more_after: any::<Option<i64>>(),
    };
    let _ = LostClaim { error: any::<Error>(), confirmed: any::<Vec<(i64, confirm::Receipt)>>() };
    let _ = match any::<Scope>() {
        Scope::Walk { .. } => {
            Scope::Walk { after: any::<i64>(), fresh: any::<bool>(), barred: any::<Vec<String>>() }
        }
        Scope::Keys(..) => Scope::Keys(any::<Vec<String>>()),
        Scope::Events(..) => Scope::Events(any::<Vec<String>>()),
    };
    let _: Result<String> = enqueue(any::<&config::Database>(), any::<&NewEvent>());
    let _ = Chain { key: any::<String>(), ids: any::<Vec<i64>>(), more: any::<bool>() };
    let _ = match any::<Left>() {
        Left::NotFound => Left::NotFound,
        Left::Finished(..) => Left::Finished(any::<String>()),
        Left::Later => Left::Later,
        Left::Held(..) => Left::Held(any::<String>()),
        Left::Locked(..) => Left::Locked(any::<Option<String>>()),
    };
    any::<Claim>();
    let _: Result<()> = Claim::give_back(any::<Claim>());
    let _: Result<()> = Claim::touch(any::<&mut Claim>(), any::<Duration>());
    let _ = Grants {
        schema: any::<String>(),
        is_meant: any::<bool>(),
        sees: any::<Sees>(),
        missing: any::<Vec<String>>(),
        missing_to_purge: any::<Option<String>>(),
        bytes: any::<u64>(),
    };
    any::<Inspector>();
    let _: Result<Vec<Suggestion>> = Inspector::suggestions(any::<&mut Inspector>());
    let _: Result<Vec<EventKind>> = Inspector::kinds(any::<&mut Inspector>(), any::<usize>());
    let _: Result<ServerFacts> = Inspector::server(any::<&mut Inspector>());
    let _: Result<()> = Inspector::try_writing(any::<&mut Inspector>());
    let _: Result<(String, String)> = Inspector::zone(any::<&mut Inspector>());
    let _: Result<bool> = Inspector::is_direct(any::<&mut Inspector>());
    let _: Result<Vec<OldSnapshot>> =
        Inspector::old_snapshots(any::<&mut Inspector>(), any::<Duration>(), any::<u64>());
    let _: Result<Vec<Grants>> = Inspector::grants(any::<&mut Inspector>(), any::<&str>());
    let _: Result<&'static str> = Inspector::payload_type(any::<&mut Inspector>());
    let _: Result<Vec<Onlooker>> = Inspector::onlookers(any::<&mut Inspector>());
    let _: Result<Plan> = Inspector::plan(any::<&mut Inspector>());
    let _: Inspector = Inspector::new(any::<&config::Database>(), any::<&config::Claim>());
    let _ = EventKind {
        event_type: any::<String>(),
        exchange: any::<Option<String>>(),
        routing_key: any::<Option<String>>(),
        count: any::<u64>(),
        keyless: any::<u64>(),
    };
    let _ = match any::<Onlooker>() {
        Onlooker::Trigger(..) => Onlooker::Trigger(any::<String>()),
        Onlooker::Rule(..) => Onlooker::Rule(any::<String>()),
        Onlooker::Policy(..) => Onlooker::Policy(any::<String>()),
    };
    let _ = Plan { index: any::<String>(), uses_index: any::<bool>() };
    let _ = match any::<Sees>() {
        Sees::All => Sees::All,
        Sees::Some => Sees::Some,
        Sees::None(..) => Sees::None(any::<String>()),
    };
    let _ = ServerFacts {
        version: any::<String>(),
        major: any::<i32>(),
        role: any::<String>(),
        is_standby: any::<bool>(),
        round_trip: any::<Duration>(),
        clock_ahead_s: any::<f64>(),
    };
    any::<Listener>();
    let _: Listener = Listener::new(any::<&config::Database>(), any::<Option<&config::Secret>>());
    let _: &config::TableName = Listener::table(any::<&Listener>());
    let _: &str = Listener::channel(any::<&Listener>());
    let _: Result<bool> = Listener::open(any::<&mut Listener>());
    let _: bool = Listener::is_at_outbox(any::<&Listener>());
    let _: Result<Vec<String>> = Listener::wait(any::<&mut Listener>(), any::<Duration>());
    let _: Result<()> = Listener::tell(any::<&mut Listener>(), any::<&str>());
    Listener::close(any::<&mut Listener>());
    let _: u64 = DEPTH_MAX;
    let _: u64 = KEYS_MAX;
    let _: [Status; 4] = PURGEABLE;
    let _: [Status; 4] = RETRYABLE;
    let _: [Status; 3] = SKIPPABLE;
    let _: Duration = SNAPSHOT_AGE;
    let _: u64 = SNAPSHOT_TRANSACTIONS;
    let _ = Late { written: any::<Vec<i64>>(), refused: any::<Vec<Unsettled>>(), open: any::<Vec<i64>>() };
    let _ = Settled {
        tally: any::<event::Tally>(),
        refused: any::<Vec<Unsettled>>(),
        confirmed: any::<Vec<(i64, confirm::Receipt)>>(),
    };
    let _ = Unsettled {
        row: any::<i64>(),
        settlement: any::<policy::Settlement>(),
        error: any::<Error>(),
        alone: any::<bool>(),
    };
    let _: Result<Vec<String>> = advice(any::<&config::Database>());
    let _: Result<Look> = Outbox::claim(any::<&mut Outbox>(), any::<&Scope>(), any::<Duration>());
    let _: Result<Late> = Outbox::settle_late(any::<&mut Outbox>(), any::<&[Confirmed]>());
    let _: StdResult<Settled, LostClaim> =
        Outbox::settle(any::<&mut Outbox>(), any::<Claim>(), any::<Vec<(i64, policy::Settlement)>>());
    let _: Result<Vec<Vec<i64>>> = Outbox::named(any::<&mut Outbox>(), any::<&[String]>());
    let _: Outbox = Outbox::new(any::<config::Database>(), any::<config::Claim>());
    let _: StdResult<(), String> = check_url(any::<&str>(), any::<&[config::Fallback]>());
    let _: String = describe(any::<&config::Database>());
}

fn policy() {
    use outboxd::policy::*;

    let _: Option<Settlement> = end(any::<&event::Event>(), any::<&config::Retry>());
    let _: bool = goes_alone(any::<&event::Event>());
    let _: bool = is_risky(any::<&event::Event>());
    let _: Settlement = settlement(any::<&event::Event>(), any::<event::Outcome>(), any::<&config::Retry>());
    let _: &str = RESENT;
    let _: &str = RETRIED;
    let _: &str = UNCONFIRMED;
    let _: bool = may_be_duplicate(any::<Option<&str>>());
    let _: u32 = unconfirmed_in_a_row(any::<Option<&str>>());
    let _: bool = was_retried(any::<Option<&str>>());
    let _: bool = was_sent_again(any::<Option<&str>>());
    let _: bool = frees_key(any::<&Settlement>());
    let _: bool = frees_key_when_written(any::<&Settlement>(), any::<config::OnDead>());
    let _: Settlement = unwritten(any::<&str>());
}

fn publisher() {
    use outboxd::publisher::*;

    let _ = BrokerInfo { product: any::<String>(), version: any::<String>() };
    any::<Session>();
    let _: Result<Session> = Session::open(any::<&config::Broker>());
    let _: BrokerInfo = Session::broker(any::<&Session>());
    let _: Option<String> = Session::node(any::<&Session>());
    Session::close(any::<Session>(), any::<Duration>());
    let _: StdResult<StdResult<(), String>, Error> =
        Session::check_exchange(any::<&mut Session>(), any::<&str>());
    let _: StdResult<StdResult<(), String>, Error> =
        Session::check_queue(any::<&mut Session>(), any::<&str>());
    let _: StdResult<StdResult<Option<u32>, String>, Error> =
        Session::queue_depth(any::<&mut Session>(), any::<&str>());
    Session::forget_missing(any::<&mut Session>());
    let _: bool = Session::awaits_late(any::<&Session>());
    Session::recall(any::<&mut Session>());
    Session::forsake(any::<&mut Session>(), any::<&str>());
    Session::send(any::<&mut Session>(), any::<Vec<Job>>());
    let _: Option<News> = Session::wait(any::<&mut Session>(), any::<Instant>());
    let _: Vec<Duration> = Session::answers(any::<&mut Session>());
    let _: &State = Session::state(any::<&mut Session>());
    let _: Result<Alarms> = Session::probe(any::<&mut Session>());
    let _ = match any::<Alarms>() {
        Alarms::None => Alarms::None,
        Alarms::NotKnown => Alarms::NotKnown,
    };
    let _ = match any::<State>() {
        State::Open => State::Open,
        State::Blocked { .. } => State::Blocked { since: any::<Instant>(), reason: any::<String>() },
        State::Lost(..) => State::Lost(any::<String>()),
    };
    let _: Error = blocked(any::<&str>());
    let _: Error = lost(any::<&str>());
    let _: Duration = CLOSE_MAX;
    let _ = JobId { claim: any::<u64>(), row: any::<i64>() };
    any::<Job>();
    let _: JobId = any::<Job>().id;
    let _: message::Message = any::<Job>().message;
    let _: bool = any::<Job>().alone;
    let _: bool = any::<Job>().risky;
    let _: Job = Job::new(any::<JobId>(), any::<message::Message>());
    let _ = match any::<News>() {
        News::Outcome(..) => News::Outcome(any::<JobId>(), any::<event::Outcome>()),
        News::Late(..) => News::Late(any::<JobId>(), any::<confirm::Receipt>()),
    };
    let _: StdResult<(), String> = check_url(any::<&str>());
    let _: Option<Duration> = cut_off(any::<&str>());
    let _: (Option<String>, bool) = login(any::<&str>());
    let _: String = vhost(any::<&str>());
    let _: String = describe_url(any::<&str>());
}

fn relay() {
    use outboxd::relay::*;

    let _ = Preview { events: any::<Vec<Previewed>>(), more: any::<bool>(), due: any::<Option<u64>>() };
    let _ = Previewed {
        id: any::<i64>(),
        event_id: any::<String>(),
        event_type: any::<String>(),
        ordering_key: any::<Option<String>>(),
        plan: any::<Plan>(),
    };
    let _: Result<Preview> = preview(any::<&Config>(), any::<usize>());
    let _ = Status {
        total: any::<event::Tally>(),
        last_tick: any::<Option<SystemTime>>(),
        trouble: any::<Option<Trouble>>(),
        panicked: any::<Option<String>>(),
    };
    let _: Result<Stage1> = Stage1::start(any::<Config>());
    let _: Result<WakeUp> = WakeUp::start(any::<&Config>(), any::<&Stop>());
    let _ = Tick {
        tally: any::<event::Tally>(),
        stopped: any::<bool>(),
        more: any::<bool>(),
        trouble: any::<Option<Trouble>>(),
    };
    let _: Result<RelayHandle> = Relay::start(any::<Config>());
    let _: Relay = Relay::new(any::<Config>());
    let _: Option<Trouble> = Relay::probe_broker(any::<&mut Relay>());
}

fn replay() {
    use outboxd::replay::*;

    let _: Result<Replayed> = Replay::run(any::<&Replay>(), any::<&Config>(), any::<fn(&Replayed) -> bool>());
}

fn route() {
    use outboxd::route::*;

    let _: &str = CONTENT_TYPE;
    let _ = Route { event_type: any::<Pattern>(), destination: any::<Destination>() };
    let _ = Destination {
        exchange: any::<String>(),
        routing_key: any::<Template>(),
        content_type: any::<String>(),
        unroutable: any::<Unroutable>(),
    };
    let _ = match any::<Unroutable>() {
        Unroutable::Fail => Unroutable::Fail,
        Unroutable::Accept => Unroutable::Accept,
    };
    let _: StdResult<Unroutable, String> = Unroutable::parse(any::<&str>());
    let _: &Destination = find(any::<&[Route]>(), any::<&Destination>(), any::<&str>());
    any::<Pattern>();
    let _: StdResult<Pattern, String> = Pattern::parse(any::<&str>());
    let _: bool = Pattern::matches(any::<&Pattern>(), any::<&str>());
    any::<Template>();
    let _: StdResult<Template, String> = Template::parse(any::<&str>());
    let _: StdResult<String, &'static str> =
        Template::fill(any::<&Template>(), any::<&str>(), any::<Option<&str>>());
}

fn shell() {
    use outboxd::shell::*;

    let _: String = word(any::<&str>());
}

fn check() {
    use outboxd::check::*;

    let _ = Report { findings: any::<Vec<Finding>>(), routes: any::<Vec<Routed>>() };
    let _ = Routed {
        event_type: any::<String>(),
        seen: any::<Seen>(),
        by: any::<Option<String>>(),
        to: any::<StdResult<(String, String), String>>(),
        there: any::<Routed>().there,
        accepts_unroutable: any::<bool>(),
        without_key: any::<u64>(),
    };
    let _: Option<(&str, &str)> = Routed::to(any::<&Routed>());
    let _: &str = Routed::by(any::<&Routed>());
    let _: State = Routed::state(any::<&Routed>());
    let _ = match any::<Seen>() {
        Seen::Table(..) => Seen::Table(any::<u64>()),
        Seen::Route => Seen::Route,
    };
    let _: Report = check(any::<&config::Parts>());
}

fn problem() {
    use outboxd::problem::*;

    let _ = match any::<Condition>() {
        Condition::Unknown => Condition::Unknown,
        Condition::Usable => Condition::Usable,
        Condition::Blocked(..) => Condition::Blocked(any::<String>()),
        Condition::Unusable(..) => Condition::Unusable(any::<String>()),
    };
    let _: Condition = Condition::of_broker(any::<&Result<publisher::Alarms>>());
    let _ = Observed {
        broker: any::<Condition>(),
        database: any::<Condition>(),
        tick_error: any::<Option<&str>>(),
        backlog: any::<Option<&outbox::Backlog>>(),
        unmarked: any::<u64>(),
        dead: any::<u64>(),
        blocked_keys: any::<u64>(),
        interval: any::<Option<Duration>>(),
    };
    let _: Vec<Problem> = Observed::problems(any::<&Observed<'_>>());
    let _ = match any::<Problem>() {
        Problem::Blocked(..) => Problem::Blocked(any::<String>()),
        Problem::Unusable(..) => Problem::Unusable(any::<error::Server>(), any::<String>()),
        Problem::TickFailed(..) => Problem::TickFailed(any::<String>()),
        Problem::Overdue(..) => Problem::Overdue(any::<Duration>()),
        Problem::Refused(..) => Problem::Refused(any::<Duration>()),
        Problem::Unmarked(..) => Problem::Unmarked(any::<u64>()),
        Problem::Dead(..) => Problem::Dead(any::<u64>()),
        Problem::BackingOff(..) => Problem::BackingOff(any::<u64>()),
        Problem::BlockedKeys(..) => Problem::BlockedKeys(any::<u64>()),
        Problem::Unattended { .. } => Problem::Unattended { due: any::<u64>(), oldest: any::<Duration>() },
    };
    let _: bool = Problem::is_urgent(any::<&Problem>());
    let _: &'static str = Problem::command(any::<&Problem>());
}

/// The compiler checks these bounds, although nothing calls the function.
fn traits()
where
    config::Fallback: Send + Sync + Debug + Clone,
    config::InEffect: Send + Sync + Debug + Clone,
    config::Secret: Send + Sync + Clone + Default + Debug + Display,
    config::Given: Send + Sync + Debug + Clone + PartialEq + Eq,
    config::GivenRoute: Send + Sync + Debug + Clone + PartialEq + Eq,
    config::Origin: Send + Sync + Debug + Clone + PartialEq + Eq,
    config::RouteKey: Send + Sync + Debug + Clone + Copy,
    Settings: From<Config>,
    Config: Send + Sync + Debug + Clone,
    config::Database: Send + Sync + Debug + Clone,
    config::Claim: Send + Sync + Debug + Clone,
    config::Broker: Send + Sync + Debug + Clone,
    config::Routing: Send + Sync + Debug + Clone,
    config::Retry: Send + Sync + Debug + Clone,
    config::Metrics: Send + Sync + Debug + Clone + Default + PartialEq + Eq,
    config::LogFormat: Send + Sync + Debug + Clone + Copy + PartialEq + Eq + Default,
    config::Operator: Send + Sync + Debug + Clone,
    config::Parts: Send + Sync + From<Config> + Debug + Clone,
    confirm::Receipt: Send + Sync + Debug + Clone + PartialEq + Eq,
    confirm::Verdict: Send + Sync + Debug + Clone + PartialEq + Eq,
    confirm::Ledger<u8>: Send + Sync + Debug + Default,
    event::Payload: Send + Sync + Debug + Clone + PartialEq + Eq,
    event::Outcome: Send + Sync + Debug + Clone + PartialEq + Eq,
    message::Message: Send + Sync + Debug + Clone + PartialEq,
    outbox::Way: Send + Sync + Debug + Clone + PartialEq + Eq,
    outbox::Suggestion: Send + Sync + Debug + Clone + PartialEq + Eq + Display,
    outbox::Claimed<u8>: Send + Sync + Debug,
    outbox::Confirmed: Send + Sync + Debug + Clone + PartialEq + Eq,
    outbox::Look<u8>: Send + Sync + Debug,
    outbox::LostClaim: Send + Sync + Debug,
    outbox::Scope: Send + Sync + Debug + Clone + PartialEq + Eq,
    outbox::Chain: Send + Sync + Debug + Clone + PartialEq + Eq,
    outbox::Left: Send + Sync + Debug + Clone + PartialEq + Eq,
    outbox::Claim: Send + Sync + Debug,
    outbox::Grants: Send + Sync + Debug + Clone + PartialEq + Eq,
    outbox::Inspector: Send + Sync,
    outbox::EventKind: Send + Sync + Debug + Clone + PartialEq + Eq,
    outbox::Onlooker: Send + Sync + Debug + Clone + PartialEq + Eq,
    outbox::Plan: Send + Sync + Debug + Clone + PartialEq + Eq,
    outbox::Sees: Send + Sync + Debug + Clone + PartialEq + Eq,
    outbox::ServerFacts: Send + Sync + Debug + Clone + PartialEq,
    outbox::Listener: Send + Sync,
    outbox::Late: Send + Sync + Debug + Default,
    outbox::Settled: Send + Sync + Debug + Default,
    outbox::Unsettled: Send + Sync + Debug + Clone + PartialEq + Eq,
    publisher::BrokerInfo: Send + Sync + Debug + Clone + PartialEq + Eq,
    publisher::Session: Send + Sync + Debug,
    publisher::Alarms: Send + Sync + Debug + Clone + Copy + PartialEq + Eq,
    publisher::State: Send + Sync + Debug + Clone + PartialEq + Eq,
    publisher::JobId: Send + Sync + Debug + Clone + Copy + PartialEq + Eq + Hash + PartialOrd + Ord,
    publisher::Job: Send + Sync + Debug,
    publisher::News: Send + Sync + Debug,
    route::Route: Send + Sync + Debug + Clone + PartialEq + Eq,
    route::Destination: Send + Sync + Debug + Clone + PartialEq + Eq,
    route::Unroutable: Send + Sync + Debug + Clone + Copy + PartialEq + Eq + Default,
    route::Pattern: Send + Sync + Debug + Clone + PartialEq + Eq + Display,
    route::Template: Send + Sync + Debug + Clone + PartialEq + Eq + Default,
    check::Report: Send + Sync + Debug + Clone + PartialEq + Eq + Default,
    check::Routed: Send + Sync + Debug + Clone + PartialEq + Eq,
    check::Seen: Send + Sync + Debug + Clone + Copy + PartialEq + Eq,
    problem::Condition:
        Send + Sync + Debug + Clone + Default + PartialEq + Eq + From<&'static publisher::State>,
    problem::Observed<'static>: Send + Sync + Debug + Default,
    problem::Problem: Send + Sync + Debug + Clone + PartialEq + Eq,
{
}
