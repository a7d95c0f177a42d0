exports.up = (knex) => knex.schema.alterTable("orders", (table) => table.text("note"));
exports.down = async () => {};
