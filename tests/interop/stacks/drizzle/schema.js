const { integer, pgTable, text } = require("drizzle-orm/pg-core");

exports.orders = pgTable("orders", { id: integer().primaryKey(), status: text() });
