//! Defines the forms that a setting's value can have, each with its description and its parser. The rows in `table.rs`
//! add the limits.

use core::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use chrono::{DateTime, FixedOffset};
use serde_json::{Map, Value};

use super::stray_chars::{describe_ends, lookalike, parse_bare};
use crate::config::url::broker::BrokerAddress;
use crate::config::url::database::DatabaseAddress;
use crate::config::url::{PATH_EXPECTED, is_file_content, is_key_or_certificate, with_comment_hint};
use crate::config::{Fallback, LogFormat, OnDead, Secret, TableName};
use crate::message::{EXCHANGE_MAX, SHORT_STRING_MAX, envelope};
use crate::route::{Declare, Pattern, Template, Unroutable};

/// A parsed value, or the reason why the text is invalid. With `Err(None)` there is no specific reason, and the error
/// only describes the expected form.
pub(crate) type Parsed<T> = Result<T, Option<String>>;

/// A parser for one kind of value. Only the database's URLs use the second argument, the `PG*` variables.
pub(crate) type Parse<T> = fn(&str, &[Fallback]) -> Parsed<T>;

/// One kind of value, such as a duration or a URL, with its description and its parser.
pub(crate) struct Form<T> {
    /// The word that stands for the value in `--help`, such as `TIME`.
    pub(crate) placeholder: &'static str,
    /// A description of the accepted values, which completes the error text "expected ...".
    pub(crate) expected: &'static str,
    pub(crate) parse: Parse<T>,
    pub(crate) secret: bool,
}

impl<T> Form<T> {
    pub(crate) const fn new(placeholder: &'static str, expected: &'static str, parse: Parse<T>) -> Self {
        Self { placeholder, expected, parse, secret: false }
    }

    const fn url(expected: &'static str, parse: Parse<T>) -> Self {
        Self { placeholder: "URL", expected, parse, secret: true }
    }
}

// Forms with limits are macros, so that the description and the check come from the same literals.

macro_rules! duration {
    ($min:literal to $max:literal, like $like:literal) => {
        Form::new("TIME", concat!("a duration from ", $min, " to ", $max, ", such as ", $like), |text, _| {
            parse_duration_in_range(text, $min, $max)
        })
    };
    (none or $min:literal to $max:literal, like $like:literal) => {
        Form::new(
            "TIME",
            concat!("none, or a duration from ", $min, " to ", $max, ", such as ", $like),
            |text, _| or_none(text, |text| parse_duration_in_range(text, $min, $max)),
        )
    };
}

macro_rules! size {
    ($min:literal to $max:literal, like $like:literal) => {
        Form::new("SIZE", concat!("a size from ", $min, " to ", $max, ", such as ", $like), |text, _| {
            parse_in_range(text, $min, $max, parse_size)
        })
    };
}

macro_rules! count {
    (none or $min:literal to $max:literal) => {
        Form::new("N", concat!("none, or a whole number from ", $min, " to ", $max), |text, _| {
            or_none(text, |text| parse_in_range(text, $min, $max, parse_count::<u32>))
        })
    };
    ($type:ty, $min:literal to $max:literal) => {
        Form::<$type>::new("N", concat!("a whole number from ", $min, " to ", $max), |text, _| {
            parse_in_range(text, $min, $max, parse_count)
        })
    };
}

pub(crate) use {count, duration, size};

pub(crate) const DATABASE_URL: Form<Secret> =
    Form::url("a PostgreSQL URL or key=value text, such as postgres://user@host:5432/database", database_url);

pub(crate) const LISTEN_URL: Form<Option<Secret>> =
    Form::url("none, or a URL as for database_url", |text, fallbacks| {
        or_none(text, |text| database_url(text, fallbacks))
    });

pub(crate) const AMQP_URL: Form<Secret> =
    Form::url("an AMQP URL, such as amqp://user@host:5672/vhost, or amqps:// for TLS", |text, _| {
        parse_url(text.trim_matches(' '), |text| BrokerAddress::parse(text).map(drop))
    });

/// The form of a password command. It is secret because a command may hold a key. An empty text means `none`, because
/// systemd unit files unset a variable by making it empty.
pub(crate) const COMMAND: Form<Option<Secret>> = Form {
    placeholder: "COMMAND",
    expected: "none, or a shell command whose first line of output is the password",
    parse: |text, _| match text.trim() {
        text if text.is_empty() || text.eq_ignore_ascii_case("none") => Ok(None),
        text if text.contains('\0') => Err(None),
        // The shell would treat such a character as part of a word, and the user could not see it in the shell's error
        // message.
        text => match text.chars().find_map(lookalike) {
            Some(stray) => Err(Some(format!("holds {stray}"))),
            None => Ok(Some(Secret::new(text))),
        },
    },
    secret: true,
};

