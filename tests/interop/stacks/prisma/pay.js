const { PrismaPg } = require("@prisma/adapter-pg");

const { PrismaClient } = require("./client");

const prisma = new PrismaClient({ adapter: new PrismaPg({ connectionString: process.env.DATABASE_URL }) });
const payload = process.env.PAYLOAD;
const rollback = new Error("roll back");

async function main() {
  for (const id of [7, 7, 8]) {
    const paid = prisma.$transaction(async (tx) => {
      // block 3
      if (id === 8) throw rollback;
    });
    await paid.catch((error) => error === rollback || Promise.reject(error));
  }
  await prisma.$disconnect();
}

main();
