//! What both servers' connection strings share: how names are compared, and which parts may be a password. Pure.

pub(crate) mod broker;
pub(crate) mod database;

/// Whether a text may be a connection string, in any driver's form. One that was given in the wrong place is not shown.
pub(crate) fn may_be_secret(text: &str) -> bool {
    text.contains("://")
        || text.to_ascii_lowercase().contains("password\"")
        || has_login(text)
        || names_password(text)
}

/// Whether a text holds `user:password@`.
pub(crate) fn has_login(text: &str) -> bool {
    text.rsplit_once('@').is_some_and(|(login, _)| login.contains(':'))
}

/// Whether a text holds `password=`, `Pwd =` or the like.
pub(crate) fn names_password(text: &str) -> bool {
    text.to_ascii_lowercase().rsplit('=').skip(1).any(|before| {
        let key = before.trim_end().rsplit(|c: char| !c.is_alphabetic()).next().unwrap_or_default();
        key.ends_with("password") || matches!(key, "passwd" | "pass" | "pwd" | "psw")
    })
}

/// Whether `password=` follows a wrong separator, or stands for the user. `before_query` is a URL between `://` and `?`.
pub(crate) fn has_stray_password(before_query: &str) -> bool {
    let after =
        before_query.split_once(|c: char| "/;&,".contains(c) || c.is_whitespace()).map(|(_, rest)| rest);
    after.into_iter().chain(before_query.split(':').next()).any(names_password)
}

/// Whether a name is in a list with spaces or `|` between its entries. `sslmode`, `sslMode` and `SSL Mode` are one name.
pub(crate) fn is_among(name: &str, list: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|it| !b" _-".contains(it)).map(|it| it.to_ascii_lowercase())
    }
    list.split([' ', '|']).any(|it| letters(it).eq(letters(name)))
}

/// A parameter for an error: by its name, or by its position if the name may be a piece of a password.
pub(crate) fn describe_parameter(name: &str, index: usize, may_be_password: bool) -> String {
    let is_name =
        name.len() <= 40 && name.bytes().all(|it| it.is_ascii_alphabetic() || b" _-.[]".contains(&it));
    if is_name && !may_be_password {
        return format!("the parameter {name:?}");
    }
    format!(
        "parameter number {} (or is it the rest of a password that must be quoted or percent-encoded?)",
        index + 1
    )
}
