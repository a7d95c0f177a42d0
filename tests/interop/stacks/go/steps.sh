# Go takes its libraries from Debian's packages, and fetches none.
export GO111MODULE=off GOPATH=/usr/share/gocode GOPROXY=off CGO_ENABLED=0

create() {
    # block 1
    sql-migrate up
}

write() {
    go run main.go "$CLIENT.go"
}

remind() {
    go run reminder.go
}

migrate_again() {
    sql-migrate new note
    sed -i '/+migrate Up/a alter table orders add note text;' migrations/*-note.sql
    sql-migrate up
}

build_test_database() {
    DATABASE_URL=$TEST_DATABASE_URL sql-migrate up
}