pub(crate) const TABLE: Form<TableName> = Form::new(
    "TABLE",
    "[schema.]table, each part 1 to 63 bytes long, and in double quotes if it contains a dot or a quote",
    |text, _| match TableName::parse(text) {
        // Double quotes around a table's name are SQL quoting, and not stray characters.
        Some(table) if text.starts_with('"') => Ok(table),
        table => parse_bare(text, |_| table),
    },
);

pub(crate) const TIME_ZONE: Form<Option<String>> =
    Form::new("ZONE", "none, or a time zone as PostgreSQL names it, such as Asia/Tokyo", |text, _| {
        match offset_as_zone(text) {
            Some(why) => Err(Some(why)),
            None => or_none(text, |text| parse_bare(text, time_zone)),
        }
    });

pub(crate) const RETENTION: Form<Option<Duration>> =
    Form::new("TIME", "none, or a duration from 0s to 3650d, such as 30d", |text, _| {
        match ambiguous_age(text) {
            Some(why) => Err(Some(why)),
            None => or_none(text, |text| parse_duration_in_range(text, "0s", "3650d")),
        }
    });

pub(crate) const SWITCH: Form<bool> = Form::new("on|off", "on or off", |text, _| {
    let on = ["on", "true", "yes", "1"].map(|word| (word, true));
    let off = ["off", "false", "no", "0"].map(|word| (word, false));
    one_of(text, &[on, off].concat())
});

pub(crate) const ON_DEAD: Form<OnDead> = Form::new("WHAT", "block or skip", |text, _| {
    one_of(text, &[("block", OnDead::Block), ("skip", OnDead::Skip)])
});

pub(crate) const LOG_FORMAT: Form<LogFormat> = Form::new("FORMAT", "text or json", |text, _| {
    one_of(text, &[("text", LogFormat::Text), ("json", LogFormat::Json)])
});

/// The form of an address to listen on. Host names are rejected, because a name might resolve to an interface that the
/// operator did not mean to expose.
pub(crate) const SOCKET: Form<Option<SocketAddr>> =
    Form::new("ADDR", "none, or an IP address with a port, such as 127.0.0.1:9790", |text, _| {
        or_none(text, |text| parse_bare(text, |text| text.parse().ok()))
    });

pub(crate) const FILE: Form<Option<PathBuf>> = Form::new(
    "FILE",
    "none, or the path of a file, such as /var/lib/prometheus/node-exporter/outboxd.prom",
    |text, _| {
        if is_file_content(text) {
            return Err(Some(PATH_EXPECTED.into()));
        }
        or_none(text, |text| parse_bare(text, file_path))
    },
);

pub(crate) const EXCHANGE: Form<String> =
    Form::new("NAME", "the name of an exchange, at most 200 bytes", |text, _| {
        parse_bare(text, |text| (text.len() <= EXCHANGE_MAX).then(|| text.into()))
    });

pub(crate) const ROUTING_KEY: Form<Template> = Form::new(
    "KEY",
    "text in which {event_type}, {ordering_key} and {event_id} are replaced by the event's values",
    |text, _| routing_key(text),
);

pub(crate) const HEADERS: Form<Map<String, Value>> =
    Form::new("TABLE", r#"a table, such as { type = "{event_type}" }"#, |text, _| {
        Ok(envelope::parse_headers(text)?)
    });

pub(crate) const BODY: Form<Option<String>> =
    Form::new("JSON", r#"none, or JSON with placeholders, such as '{"data": {payload}}'"#, |text, _| {
        or_none(text, |text| Ok(envelope::parse_body(text)?))
    });

pub(crate) const PATTERN: Form<Pattern> =
    Form::new("TYPE", "an event type, in which * matches any characters", |text, _| {
        parse_bare(text, |text| Pattern::parse(text).ok())
    });

pub(crate) const MEDIA_TYPE: Form<Option<String>> = Form::new(
    "TYPE",
    r#"auto, a media type of at most 255 bytes such as application/json, or "" for none"#,
    |text, _| {
        if text.eq_ignore_ascii_case("auto") {
            return Ok(None);
        }
        parse_bare(text, |text| (text.len() <= SHORT_STRING_MAX).then(|| text.into())).map(Some)
    },
);

