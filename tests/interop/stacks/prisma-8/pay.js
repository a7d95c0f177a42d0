import postgres from "@prisma/orm-postgres/runtime";
import { contractFromJson } from "@prisma/orm-postgres/static";

import emitted from "./contract.json" with { type: "json" };

const db = postgres({ contract: contractFromJson(emitted), url: process.env.DATABASE_URL });
const payload = process.env.PAYLOAD;
const rollback = new Error("roll back");

for (const id of [7, 7, 8]) {
  const paid = db.transaction(async (tx) => {
    // block 5
    if (id === 8) throw rollback;
  });
  await paid.catch((error) => error === rollback || Promise.reject(error));
}
await db.close();
