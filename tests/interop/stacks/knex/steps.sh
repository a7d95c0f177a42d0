create() {
    outboxd init --print > migrations/outbox.sql
    npx knex migrate:latest
}

write() {
    node pay.js
}

migrate_again() {
    npx knex migrate:make note --stub ./note.js
    npx knex migrate:latest
}

build_test_database() {
    DATABASE_URL=$TEST_DATABASE_URL npx knex migrate:latest
}
