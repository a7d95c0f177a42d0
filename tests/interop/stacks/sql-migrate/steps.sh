create() {
    # block 1
    sql-migrate up
}

# sql-migrate has no ORM, so psql writes the events.
write() {
    pay 7 commit
    pay 7 commit
    pay 8 rollback
}

pay() {
    psql "$DATABASE_URL" --set ON_ERROR_STOP=1 --set id="$1" --set end="$2" --set payload="$PAYLOAD" --file pay.sql
}

migrate_again() {
    sql-migrate new note
    sed -i '/+migrate Up/a alter table orders add note text;' migrations/*-note.sql
    sql-migrate up
}

build_test_database() {
    DATABASE_URL=$TEST_DATABASE_URL sql-migrate up
}
