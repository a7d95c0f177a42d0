//! Classifies why an attempt did not end in a confirm, so that failures can be counted by reason. This file does no
//! I/O.

/// The reason why an attempt to publish an event did not end in a confirm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Reason {
    /// The broker could not route the message to any queue.
    Unroutable,
    /// The message's exchange does not exist.
    NoExchange,
    /// The broker's user has no permission to publish to the exchange, or with the routing key.
    Denied,
    /// The broker nacked the message, because a queue is full or not available.
    Nacked,
    /// The message is larger than `payload_max`, or than the broker's size limit.
    TooLarge,
    /// The event's route cannot build a valid routing key, headers or body from the event.
    Route,
    /// The event can never be sent over AMQP unless its row is changed.
    Invalid,
    /// The message was sent, but no confirm arrived in time.
    NoConfirm,
    /// The message was sent, but its channel or the connection closed before the confirm.
    Connection,
    /// The attempt failed for another reason, such as any other error from the broker.
    Other,
}

impl Reason {
    /// A list of all reasons.
    pub const ALL: [Self; 10] = [
        Self::Unroutable,
        Self::NoExchange,
        Self::Denied,
        Self::Nacked,
        Self::TooLarge,
        Self::Route,
        Self::Invalid,
        Self::NoConfirm,
        Self::Connection,
        Self::Other,
    ];

    /// Returns whether the confirm is merely missing, so that the broker may have received the message.
    pub fn leaves_doubt(self) -> bool {
        matches!(self, Self::NoConfirm | Self::Connection)
    }

    /// Returns the reason's name in lower case, such as `no_exchange`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unroutable => "unroutable",
            Self::NoExchange => "no_exchange",
            Self::Denied => "denied",
            Self::Nacked => "nacked",
            Self::TooLarge => "too_large",
            Self::Route => "route",
            Self::Invalid => "invalid",
            Self::NoConfirm => "no_confirm",
            Self::Connection => "connection",
            Self::Other => "other",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;
    use crate::event::{Event, Headers, Payload};
    use crate::message::Message;
    use crate::policy::Settlement;

    fn event() -> Event {
        Event::new(1, "01", "t")
    }

    fn dead(reason: &str) -> Settlement {
        Settlement::Dead { fail_count: 3, reason: reason.into() }
    }

    #[test]
    fn an_event_that_cannot_be_encoded_gets_the_matching_reason() {
        let builder = || Settings::builder("postgres://h/d", "amqp://h");
        let mut routing = builder().build().unwrap().routing;
        routing.payload_max = 10;
        let long = || "x".repeat(300);
        let headers = |text: &str| Headers::Json(text.into());
        let stored = |size| Payload::Stored(vec![b'x'; size]);
        let cases = [
            (Event { event_id: String::new(), ..event() }, stored(1), Reason::Invalid),
            (Event { event_type: long(), ..event() }, stored(1), Reason::Invalid),
            (Event { exchange: Some(long()), ..event() }, stored(1), Reason::Invalid),
            (Event { routing_key: Some(long()), ..event() }, stored(1), Reason::Invalid),
            (Event { headers: headers("[]"), ..event() }, stored(1), Reason::Invalid),
            (Event { headers: headers("{"), ..event() }, stored(1), Reason::Invalid),
            (Event { headers: headers("{\"CC\": 1}"), ..event() }, stored(1), Reason::Invalid),
            (Event { headers: Headers::TooLarge(1 << 20), ..event() }, stored(1), Reason::Invalid),
            (event(), Payload::Missing, Reason::Invalid),
            (event(), stored(11), Reason::TooLarge),
            (event(), Payload::TooLarge(11), Reason::TooLarge),
        ];
        for (event, payload, expected) in cases {
            let outcome = Message::of(&event.into(), payload, &routing).unwrap_err();
            assert_eq!(outcome.reason(), Some(expected), "{outcome:?}");
            let text = outcome.into_text();
            assert_eq!(Reason::of(&dead(&text)), Some(expected), "{text}");
        }
        let routing = builder().routing_key("{ordering_key}").build().unwrap().routing;
        for key in [None, Some(long())] {
            let outcome = Message::of(&Event { ordering_key: key, ..event() }.into(), stored(1), &routing);
            let Err(crate::event::Outcome::Refused(_, text)) = outcome else { panic!("{outcome:?}") };
            assert_eq!(Reason::of(&dead(&text)), Some(Reason::Route), "{text}");
        }
    }

    #[test]
    fn the_text_of_a_broker_error_maps_to_the_matching_reason() {
        let cases = [
            ("NO_ROUTE (312): there is no queue \"x\"; declare it", Reason::Unroutable),
            ("NOT_FOUND - no exchange 'e' in vhost '/' (404): declare exchange", Reason::NoExchange),
            ("ACCESS_REFUSED - access to exchange 'e' in vhost '/' refused (403)", Reason::Denied),
            (
                "PRECONDITION_FAILED - message size 20 is larger than configured max size 16 (406)",
                Reason::TooLarge,
            ),
            ("nacked by the broker: a queue is full or not available", Reason::Nacked),
            ("PRECONDITION_FAILED - invalid expiration (406)", Reason::Other),
        ];
        for (reason, expected) in cases {
            assert_eq!(Reason::of(&dead(reason)), Some(expected), "{reason}");
        }
        let unconfirmed = |reason: &str| Settlement::Unconfirmed { backoff: None, reason: reason.into() };
        let cases = [
            ("unconfirmed x1: connection lost: reset; it may", Reason::Connection),
            ("unconfirmed x1: the broker's connection was lost: reset; it may", Reason::Connection),
            ("unconfirmed x1: connection lost: no confirm within publish_timeout 15s", Reason::NoConfirm),
            ("unconfirmed x2: no confirm within 30s, alone; it may", Reason::NoConfirm),
            ("unconfirmed x2: the broker blocks publishers (low on memory); it may", Reason::NoConfirm),
        ];
        for (reason, expected) in cases {
            assert_eq!(Reason::of(&unconfirmed(reason)), Some(expected), "{reason}");
        }
        assert_eq!(Reason::of(&dead("unconfirmed x1: connection lost: reset")), Some(Reason::Other));
        assert_eq!(Reason::of(&Settlement::Released), None);
        assert_eq!(Reason::of(&Settlement::Expired { reason: "max_age".into() }), None);
    }

    #[test]
    fn each_reason_has_a_unique_name() {
        let mut words = Reason::ALL.map(Reason::as_str);
        words.sort_unstable();
        assert!(words.windows(2).all(|pair| pair[0] != pair[1]), "{words:?}");
    }
}
