//! Any text as either server's URL.
#![no_main]

libfuzzer_sys::fuzz_target!(|text: &str| {
    outboxd::testing::properties::amqp_url(text);
    outboxd::testing::properties::database_url(text);
});
