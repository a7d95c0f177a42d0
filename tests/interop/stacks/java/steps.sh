# Converts a URL such as postgres://user@host:port/database.
jdbc_url() {
    echo "$1" | sed -E 's|^postgres(ql)?://([^@]*)@(.*)|jdbc:postgresql://\3?user=\2|'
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
    case $CLIENT in
    spring) run SpringShop commons-logging spring3-core spring3-beans spring3-aop aopalliance spring3-jdbc spring3-transaction ;;
    *) run_with_jpa JpaShop ;;
    esac
}

save_entities() {
    run_with_jpa Entities
}

# run_with_jpa CLASS
run_with_jpa() {
    entities="Order.java OutboxEvent.java"
    case $CLIENT in
    eclipselink) run "$1" eclipselink eclipselink-jpa-2.1-spec org.eclipse.persistence.jpa.jpql ;;
    hibernate)
        run "$1" hibernate-core hibernate-entitymanager hibernate-commons-annotations geronimo-jpa_2.0_spec \
            geronimo-jta-1.2-spec dom4j antlr javassist slf4j-api commons-collections3
        ;;
    esac
}

# run CLASS JAR...
run() {
    class=$1
    shift
    libraries=$(printf '/usr/share/java/%s.jar:' postgresql "$@")
    javac -proc:none -cp "$libraries." -d classes "$class.java" $entities
    java --add-opens=java.base/java.lang=ALL-UNNAMED -cp "${libraries}classes" "$class" "$(jdbc_url "$DATABASE_URL")"
}

migrate_again() {
    printf '%s\n' '--liquibase formatted sql' '--changeset shop:2' 'alter table orders add note text;' > changelog/3_note.sql
    migrate "$DATABASE_URL"
}

build_test_database() {
    migrate "$TEST_DATABASE_URL"
}
