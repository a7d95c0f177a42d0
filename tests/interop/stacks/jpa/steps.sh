# Converts a URL such as postgres://user@host:port/database.
jdbc_url() {
    echo "$1" | sed -E 's|^postgres(ql)?://([^@]*)@(.*)|jdbc:postgresql://\3?user=\2|'
}

jars() {
    printf '/usr/share/java/%s.jar:' "$@"
}

migrate() {
    java -cp 'node_modules/liquibase/dist/liquibase/internal/lib/*' liquibase.integration.commandline.LiquibaseCommandLine \
        --changelog-file=changelog.yaml --url="$(jdbc_url "$1")" update
}

create() {
    # block 1
    migrate "$DATABASE_URL"
}

write() {
    case $PROVIDER in
    eclipselink) libraries=$(jars eclipselink eclipselink-jpa-2.1-spec org.eclipse.persistence.jpa.jpql) ;;
    hibernate)
        libraries=$(jars hibernate-core hibernate-entitymanager hibernate-commons-annotations geronimo-jpa_2.0_spec \
            geronimo-jta-1.2-spec dom4j antlr javassist slf4j-api commons-collections3)
        ;;
    esac
    javac -proc:none -cp "$libraries" -d classes Order.java Shop.java
    java --add-opens=java.base/java.lang=ALL-UNNAMED -cp "$libraries$(jars postgresql)classes" \
        Shop "$(jdbc_url "$DATABASE_URL")"
}

migrate_again() {
    printf '%s\n' '--liquibase formatted sql' '--changeset shop:2' 'alter table orders add note text;' > changelog/3_note.sql
    migrate "$DATABASE_URL"
}

build_test_database() {
    migrate "$TEST_DATABASE_URL"
}
