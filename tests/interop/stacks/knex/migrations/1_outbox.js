const fs = require("node:fs");

// block 1
exports.down = async () => {};
