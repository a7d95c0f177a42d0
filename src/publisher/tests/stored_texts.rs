//! `list --cause` and `status` read a failure's reason and cause back from `last_error`. These tests fail if a text of
//! the publisher loses the words that they look for.

use crate::event::{Reason, last_error};
use crate::message::Message;
use crate::publisher::amiquip::convert::ChannelError;
use crate::publisher::{lost, returns};

#[test]
fn the_text_of_a_returned_message_has_its_reason_and_a_cause_without_the_routing_key() {
    for (exchange, header) in [("", "other"), ("shop", "other"), ("shop", "x-delay")] {
        let mut message =
            Message { exchange: exchange.into(), routing_key: "order.7".into(), ..Message::test_message() };
        message.headers.insert(header.into(), 1.into());
        let text = returns::refusal(&message, "NO_ROUTE (312)").into_text();
        assert_eq!(last_error::reason(&text), Reason::Unroutable, "{text}");
        assert!(!last_error::cause(&text).contains("order.7"), "{text}");
    }
}

#[test]
fn the_text_of_a_closed_channel_or_connection_has_its_reason() {
    for (code, text) in
        [(403, "ACCESS_REFUSED"), (404, "NOT_FOUND"), (406, "message size 20 is larger than 16")]
    {
        let error = ChannelError { code, text: text.into() };
        assert_eq!(last_error::reason(&error.to_string()), error.reason(), "{error}");
    }
    assert_eq!(last_error::reason(&lost("reset").to_string()), Reason::Connection);
}
