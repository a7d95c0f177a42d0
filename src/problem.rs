//! What is wrong with a server or the outbox, judged in one place.
