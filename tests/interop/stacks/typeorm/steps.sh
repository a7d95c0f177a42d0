migrate() {
    npx typeorm migration:run --dataSource source.js
}

create() {
    outboxd init --print > migrations/outbox.sql
    migrate
}

write() {
    node pay.js
}

# The generated migration must leave the outbox alone.
migrate_again() {
    sed -i 's/status: { type: "text", nullable: true }/&, note: { type: "text", nullable: true }/' source.js
    npx typeorm migration:generate --outputJs --dataSource source.js migrations/note
    migrate
}

build_test_database() {
    DATABASE_URL=$TEST_DATABASE_URL migrate
}