pub(crate) const UNROUTABLE: Form<Unroutable> = Form::new("WHAT", "fail or accept", |text, _| {
    parse_bare(text, |text| Unroutable::parse(&text.to_ascii_lowercase()).ok())
});

pub(crate) const DECLARE: Form<Option<Declare>> =
    Form::new("TYPE", "none, topic, direct, fanout or headers", |text, _| {
        or_none(text, |text| one_of(text, &Declare::ALL.map(|kind| (kind.name(), kind))))
    });

/// These three limits keep humantime 2.4 from panicking. It panics if nanoseconds carry the sum of a duration's parts
/// past `u64::MAX` seconds (`18446744073709551615s 1000ms`). A text with eleven digits in total stays below that sum,
/// even in years, and so does a text with 32 parts of ten digits each.
const DURATION_DIGITS_MAX: usize = 11;
const PART_DIGITS_MAX: usize = 10;
const PARTS_MAX: usize = 32;

/// The maximum length of a time zone's name in bytes.
const ZONE_MAX: usize = 63;

/// Parses a duration such as `30s`, `500ms`, `1h 30m` or `1.5h`. The unit is required. Returns `None` for any other
/// text, and for the unit `M`, which means minutes in Java's `PT5M` and months in other programs.
pub(crate) fn parse_duration(text: &str) -> Option<Duration> {
    if text.contains('M') { None } else { parse_with_any_unit(text) }
}

fn parse_with_any_unit(text: &str) -> Option<Duration> {
    let text = text.trim();
    let digits = text.bytes().filter(u8::is_ascii_digit).count();
    let parts = || text.split(|c: char| !c.is_ascii_digit()).filter(|part| !part.is_empty());
    let is_small = parts().count() <= PARTS_MAX && parts().all(|part| part.len() <= PART_DIGITS_MAX);
    // humantime accepts `0` without a unit, but outboxd always requires the unit.
    if (digits > DURATION_DIGITS_MAX && !is_small) || text == "0" {
        return None;
    }
    humantime::parse_duration(text).ok()
}

/// Parses a time with its zone, as RFC 3339 or psql writes it. A time before 1970 is refused, because it is a program's
/// value for a time that was never set, such as the year 1.
pub(crate) fn parse_time(text: &str) -> Option<SystemTime> {
    // psql leaves the minutes out of an offset such as `+02`.
    let of_psql = |_| DateTime::parse_from_str(text, "%Y-%m-%d %H:%M:%S%.f%#z");
    let time = text.parse::<DateTime<FixedOffset>>().or_else(of_psql).ok()?;
    (time.timestamp() >= 0).then(|| time.into())
}

/// Returns both readings of a duration that has the unit `M`, or `None` for any other text.
pub(crate) fn ambiguous_duration(text: &str) -> Option<String> {
    minutes_or_months(text, "M")
}

/// Works like [`ambiguous_duration`] for the age at which events are deleted. People state that age in months, so the
/// unit `m` is in doubt too, unless it stands beside hours or seconds.
pub(crate) fn ambiguous_age(text: &str) -> Option<String> {
    let has_hours_or_seconds = words(text).any(|word| word.starts_with(['h', 's']));
    ambiguous_duration(text)
        .or_else(|| if has_hours_or_seconds { None } else { minutes_or_months(text, "m") })
}

fn minutes_or_months(text: &str, unit: &str) -> Option<String> {
    if words(text).all(|word| word != unit) || parse_with_any_unit(text).is_none() {
        return None;
    }
    let [minutes, months] = ["min", "months"].map(|name| with_unit(text.trim(), unit, name));
    Some(format!("the unit {unit} can mean minutes or months; write {minutes:?} or {months:?}"))
}

/// Returns a duration in which `name` replaces `unit`.
pub(crate) fn with_unit(text: &str, unit: &str, name: &str) -> String {
    words(text).map(|word| if word == unit { name } else { word }).collect()
}

/// Splits a duration into its units, and the numbers and spaces between them.
fn words(text: &str) -> impl Iterator<Item = &str> {
    let is_in_unit = |byte: &u8| byte.is_ascii_alphabetic();
    let chunks = text.as_bytes().chunk_by(move |one, next| is_in_unit(one) == is_in_unit(next));
    chunks.filter_map(|chunk| std::str::from_utf8(chunk).ok())
}

