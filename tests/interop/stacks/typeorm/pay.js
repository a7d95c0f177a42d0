const { dataSource, Order } = require("./source");

const payload = process.env.PAYLOAD;
const rollback = new Error("roll back");

async function main() {
  await dataSource.initialize();
  for (const id of [7, 7, 8]) {
    const paid = dataSource.transaction(async (manager) => {
      // block 2
      if (id === 8) throw rollback;
    });
    await paid.catch((error) => error === rollback || Promise.reject(error));
  }
  await dataSource.destroy();
}

main();
