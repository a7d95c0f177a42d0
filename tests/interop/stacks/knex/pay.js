const knex = require("knex")(require("./knexfile"));

const payload = process.env.PAYLOAD;
const rollback = new Error("roll back");

async function main() {
  for (const id of [7, 7, 8]) {
    const paid = knex.transaction(async (trx) => {
      // block 2
      if (id === 8) throw rollback;
    });
    await paid.catch((error) => error === rollback || Promise.reject(error));
  }
  await knex.destroy();
}

main();