pub(crate) fn parse_duration_in_range(text: &str, min: &str, max: &str) -> Parsed<Duration> {
    match ambiguous_duration(text) {
        Some(why) => Err(Some(why)),
        None => parse_in_range(text, min, max, parse_duration),
    }
}

/// Parses a value, and checks that it lies between `min` and `max`, both included.
pub(crate) fn parse_in_range<T: PartialOrd>(
    text: &str,
    min: &str,
    max: &str,
    parse: fn(&str) -> Option<T>,
) -> Parsed<T> {
    parse_bare(text.trim(), |text| {
        let limits = parse(min)?..=parse(max)?;
        parse(text).filter(|value| limits.contains(value))
    })
}

/// Parses the word `none` as `None`, and any other text with `parse`.
pub(crate) fn or_none<T>(text: &str, parse: impl FnOnce(&str) -> Parsed<T>) -> Parsed<Option<T>> {
    match text.trim() {
        text if text.eq_ignore_ascii_case("none") => Ok(None),
        text => parse(text).map(Some),
    }
}

fn one_of<T: Copy>(text: &str, choices: &[(&str, T)]) -> Parsed<T> {
    parse_bare(text.trim(), |text| {
        choices.iter().find(|(word, _)| word.eq_ignore_ascii_case(text)).map(|(_, value)| *value)
    })
}

/// Parses a whole number that consists only of decimal digits, without a sign or separators.
pub(crate) fn parse_count<T: FromStr>(text: &str) -> Option<T> {
    let text = text.trim();
    // `str::parse` alone would accept a leading plus sign.
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}

/// Parses a size into bytes. The text is a whole number with a binary unit, such as `4096B`, `64KiB`, `8MiB` or `1GiB`.
pub(crate) fn parse_size(text: &str) -> Option<usize> {
    let text = text.trim();
    let unit_at = text.find(|c: char| !c.is_ascii_digit())?;
    let (number, unit) = text.split_at_checked(unit_at)?;
    let unit: usize = match unit.trim_start().to_ascii_lowercase().as_str() {
        "b" => 1,
        "kib" => 1 << 10,
        "mib" => 1 << 20,
        "gib" => 1 << 30,
        _ => return None,
    };
    number.parse::<usize>().ok()?.checked_mul(unit)
}

fn database_url(text: &str, fallbacks: &[Fallback]) -> Parsed<Secret> {
    parse_url(text.trim(), |text| DatabaseAddress::parse(text, fallbacks).map(drop))
}

fn parse_url(text: &str, check: impl Fn(&str) -> Result<(), String>) -> Parsed<Secret> {
    // Reject an empty URL, which a driver might interpret as the local server.
    if text.trim().is_empty() {
        return Err(Some("is empty".into()));
    }
    // A trailing quote would become part of the database's or virtual host's name. If the text has an `=`, the quote is
    // allowed, because it may close a quoted password.
    if text.ends_with(['"', '\'']) && !text.contains('=') {
        return Err(with_comment_hint(describe_ends(text), text));
    }

    let checked = check(text);
    // A pasted key ends with a line end, but removing that line end would not help.
    if is_key_or_certificate(text) {
        checked.clone()?;
    }
    // Report stray characters in preference to the parser's error, because they are the cause of that error.
    let parsed = parse_bare(text, |text| checked.is_ok().then(|| Secret::new(text)));
    parsed.map_err(|stray_chars| with_comment_hint(stray_chars.or(checked.err()), text))
}

/// Parses the path of a file, and rejects a path that can only name a directory.
fn file_path(text: &str) -> Option<PathBuf> {
    let path = PathBuf::from(text);
    (!text.contains('\0') && path.file_name().is_some() && !text.ends_with('/')).then_some(path)
}

/// Checks the length and the characters of a time zone's name. Only the server knows whether the zone exists.
fn time_zone(text: &str) -> Option<String> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/_+-:,.<>".contains(&byte);
    ((1..=ZONE_MAX).contains(&text.len()) && text.bytes().all(plain)).then(|| text.into())
}

