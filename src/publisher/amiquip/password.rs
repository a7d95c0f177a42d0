//! Keeps the broker's password away from the client, which logs its whole login at the level `debug`. A secret must not
//! depend on an application's log filter.
//!
//! The client logs in with [`PLACEHOLDER`], and the frame filter replaces that in the frame `connection.start-ok`.

/// The client is given this text as the password.
pub(super) const PLACEHOLDER: &str = "(hidden)";

/// If `method` is the payload of `connection.start-ok` and has the placeholder, returns that payload with the password.
///
/// The method's arguments are the client's properties, the mechanism, the response and the locale. The response of the
/// mechanism PLAIN ends with the password (RFC 4616).
pub(super) fn put_into(method: &[u8], password: &str) -> Option<Vec<u8>> {
    let arguments = method.strip_prefix(&[0, 10, 0, 11])?;
    let (_properties, from_mechanism) = split_long_field(arguments)?;
    let (mechanism_length, rest) = from_mechanism.split_first()?;
    let from_response = rest.get(usize::from(*mechanism_length)..)?;
    let (response, locale) = split_long_field(from_response)?;

    let response = [response.strip_suffix(PLACEHOLDER.as_bytes())?, password.as_bytes()].concat();
    let length = u32::try_from(response.len()).ok()?.to_be_bytes();
    Some([method.strip_suffix(from_response)?, &length, &response, locale].concat())
}

/// Reads a field that begins with its length in four bytes. Returns its content and the bytes after it.
fn split_long_field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)
}
