//! The only reader and writer of what `last_error` holds. Pure.