/// Returns the error for an offset such as `UTC-5`, which most people read as west of UTC, and PostgreSQL as east.
/// The form decides, because a search of `pg_timezone_names` would add 90 ms to each login.
fn offset_as_zone(text: &str) -> Option<String> {
    let name = text.trim_end_matches(|c: char| c.is_ascii_digit() || "+-:.".contains(c));
    let offset = text.strip_prefix(name)?;
    let is_zero = offset.chars().all(|c| !c.is_ascii_digit() || c == '0');
    // Whoever writes a zone with rules for summer time knows the notation of POSIX.
    if is_zero || name.eq_ignore_ascii_case("Etc/GMT") || name.contains(',') {
        return None;
    }

    let whole_hours = offset.strip_suffix(":00").unwrap_or(offset).parse::<i8>();
    // PostgreSQL reads a bare number as hours east of UTC, and all other offsets as hours west.
    let sign = if name.is_empty() && !offset.contains(':') { -1 } else { 1 };
    let unchanged = match whole_hours {
        Ok(hours @ -12..=12) => format!("; Etc/GMT{:+} means what this value has meant so far", sign * hours),
        _ => String::new(),
    };
    Some(format!(
        "PostgreSQL may read the sign of an offset the other way round, so write the zone's name{unchanged}; a zone \
         with another offset moves the deadlines and due times of the events that wait"
    ))
}

