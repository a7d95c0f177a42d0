//! Cuts code blocks out of the manual, so that tests run them as they are printed.

/// Returns the text under this heading, up to the next heading. Neither may be the page's title.
#[track_caller]
pub fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let (_, rest) = page.split_once(&format!("## {heading}\n")).expect(heading);
    rest.split_once("\n##").map_or(rest, |(section, _)| section)
}

/// Returns the contents of all code blocks under this heading, in their order.
#[track_caller]
pub fn blocks_under<'a>(page: &'a str, heading: &str) -> Vec<&'a str> {
    fenced(section(page, heading)).map(|(_, code)| code).collect()
}

/// Returns the contents of the code blocks in this language, in their order.
pub fn blocks<'a>(text: &'a str, language: &str) -> Vec<&'a str> {
    fenced(text).filter(|(tag, _)| tag.split(',').next() == Some(language)).map(|(_, code)| code).collect()
}

/// Returns the contents of the first code block in this language.
#[track_caller]
pub fn block<'a>(text: &'a str, language: &str) -> &'a str {
    blocks(text, language).first().expect(language)
}

/// Returns each code block's tag, such as `rust,no_run`, and its contents.
fn fenced(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap())
}
