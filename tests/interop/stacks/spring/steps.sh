# Converts a URL such as postgres://user@host:port/database.
jdbc_url() {
    echo "$1" | sed -E 's|^postgres(ql)?://([^@]*)@(.*)|jdbc:postgresql://\3?user=\2|'
}

jars() {
    printf '/usr/share/java/%s.jar:' "$@"
}

shop() {
    java -cp "$(jars postgresql commons-logging spring3-core spring3-beans spring3-jdbc spring3-transaction)" \
        Shop.java "$1" "$(jdbc_url "$2")"
}

create() {
    # block 1
    shop start "$DATABASE_URL"
}

write() {
    shop pay "$DATABASE_URL"
}

migrate_again() {
    echo 'alter table orders add if not exists note text;' >> src/main/resources/schema.sql
    shop start "$DATABASE_URL"
}

build_test_database() {
    shop start "$TEST_DATABASE_URL"
}
