//! `outboxd declare`: creates the consumers' queues and bindings on the broker, and prints what it has done.

use clap::{ArgMatches, Command};
use serde_json::{Value, json};

use super::exit::Exit;
use super::flags::{examples, settings, switch};
use super::layout::Line;
use super::print;
use crate::config::Settings;
use crate::publisher::topology::{self, Declared, Object};

pub(super) fn command() -> Command {
    settings(Command::new("declare"), &["amqp_url", "open_timeout"])
        .about("Create the queues and bindings of [[queue]] on the broker; delete nothing")
        .arg(switch("dry-run", "show what would be created, and create nothing"))
        .arg(switch("json", "print JSON"))
        .after_help(examples(
            "outboxd declare --config outboxd.toml --dry-run",
            "outboxd declare --config /etc/outboxd/outboxd.toml",
        ))
}

pub(super) fn declare(config: &Settings, matches: &ArgMatches) -> Exit {
    let is_dry_run = matches.get_flag("dry-run");
    let as_json = matches.get_flag("json");
    let mut objects = Vec::new();
    let mut refusals = Vec::new();
    let result = topology::declare(config, is_dry_run, &mut |object, declared| {
        if let Declared::Refused(error) = declared {
            print::error_line(Line::default().error(error));
            refusals.push(error.clone());
        }
        if as_json {
            objects.push(object_json(object, declared));
        } else {
            print::lines(Vec::from_iter(sentence(object, declared, is_dry_run).map(Line::new)));
        }
    });

    let error = result.err();
    if as_json {
        let error = error.as_ref().map(ToString::to_string);
        print::line(
            json!({ "command": "declare", "dry_run": is_dry_run, "objects": objects, "error": error }),
        );
    } else {
        for queue in config.queues.iter().filter(|queue| !queue.is_ours) {
            print::lines([Line::new(format_args!(
                "left queue {:?} to others, because of declare = false",
                queue.name
            ))]);
        }
    }
    let Some(error) = error else { return Exit::Done };
    if !refusals.contains(&error) {
        print::error_line(Line::default().error(&error));
    }
    error.kind().into()
}

fn sentence(object: Object<'_>, declared: &Declared, is_dry_run: bool) -> Option<String> {
    let would = if is_dry_run { "would have " } else { "" };
    match (declared, object) {
        (Declared::Created, Object::Exchange(_, kind)) => {
            Some(format!("{would}created {} {object}", kind.name()))
        }
        (Declared::Created, _) => Some(format!("{would}created {object}")),
        (Declared::Exists, _) => Some(format!("{object} exists")),
        (Declared::Bound, _) => Some(format!("{would}bound {object}")),
        (Declared::Refused(_), _) => None,
    }
}

fn object_json(object: Object<'_>, declared: &Declared) -> Value {
    let (result, error) = match declared {
        Declared::Created => ("created", None),
        Declared::Exists => ("exists", None),
        Declared::Bound => ("bound", None),
        Declared::Refused(error) => ("refused", Some(error.to_string())),
    };
    let (kind, queue, exchange, routing_key) = match object {
        Object::Exchange(name, _) => ("exchange", None, Some(name), None),
        Object::Queue(name) => ("queue", Some(name), None, None),
        Object::Binding(queue, binding) => {
            ("binding", Some(queue), Some(binding.exchange.as_str()), Some(&binding.routing_key))
        }
    };
    json!({
        "kind": kind,
        "queue": queue,
        "exchange": exchange,
        "routing_key": routing_key,
        "result": result,
        "error": error,
    })
}
