//! Reads the expiry time (the `exp` claim) of a password that is a JSON Web Token. Verifying the token is the server's
//! job.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

/// Returns when the token expires, or `None` if the text is not a JWT with an expiry. An expiry in the past also gives
/// `None`: if the server still accepts that token, its clock differs from ours.
pub(super) fn expires(token: &str) -> Option<Instant> {
    let expiry = exp_claim(token)?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).ok()?;
    let left = expiry.checked_sub(now)?;
    Instant::now().checked_add(left)
}

fn exp_claim(token: &str) -> Option<Duration> {
    let parts: Vec<_> = token.split('.').collect();
    let [_header, claims, _signature] = parts[..] else { return None };
    let claims = URL_SAFE_NO_PAD.decode(claims.trim_end_matches('=')).ok()?;
    let claims: Value = serde_json::from_slice(&claims).ok()?;
    Duration::try_from_secs_f64(claims.get("exp")?.as_f64()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(claims: &str) -> String {
        format!("e30.{}.c2ln", URL_SAFE_NO_PAD.encode(claims))
    }

    #[test]
    fn a_token_has_an_expiry_only_if_its_exp_claim_is_a_valid_number() {
        for (claims, expected) in [
            (r#"{"sub":"???>>>","exp":1800000000}"#, Some(1_800_000_000)),
            (r#"{"exp":1800000000.5}"#, Some(1_800_000_000)),
            (r#"{"exp":"soon"}"#, None),
            (r#"{"exp":-1}"#, None),
            (r#"{"exp":1e300}"#, None),
            (r#"{"inner":{"exp":1}}"#, None),
            ("no JSON", None),
        ] {
            assert_eq!(exp_claim(&token(claims)).map(|it| it.as_secs()), expected, "{claims}");
        }
        for password in ["", "..", "a.b.c", "hunter2", &token(r#"{"exp":1}"#), &token(r#"{"exp":1.8e19}"#)] {
            assert_eq!(expires(password), None, "{password}");
        }
    }
}
