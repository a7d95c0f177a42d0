create() {
    mkdir migrations
    diesel migration generate --diff-schema orders
    # block 1
    diesel migration run
}

write() {
    diesel-shop
}

migrate_again() {
    # The outbox's migration is the latest one, and its events must survive a redo.
    diesel migration redo
    sed -i 's/status -> Text,/& note -> Nullable<Text>,/' src/schema.rs
    diesel migration generate --diff-schema note
    diesel migration run
    # Diesel has rewritten the file from the database, and must have left out our tables.
    [ "$(grep -c 'table!' src/schema.rs)" = 1 ]
}

build_test_database() {
    DATABASE_URL=$TEST_DATABASE_URL diesel migration run
}
