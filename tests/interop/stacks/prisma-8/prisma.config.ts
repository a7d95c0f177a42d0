import { defineConfig } from "@prisma/orm-postgres/config";
import { definePrismaConfig } from "prisma/config";

const orm = defineConfig({ contract: "contract.prisma", db: { connection: process.env.DATABASE_URL } });

export default definePrismaConfig({ orm });
