migrate() {
    npx prisma contract emit
    npx prisma migration plan --name "$1"
    npx prisma db migrate --advance-ref db
}

create() {
    migrate orders
    cat outbox-models.txt >> contract.prisma
    # block 2
    # The external model must keep Prisma from recording the migration while it is still empty.
    npx prisma db migrate 2>&1 | grep SCHEMA_VERIFY_FAILED
    sed -i -e 's/{ Migration,/& rawSql,/' -e '/return \[\];/{r operations.txt' -e 'd}' migrations/app/*_outboxd/migration.ts
    # block 4
}

write() {
    node pay.js
}

migrate_again() {
    sed -i 's/^model Order {$/&\n  note String?/' contract.prisma
    migrate note
    # Without a terminal, this command fails if it would drop a table.
    npx prisma db update
}

build_test_database() {
    DATABASE_URL=$TEST_DATABASE_URL npx prisma db migrate
}