/// Parses a routing key template. A template whose fixed text is already too long is rejected, because it would make
/// every event invalid.
fn routing_key(text: &str) -> Parsed<Template> {
    let template = Template::parse(text)?;
    match template.fill("", Some(""), Some("")) {
        Ok(fixed) if fixed.len() > SHORT_STRING_MAX => {
            Err(Some(format!("is longer than {SHORT_STRING_MAX} bytes even without its placeholders")))
        }
        _ => parse_bare(text, |_| Some(template)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_that_can_mean_minutes_or_months_is_refused_with_both_spellings() {
        // Each case has a text, whether it is in doubt as any duration and as an age, and its two spellings.
        for (text, as_duration, as_age, spellings) in [
            ("5M", true, true, r#""5min" or "5months""#),
            (" 1y 6 M", true, true, r#""1y 6 min" or "1y 6 months""#),
            ("6m", false, true, r#""6min" or "6months""#),
            ("1y6m", false, true, r#""1y6min" or "1y6months""#),
            ("6m 15days 5ms", false, true, r#""6min 15days 5ms" or "6months 15days 5ms""#),
            ("1h 30m", false, false, ""),
            ("5m30s", false, false, ""),
            ("5min", false, false, ""),
            ("6months", false, false, ""),
            ("500ms", false, false, ""),
            ("PT5M", false, false, ""),
            ("M", false, false, ""),
        ] {
            let whys = [ambiguous_duration(text), ambiguous_age(text)];
            assert_eq!(whys.each_ref().map(Option::is_some), [as_duration, as_age], "{text}");
            assert!(whys.iter().flatten().all(|why| why.ends_with(spellings)), "{whys:?}");
        }
    }

    #[test]
    fn a_duration_is_parsed_only_with_a_valid_unit() {
        let cases = [
            ("30s", Some(30_000)),
            ("500ms", Some(500)),
            ("3m", Some(180_000)),
            ("1h 30m", Some(5_400_000)),
            ("1h30m", Some(5_400_000)),
            ("1.5h", Some(5_400_000)),
            (" 30 s ", Some(30_000)),
            ("0s", Some(0)),
            ("3650d", Some(315_360_000_000)),
            ("1year 4months 7days 10h 11m 27s 100ms", Some(42_719_151_100)),
            ("0", None),
            (" 0 ", None),
            ("30", None),
            ("", None),
            (" ", None),
            ("s", None),
            ("-5s", None),
            ("+5s", None),
            ("30 parsecs", None),
            ("30S", None),
            ("5M", None),
            ("1y 6M", None),
            ("1,5h", None),
            ("1e3s", None),
            ("٣٠s", None),
            ("30ś", None),
            ("none", None),
            ("99999999999y", Some(3_155_759_999_968_442_400_000)),
            ("100000000000y", None),
            ("18446744073709551616s", None),
            // humantime would panic on the next two texts.
            ("18446744073709551615s 1000ms", None),
            ("584542046090y 19767615s 1000ms", None),
        ];
        for (text, expected) in cases {
            assert_eq!(parse_duration(text).map(|duration| duration.as_millis()), expected, "{text:?}");
        }
    }

    #[test]
    fn a_size_is_parsed_only_with_a_binary_unit() {
        let cases = [
            ("4096B", Some(4096)),
            ("64KiB", Some(65_536)),
            ("8MiB", Some(8_388_608)),
            ("1GiB", Some(1_073_741_824)),
            (" 8 MiB ", Some(8_388_608)),
            ("008MiB", Some(8_388_608)),
            ("0B", Some(0)),
            ("4096", None),
            ("", None),
            ("B", None),
            ("MiB", None),
            ("8MB", None),
            ("8M", None),
            ("8mib", Some(8_388_608)),
            ("8MiB/s", None),
            ("-8MiB", None),
            ("+8MiB", None),
            ("1.5MiB", None),
            ("1_000B", None),
            ("8MiB 1KiB", None),
            ("８MiB", None),
            ("8МiB", None), // The unit begins with a Cyrillic letter.
            ("18446744073709551616B", None),
            ("18014398509481984KiB", None),
        ];
        for (text, expected) in cases {
            assert_eq!(parse_size(text), expected, "{text:?}");
        }
    }

    #[test]
    fn a_count_must_be_plain_digits_within_its_limits() {
        let cases = [
            ("1", Some(1)),
            ("1000", Some(1000)),
            (" 500 ", Some(500)),
            ("0500", Some(500)),
            ("0", None),
            ("1001", None),
            ("", None),
            (" ", None),
            ("-1", None),
            ("+1", None),
            ("1.0", None),
            ("1_000", None),
            ("1 000", None),
            ("0x10", None),
            ("٣", None),
            ("4294967297", None),
            ("99999999999999999999999999", None),
        ];
        for (text, expected) in cases {
            assert_eq!(parse_in_range(text, "1", "1000", parse_count::<u32>).ok(), expected, "{text:?}");
        }
    }

    #[test]
    fn an_optional_setting_accepts_the_word_none() {
        let cases = [
            ("none", Some(None)),
            (" none ", Some(None)),
            ("5", Some(Some(5))),
            ("None", Some(None)),
            ("", None),
        ];
        for (text, expected) in cases {
            assert_eq!(
                or_none(text, |text| parse_in_range(text, "1", "9", parse_count::<u32>)).ok(),
                expected,
                "{text:?}"
            );
        }
    }

    #[test]
    fn an_overlong_exchange_content_type_or_routing_key_is_rejected() {
        let (e200, e201) = ("é".repeat(100), "é".repeat(100) + "x");
        for (text, fits) in [("", true), ("events", true), (&e200, true), (&e201, false)] {
            assert_eq!((EXCHANGE.parse)(text, &[]).is_ok(), fits, "{text}");
        }
        let (c255, c256) = ("x".repeat(255), "x".repeat(256));
        for (text, fits) in [("", true), ("text/plain", true), (&c255, true), (&c256, false)] {
            assert_eq!((MEDIA_TYPE.parse)(text, &[]).is_ok(), fits, "{text}");
        }
        let (k255, k256) = (c255.clone() + "{event_type}", c256.clone() + "{ordering_key}");
        for (text, fits) in
            [("", true), ("{event_type}", true), (&k255, true), (&k256, false), ("{key}", false)]
        {
            assert_eq!(routing_key(text).is_ok(), fits, "{text}");
        }
    }

    #[test]
    fn an_offset_is_refused_as_a_time_zone_with_the_name_that_means_the_same() {
        for text in
            ["America/Bogota", "UTC", "GMT+0", "+00:00", "Etc/GMT-5", "EST5EDT", "CET-1CEST,M3.5.0,M10.5.0/3"]
        {
            assert_eq!(offset_as_zone(text), None, "{text}");
        }
        for (text, name) in [
            ("UTC-5", "Etc/GMT-5 "),
            ("GMT+09", "Etc/GMT+9 "),
            ("-05:00", "Etc/GMT-5 "),
            ("-5", "Etc/GMT+5 "),
            ("UTC+05:30", "zone's name; a zone"),
        ] {
            assert!(offset_as_zone(text).is_some_and(|why| why.contains(name)), "{text}");
        }
    }

    #[test]
    fn a_time_zone_with_characters_unsafe_in_sql_is_rejected() {
        for text in [
            "UTC",
            "Asia/Tokyo",
            "America/Argentina/Buenos_Aires",
            "Etc/GMT+9",
            "<+09>-9",
            "EST5EDT,M3.2.0,M11.1.0",
        ] {
            assert_eq!(time_zone(text).as_deref(), Some(text));
        }
        for text in ["", "UTC'", "a b", "a\\b", "a;b", "Zürich", &"x".repeat(64)] {
            assert_eq!(time_zone(text), None, "{text}");
        }
    }
}
