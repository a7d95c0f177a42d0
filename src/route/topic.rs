//! Compares a routing key with a binding key, as a topic exchange of RabbitMQ does. This file does no I/O.

/// Returns whether `routing_key` matches `binding_key`, in which `*` stands for one word, and `#` for any number of
/// words.
pub(crate) fn matches(binding_key: &str, routing_key: &str) -> bool {
    let key = Vec::from_iter(words(routing_key));
    // `counts` has each number of the key's words that the binding's words so far can have matched, in ascending order.
    let mut counts = vec![0];
    for wanted in words(binding_key) {
        let Some(&fewest) = counts.first() else { return false };
        counts = match wanted {
            "#" => Vec::from_iter(fewest..=key.len()),
            _ => {
                let fits =
                    |count: &usize| key.get(*count).is_some_and(|word| wanted == "*" || wanted == *word);
                counts.into_iter().filter(fits).map(|count| count + 1).collect()
            }
        };
    }
    counts.last() == Some(&key.len())
}

/// The empty key has no word, although any other key may have empty words.
pub(crate) fn words(key: &str) -> impl Iterator<Item = &str> {
    key.split('.').filter(move |_| !key.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_matches_one_word_and_a_hash_any_number() {
        for (binding_key, routing_key, expected) in [
            ("order.#", "order", true),
            ("order.#", "order.line.added", true),
            ("order.#", "orders.paid", false),
            ("order.*", "order.line.added", false),
            ("order.*", "order.", true),
            ("#.paid.#", "eu.paid", true),
            ("#.a.*", "a.a.a", true),
            ("#", "", true),
            ("*", "", false),
            ("", "", true),
            ("", ".", false),
        ] {
            assert_eq!(matches(binding_key, routing_key), expected, "{binding_key:?}, {routing_key:?}");
        }
    }
}
