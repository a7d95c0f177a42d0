const { DataSource, EntitySchema } = require("typeorm");

const columns = { id: { type: "integer", primary: true }, status: { type: "text", nullable: true } };
const Order = new EntitySchema({ name: "orders", columns });
const url = process.env.DATABASE_URL;

module.exports = {
  Order,
  dataSource: new DataSource({ type: "postgres", url, entities: [Order], migrations: ["migrations/*.js"] }),
};
