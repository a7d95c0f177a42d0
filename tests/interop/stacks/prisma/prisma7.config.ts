export default {
  datasource: { url: process.env.DATABASE_URL },
  // block 1
};
