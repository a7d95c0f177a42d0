create() {
    npx drizzle-kit generate --name orders
    # block 1
    npx drizzle-kit migrate
}

write() {
    node pay.js
}

migrate_again() {
    sed -i 's/status: text()/&, note: text()/' schema.js
    npx drizzle-kit generate --name note
    npx drizzle-kit migrate
    # The flag accepts any loss of data. The command exits with 0 even after an error, so its output is checked.
    npx drizzle-kit push --force | tee /dev/stderr | grep -E 'No changes detected|Changes applied'
}

build_test_database() {
    DATABASE_URL=$TEST_DATABASE_URL npx drizzle-kit migrate
}
