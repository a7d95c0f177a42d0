const { eq, sql, TransactionRollbackError } = require("drizzle-orm");
const { drizzle } = require("drizzle-orm/node-postgres");

const { orders } = require("./schema");

const db = drizzle(process.env.DATABASE_URL);
const payload = process.env.PAYLOAD;

async function main() {
  for (const id of [7, 7, 8]) {
    const paid = db.transaction(async (tx) => {
      // block 3
      if (id === 8) tx.rollback();
    });
    await paid.catch((error) => error instanceof TransactionRollbackError || Promise.reject(error));
  }
  await db.$client.end();
}

main();
