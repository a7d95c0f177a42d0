const fs = require("node:fs");

module.exports = class Outbox1700000000002 {
  async up(queryRunner) {
    // block 1
  }
};
