create() {
    outboxd init --print > db/migrate/outbox.sql
    ruby bin/rails db:migrate
}

write() {
    ruby bin/rails runner pay.rb
}

migrate_again() {
    ruby bin/rails generate migration AddNoteToOrders note:text
    ruby bin/rails db:migrate
}

build_test_database() {
    DATABASE_URL=$TEST_DATABASE_URL RAILS_ENV=test ruby bin/rails db:test:prepare
}
