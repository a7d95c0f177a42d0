//! A URL that repeats `host`: each of its servers is tried.

use url::Url;

use crate::world::{World, outboxd_on};

#[test]
fn the_reachable_host_is_found_at_any_position_among_repeated_host_parameters() {
    let world = World::new();
    let url = Url::parse(&world.database.url).unwrap();
    let (up, port) = (url.host_str().unwrap(), url.port().unwrap_or(5432));
    let folder = tempfile::tempdir().unwrap();
    let down = folder.path().display();
    let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
    for hosts in [format!("host={up}&host={down}"), format!("host={down}&host={up}")] {
        let query = format!("{hosts}&port={port}");
        let url = format!("postgresql+psycopg://{login}@/{}?{query}", world.database.name);
        let output = outboxd_on(&url, &["list"]);
        assert_eq!((output.code, output.stdout.as_str()), (Some(0), "no events\n"), "{query}: {output:?}");
    }
}
