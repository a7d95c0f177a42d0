create() {
    npx prisma migrate dev --name orders
    # block 2
    npx prisma migrate dev --name unexpected
    npx prisma generate
}

write() {
    node pay.js
}

migrate_again() {
    sed -i 's/^model Order {$/&\n  note String?/' prisma/schema.prisma
    npx prisma migrate dev --name note
    npx prisma db push
}

build_test_database() {
    DATABASE_URL=$TEST_DATABASE_URL npx prisma migrate deploy
}
